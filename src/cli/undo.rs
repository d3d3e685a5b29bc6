//! The line in which a destructive command says how to undo it.

use super::bulk::share_prefix;
use super::output::{is_stderr_in_use, list, shell_word};
use super::remote::Target;
use super::versions::{Versions, shown_range};

/// A list with more ranges is too long to paste.
const RANGES_MAX: usize = 32;

/// What a command has changed so far.
#[derive(Default)]
pub(super) struct Undo {
    pub versions: Versions,
    /// The options that lead to the same cluster. On another one, the same versions are other changes.
    connection: String,
    /// The command's `--prefix`, or else what the changed keys begin with.
    prefix: Option<String>,
}

impl Undo {
    pub(super) fn new(target: &Target, prefix: Option<&str>) -> Undo {
        let prefix = prefix.filter(|prefix| !prefix.is_empty()).map(str::to_owned);
        Undo { versions: Versions::default(), connection: target.as_options(), prefix }
    }

    /// Adds an idempotent transaction that has changed `count` keys, the last one as version `last`.
    pub(super) fn add_idempotent(&mut self, last: u64, count: u64) {
        // With several changes, its idempotency record has the version before them. Left out, that would look
        // like another client's write between any two steps.
        self.add(last, count + u64::from(count > 1));
    }

    /// Adds the `count` versions that end with `last`.
    pub(super) fn add(&mut self, last: u64, count: u64) {
        if count > 0 {
            self.versions.add(last.saturating_sub(count - 1)..=last);
        }
    }

    /// Widens the prefix to a changed key.
    pub(super) fn cover(&mut self, key: &str) {
        share_prefix(&mut self.prefix, key);
    }

    /// The field `versions` of `--json`, which is never shortened.
    pub(super) fn json(&self) -> serde_json::Value {
        self.versions.span().map(|_| self.versions.to_string()).into()
    }

    /// Prints the line, unless that would end the silence of a job that has succeeded.
    pub(super) fn print(&self, has_succeeded: bool, has_unconfirmed: bool) {
        if has_succeeded && !has_unconfirmed && !is_stderr_in_use() {
            return;
        }

        let unconfirmed = format!(
            "changes with an unknown outcome have no version here: look for them with `quorate history {}`",
            self.connection
        );
        list(self.lines().into_iter().chain(has_unconfirmed.then_some(unconfirmed)));
    }

    fn lines(&self) -> Vec<String> {
        let Some(span) = self.versions.span() else { return Vec::new() };
        let command =
            |changes: &str| format!("to undo: quorate revert --change {changes} {}", self.connection);
        if self.versions.range_count() <= RANGES_MAX {
            return vec![command(&self.versions.to_string())];
        }

        let mut changes = shown_range(&span);
        let mut others = "any key".to_owned();
        if let Some(prefix) = self.prefix.as_ref().filter(|prefix| !prefix.is_empty()) {
            changes += &format!(" --prefix {}", shell_word(prefix));
            others = format!("keys below {prefix:?}");
        }
        let caveat =
            format!("that also undoes other clients' changes of {others} in that range: try --dry-run");
        vec![command(&changes), caveat]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_becomes_one_range_below_the_prefix_and_says_what_else_it_covers() {
        let mut undo = Undo { connection: "--url u".into(), ..Undo::default() };
        undo.add_idempotent(9, 0);
        assert!(undo.lines().is_empty() && undo.json().is_null());

        [(6, 2), (3, 2), (8, 1)].into_iter().for_each(|(last, count)| undo.add_idempotent(last, count));
        assert_eq!(undo.lines(), ["to undo: quorate revert --change 1-6,8 --url u"]);

        (1..=40).for_each(|step| undo.add(step * 10, 1));
        ["a b/1", "a b/2"].into_iter().for_each(|key| undo.cover(key));
        let lines = undo.lines();
        assert_eq!(lines[0], "to undo: quorate revert --change 1-400 --prefix 'a b/' --url u");
        assert!(lines[1].contains(r#"other clients' changes of keys below "a b/""#), "{lines:?}");
        assert!(undo.json().as_str().unwrap().starts_with("1-6,8,10,20,"));
    }
}
