//! Judges histories for linearizability with `porcupine-rs`, which has nothing in common with the check that the tests use: a mistake in
//! that one would have to be made twice.
//!
//! ```text
//! judge FILE…              each is a JSON object: the operations on each key
//! judge --falsified FILE…  a stale read is added, which the judge must find
//! ```
//!
//! What cannot have happened is drawn into FILE.KEY.html, and the exit code is 1. The search may take too long if the outcome of many
//! operations is unknown: a history without a verdict fails too.
//!
//! Reads that may be old say nothing about the order of what was newest, so they are left out; they only tell which version a write had.

#[path = "../sim/linearizability.rs"]
#[expect(unreachable_pub, reason = "a test binary exports nothing")]
#[cfg_attr(not(test), expect(dead_code, reason = "only the test needs the other judge"))]
mod linearizability;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use linearizability::{Action, NEVER, Operation, Value, Version};
use porcupine_rs::{CheckResult, LinearizationInfo, Model, check_operations_info_timeout, visualize_path};

/// For how long a key is searched.
const TIME_MAX: Duration = Duration::from_secs(60);

/// A key with versions, as a model for porcupine.
#[derive(Clone, Debug)]
struct Key;

/// A state in which a key may be. Where an outcome is unknown there are several.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct State {
    /// The newest version is at least this one.
    newest: Version,
    /// The value and its version, which nobody may know.
    held: Option<(Option<Version>, Value)>,
}

impl State {
    /// The state, if the key can be at this version; 0: if there is none.
    fn at(&self, version: Version) -> Option<State> {
        match self.held {
            None => (version == 0).then(|| self.clone()),
            Some((Some(held), _)) => (version == held).then(|| self.clone()),
            Some((None, value)) => (version >= self.newest && version > 0)
                .then_some(State { newest: version, held: Some((Some(version), value)) }),
        }
    }

    /// The state after a change.
    fn after(&self, value: Option<Value>, version: Option<Version>) -> Option<State> {
        let is_possible = version.is_none_or(|version| version > self.newest);
        // There is nothing to delete.
        let is_possible = is_possible && (value.is_some() || self.held.is_some());
        is_possible.then(|| State {
            newest: version.unwrap_or(self.newest + 1),
            held: value.map(|value| (version, value)),
        })
    }

    /// The states after an operation; none if it cannot have happened now.
    fn step(&self, action: Action) -> Vec<State> {
        match action {
            Action::Look { version, value } => {
                let is_seen = |state: &State| {
                    value.is_none() || state.held.is_some_and(|(_, held)| value == Some(held))
                };
                self.at(version).filter(is_seen).into_iter().collect()
            }
            Action::Change { value, if_version, version } => {
                let matching = if_version.map_or_else(|| Some(self.clone()), |wanted| self.at(wanted));
                let done = matching.and_then(|state| state.after(value, version));
                // Of unknown outcome: it may have been refused.
                let refused = version.is_none().then(|| self.clone());
                done.into_iter().chain(refused).collect()
            }
            Action::Glimpse { .. } => vec![self.clone()],
        }
    }
}

impl Model for Key {
    type State = Vec<State>;
    type Op = Action;
    type Metadata = ();

    fn init() -> Vec<State> {
        vec![State { newest: 0, held: None }]
    }

    fn step(states: &Vec<State>, action: &Action) -> (bool, Vec<State>) {
        let mut next: Vec<State> = states.iter().flat_map(|state| state.step(*action)).collect();
        next.sort_unstable();
        next.dedup();
        (!next.is_empty(), next)
    }
}

/// Judges the operations on one key.
fn judge(operations: &[Operation]) -> (CheckResult, LinearizationInfo<Key>) {
    let mut operations = operations.to_vec();
    // Whoever saw a value tells that it was written by then, and as which version. Without that there are too many orders to try.
    for look in operations.clone() {
        let (seen_version, seen) = match look.action {
            Action::Look { version, value: Some(value) } | Action::Glimpse { version, value } => {
                (version, value)
            }
            _ => continue,
        };
        for write in &mut operations {
            if let Action::Change { value: Some(value), version, .. } = &mut write.action
                && *value == seen
            {
                version.get_or_insert(seen_version);
                write.returned = write.returned.min(look.returned);
            }
        }
    }
    // What returns at the moment of a call comes before it.
    let time =
        |moment, is_call| if moment == NEVER { i64::MAX } else { 2 * moment as i64 + i64::from(is_call) };
    let newest = operations.iter().filter(|operation| !matches!(operation.action, Action::Glimpse { .. }));
    let history: Vec<porcupine_rs::Operation<Key>> = newest
        .map(|operation| porcupine_rs::Operation {
            client_id: None,
            call_time: time(operation.called, true),
            return_time: time(operation.returned, false),
            op: operation.action,
            metadata: None,
        })
        .collect();
    check_operations_info_timeout(&history, TIME_MAX)
}

