//! Reverts among other authors, one of whom writes the same keys while the command runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::super::bulk::{ask, contents, done, in_both_modes, is_write, lines, numbered};
use super::super::tree::below;
use super::mark;
use crate::support::command::DEADLINE;
use crate::support::processes::{Client, Cluster, Process};
use crate::support::proxy::Proxies;
use crate::support::size;

type State = BTreeMap<String, String>;
/// `None` deletes the key.
type Writes = BTreeMap<String, Option<String>>;

/// Returns the last version of the transaction.
fn transact(client: &mut Client, writes: &Writes) -> u64 {
    let operation = |(key, value): (&String, &Option<String>)| match value {
        Some(value) => json!({"op": "write", "key": key, "value": value.parse::<u64>().unwrap()}),
        None => json!({"op": "delete", "key": key}),
    };
    let body = json!({"then": Vec::from_iter(writes.iter().map(operation))}).to_string();
    client.send("POST", "/txn", Some(&body)).unwrap().ok()["version"].as_u64().unwrap()
}

fn writes(pairs: &[(&str, u64)]) -> Writes {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), Some(value.to_string()))).collect()
}

/// Runs a command through a proxy. `interfere` sees each request once the node has responded, before the command does.
fn ask_among(
    node: &Process,
    args: &[&str],
    interfere: impl Fn(&[u8]) + Send + Sync + 'static,
) -> (i32, String, String) {
    let rewrite = move |request: &[u8], response| {
        interfere(request);
        response
    };
    let proxies = Proxies::new();
    let url = format!("http://{}", proxies.rewriting(node.addr(), Arc::new(rewrite)));
    let (code, stdout, stderr) = ask(&url, args, b"");
    (code, String::from_utf8(stdout).unwrap(), stderr)
}

/// The store after each transaction that has changed it, with a version of that transaction.
#[derive(Clone)]
struct Model(Vec<(u64, State)>);

impl Model {
    fn now(&self) -> State {
        self.0.last().unwrap().1.clone()
    }

    fn commit(&mut self, version: u64, state: State) {
        if state != self.now() {
            self.0.push((version, state));
        }
    }

    fn write(&mut self, version: u64, writes: &Writes) {
        let mut state = self.now();
        writes.iter().for_each(|(key, value)| set(&mut state, key, value.as_ref()));
        self.commit(version, state);
    }

    /// Undoes the `chosen` transactions one at a time, newest first. Also returns whether a key was in the way.
    fn undo(&self, chosen: &BTreeSet<usize>, key: &str, state: &mut State) -> bool {
        let value = |nth: usize| self.0[nth].1.get(key);
        let changes = Vec::from_iter((1..self.0.len()).filter(|nth| value(*nth) != value(nth - 1)));
        let own = Vec::from_iter(changes.iter().filter(|nth| chosen.contains(nth)));
        let Some(first) = own.first() else { return false };
        if changes.last() != own.last().copied() && state.get(key) == value(*first - 1) {
            return false;
        }

        for nth in own.into_iter().rev() {
            if ![value(*nth), value(nth - 1)].contains(&state.get(key)) {
                return true;
            }
            set(state, key, value(nth - 1));
        }
        false
    }
}

fn set(state: &mut State, key: &str, value: Option<&String>) {
    state.remove(key);
    state.extend(value.map(|value| (key.to_owned(), value.clone())));
}

const KEYS: [&str; 8] = ["a/1", "a/2", "a/3", "a/4", "b/1", "b/2", "b/3", "é \"?"];

/// Few values, so that a key often returns to an earlier one.
fn draw_writes(rng: &mut fastrand::Rng) -> Writes {
    let count = rng.usize(1..=3);
    let keys = rng.choose_multiple(KEYS, count).into_iter();
    keys.map(|key| {
        (key.to_owned(), Some(rng.u8(..6)).filter(|value| *value > 0).map(|value| value.to_string()))
    })
    .collect()
}

struct Revert {
    chosen: BTreeSet<usize>,
    is_before: bool,
    keeps_changed: bool,
    prefix: &'static str,
}

impl Revert {
    fn draw(rng: &mut fastrand::Rng, model: &Model) -> Revert {
        let count = rng.usize(1..=3);
        let recent = model.0.len().saturating_sub(5).max(1)..model.0.len();
        let chosen = BTreeSet::from_iter(rng.choose_multiple(recent, count));

        // A prefix that has none of the changes is rejected.
        let of_a =
            |nth: usize| Vec::from_iter(model.0[nth].1.iter().filter(|(key, _)| key.starts_with("a/")));
        let has_a = chosen.iter().any(|nth| of_a(*nth) != of_a(nth - 1));
        let prefix = if has_a && rng.u8(..3) == 0 { "a/" } else { "" };
        Revert { chosen, is_before: rng.u8(..3) == 0, keeps_changed: rng.bool(), prefix }
    }

    fn args(&self, model: &Model) -> Vec<String> {
        let versions = Vec::from_iter(self.chosen.iter().map(|nth| model.0[*nth].0.to_string()));
        let mut args = vec!["revert".to_owned(), "--json".into()];
        args.push(if self.prefix.is_empty() { "--all".into() } else { format!("--prefix={}", self.prefix) });
        if self.is_before {
            args.push(format!("--before={}", versions[0]));
        } else {
            args.push(format!("--change={}", versions.join(",")));
            args.extend(self.keeps_changed.then(|| "--keep-changed".into()));
        }
        args
    }

    /// The exit code and the store, if nobody interferes.
    fn expected(&self, model: &Model) -> (i32, State) {
        let mut state = model.now();
        let mut has_changed = false;
        for key in KEYS.into_iter().filter(|key| key.starts_with(self.prefix)) {
            if self.is_before {
                set(&mut state, key, model.0[self.chosen.first().unwrap() - 1].1.get(key));
            } else {
                has_changed |= model.undo(&self.chosen, key, &mut state);
            }
        }
        if has_changed && !self.keeps_changed { (4, model.now()) } else { (0, state) }
    }
}

/// Keeps out a revert that undoes another change, or tears a transaction that arrives while it runs.
#[test]
fn a_revert_and_a_concurrent_transaction_take_effect_one_after_the_other() {
    in_both_modes(&[], |leader, _| {
        let mut rng = fastrand::Rng::with_seed(122);
        let mut client = Client::new(leader.addr(), DEADLINE);
        let mut model = Model(vec![(0, State::new())]);
        let first = writes(&[("a/1", 9)]);
        model.write(transact(&mut client, &first), &first);

        let mut codes = BTreeSet::new();
        for step in 0..size(15, 250) {
            for _ in 0..rng.usize(..4) {
                let writes = draw_writes(&mut rng);
                model.write(transact(&mut client, &writes), &writes);
            }

            // It comes after one of the command's requests, or after the command.
            let revert = Revert::draw(&mut rng, &model);
            let racing = draw_writes(&mut rng);
            let requests = AtomicUsize::new(0);
            let nth = rng.usize(2..9);
            let raced = Arc::new(Mutex::new(None));
            let addr = leader.addr();
            let own = racing.clone();
            let version = raced.clone();
            let args = revert.args(&model);
            let (code, stdout, stderr) =
                ask_among(leader, &Vec::from_iter(args.iter().map(String::as_str)), move |_| {
                    if requests.fetch_add(1, Ordering::Relaxed) == nth {
                        *version.lock() = Some(transact(&mut Client::new(addr, DEADLINE), &own));
                    }
                });
            let raced = raced.lock().unwrap_or_else(|| transact(&mut client, &racing));

            let summary: Value = serde_json::from_str(&stdout).unwrap_or_default();
            let versions = summary["versions"].as_str().and_then(|versions| versions.rsplit('-').next());
            let reverted = versions.map_or(u64::MAX, |last| last.parse().unwrap());

            let mut write_first = model.clone();
            write_first.write(raced, &racing);
            let (first_code, state) = revert.expected(&model);
            model.commit(reverted, state);
            model.write(raced, &racing);

            let actual = (code, contents(leader));
            let possible = [(first_code, model.now()), revert.expected(&write_first)];
            assert!(
                possible.contains(&actual),
                "step {step}, {args:?}: {actual:?}, not {possible:?}\n{stderr}"
            );
            if reverted > raced {
                model = write_first;
                model.commit(reverted, actual.1);
            }
            codes.insert(code);
        }
        assert_eq!(codes, [0, 4].into());
    });
}