fn read_file(path: &Path) -> Result<BTreeMap<String, Vec<Operation>>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Adds a read of the first value that an acknowledged write has replaced. Returns whether there is one.
///
/// The read comes early because a rejection has to rule out every order of the operations before it.
fn falsify(operations: &mut Vec<Operation>) -> bool {
    let acknowledged = operations.iter().filter_map(|operation| match operation.action {
        Action::Change { version: Some(version), value, .. } if operation.returned != NEVER => {
            Some((version, value, operation.returned))
        }
        _ => None,
    });
    let mut acknowledged: Vec<_> = acknowledged.collect();
    acknowledged.sort_unstable();
    let Some(&[(version, value, _), (_, _, replaced_at)]) =
        acknowledged.windows(2).find(|pair| pair[0].1.is_some())
    else {
        return false;
    };
    let called = replaced_at + 1;
    operations.push(Operation { called, returned: called + 1, action: Action::Look { version, value } });
    true
}

/// Whether the judge refuses a history with a stale read: a judge that lets all pass is none.
fn finds_stale_read(path: &Path) -> Result<bool, String> {
    for (key, mut operations) in read_file(path)? {
        if falsify(&mut operations) {
            let verdict = judge(&operations).0;
            println!("judge: key {key} with a stale read: {verdict:?}");
            return Ok(verdict == CheckResult::Illegal);
        }
    }
    Err(format!("{}: no history that can be falsified", path.display()))
}

fn judge_file(path: &Path) -> Result<bool, String> {
    let keys = read_file(path)?;
    let mut is_right = true;
    for (key, operations) in keys {
        let (verdict, info) = judge(&operations);
        is_right &= verdict == CheckResult::Ok;
        let what = match verdict {
            CheckResult::Ok => "linearizable".to_owned(),
            CheckResult::Unknown => format!("NO VERDICT within {TIME_MAX:?}"),
            CheckResult::Illegal => {
                let picture = path.with_extension(format!("{key}.html"));
                visualize_path::<Key>(&info, &picture).map_err(|error| error.to_string())?;
                format!("NOT LINEARIZABLE, see {}", picture.display())
            }
        };
        println!("judge: key {key}: {} operations: {what}", operations.len());
    }
    Ok(is_right)
}

fn main() -> ExitCode {
    let mut is_right = true;
    let mut paths = std::env::args_os().skip(1).peekable();
    let is_falsified = paths.next_if(|first| first == "--falsified").is_some();
    let judge = if is_falsified { finds_stale_read } else { judge_file };
    for path in paths {
        match judge(Path::new(&path)) {
            Ok(judged) => is_right &= judged,
            Err(problem) => {
                eprintln!("{problem}");
                return ExitCode::from(2);
            }
        }
    }
    ExitCode::from(u8::from(!is_right))
}

#[cfg(test)]
mod tests {
    use super::linearizability::check;
    use super::linearizability::tests::{draw, names_known_versions};
    use super::*;

    /// Two judges that were written apart. What the one overlooks, the other must overlook as well.
    #[test]
    fn both_judges_say_the_same() {
        let (mut accepted, mut refused) = (0, 0);
        for seed in 0..10_000 {
            let operations = draw(&mut fastrand::Rng::with_seed(seed));
            let has_glimpse = operations.iter().any(|one| matches!(one.action, Action::Glimpse { .. }));
            if has_glimpse || !names_known_versions(&operations) {
                continue;
            }
            let expected = if check(&operations).is_ok() { CheckResult::Ok } else { CheckResult::Illegal };
            assert_eq!(judge(&operations).0, expected, "seed {seed}: {operations:#?}");
            *if expected == CheckResult::Ok { &mut accepted } else { &mut refused } += 1;
        }
        assert!(accepted > 500 && refused > 500, "{accepted} accepted, {refused} refused");
    }
}