/// Keeps out a write that `--before` overwrites without the rest of its transaction.
#[test]
fn a_transaction_after_the_read_of_the_history_is_not_torn() {
    in_both_modes(&[], |leader, _| {
        let mut client = Client::new(leader.addr(), DEADLINE);
        for (option, racing_a, code, expected, named) in [
            ("--before", 40, 0, ["100", "0"], "~ a\n~ b\n"),
            // The transaction happens to give `a` its earlier value.
            ("--before", 100, 0, ["100", "0"], ""),
            ("--change", 40, 4, ["40", "10"], "the key \"a\": changed since"),
            ("--change", 100, 0, ["100", "10"], ""),
        ] {
            transact(&mut client, &writes(&[("a", 100), ("b", 0)]));
            let mistake = transact(&mut client, &writes(&[("a", 50)])).to_string();

            let addr = leader.addr();
            let reads = AtomicUsize::new(0);
            let result = ask_among(leader, &["revert", "--all", option, &mistake], move |request| {
                if request.starts_with(b"GET /history") && reads.fetch_add(1, Ordering::Relaxed) == 0 {
                    transact(&mut Client::new(addr, DEADLINE), &writes(&[("a", racing_a), ("b", 10)]));
                }
            });
            assert_eq!(result.0, code, "{result:?}");
            assert_eq!(Vec::from_iter(contents(leader).into_values()), expected);
            assert!(result.2.contains(named), "{result:?}");
        }
    });
}

#[test]
fn a_key_that_keeps_changing_is_named_and_only_before_overwrites_it() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for (option, code, named, expected) in [
        ("--change", 4, "the key \"hot\": changed since", ["2", "2"]),
        ("--before", 0, "the key \"hot\": overwritten, although", ["1", "1"]),
    ] {
        let mut client = Client::new(node.addr(), DEADLINE);
        transact(&mut client, &writes(&[("calm", 1), ("hot", 1)]));
        let mistake = transact(&mut client, &writes(&[("calm", 2), ("hot", 2)])).to_string();

        // A heartbeat: the history does not show it, but no read of the history outlasts it.
        let addr = node.addr();
        let result = ask_among(node, &["revert", "--all", option, &mistake], move |request| {
            if request.starts_with(b"GET /history?prefix=") {
                transact(&mut Client::new(addr, DEADLINE), &writes(&[("hot", 2)]));
            }
        });
        assert!(result.0 == code && result.2.contains(named), "{result:?}");
        assert_eq!(Vec::from_iter(contents(node).into_values()), expected);
    }
}

/// A large write empties the smaller history, which then cannot be read again.
#[test]
fn a_revert_in_several_steps_keeps_or_names_a_key_that_changes_meanwhile() {
    for history_bytes in ["16MiB", "32KiB"] {
        let cluster = Cluster::start(1, 1, &[("TXN_OPS_MAX", "8"), ("KEY_HISTORY_BYTES", history_bytes)]);
        let node = &cluster.nodes[0];
        let keys = numbered("d/", 240);
        for (option, code, last) in [("--change", 4, "7"), ("--before", 0, "239")] {
            done(node, &["import", "-"], &lines(&keys));
            let mistake = mark(node).replace("--before", option);
            done(node, &["delete", "--prefix", "d/"], "");

            let addr = node.addr();
            let steps = AtomicUsize::new(0);
            let (actual, stdout, stderr) =
                ask_among(node, &["revert", "--prefix", "d/", &mistake], move |request| {
                    if is_write(request) && steps.fetch_add(1, Ordering::Relaxed) == 0 {
                        let mut client = Client::new(addr, DEADLINE);
                        transact(&mut client, &writes(&[("d/0239", 7)]));
                        let large = json!(option.repeat(5_000)).to_string();
                        client.send("PUT", "/kv/large", Some(&large)).unwrap().ok();
                    }
                });
            let undo = if history_bytes == "16MiB" { "to undo: " } else { "only a backup can undo this" };
            assert!(actual == code && stderr.contains("d/0239") && stderr.contains(undo), "{stderr}");
            let summary =
                if code == 0 { "reverted 240 keys\n" } else { "reverted 239 keys; 1 changed since\n" };
            assert_eq!(stdout, summary);

            let mut expected = numbered("", 240);
            expected.insert("0239".into(), last.into());
            assert_eq!(below(node, "d/"), expected);
        }
    }
}
