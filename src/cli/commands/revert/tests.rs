//! The rules of one key's undo.

use quorate_client::{KeyChange, KeyState};
use serde_json::{Value, json};

use super::changes::Undone;
use super::{before, change};

/// `-` is no key, `a/5` the value a with a TTL of 5 s, and `held` and `lock` are what they say.
fn state(text: &str) -> Value {
    match (text, text.split_once('/')) {
        ("-" | "expired", _) => Value::Null,
        ("held", _) => json!({"held": true}),
        ("lock", _) => json!({"value": {"holder": "h", "id": "0123456789abcdef"}, "ttl_ms": 5_000}),
        (_, Some((value, ttl))) => json!({"value": value, "ttl_ms": ttl.parse::<u64>().unwrap() * 1_000}),
        (value, None) => json!({"value": value}),
    }
}

/// The changes between these states, as versions 1, 2 and so on.
fn changes(states: &str) -> Vec<KeyChange> {
    let states = Vec::from_iter(states.split(' '));
    let change = |(version, pair): (u64, &[&str])| {
        let reason = (pair[1] == "expired").then_some("expired");
        let change = json!({"key": "k", "version": version, "before": state(pair[0]), "after": state(pair[1]), "reason": reason});
        serde_json::from_str(&change.to_string()).unwrap()
    };
    (1..).zip(states.windows(2)).map(change).collect()
}

/// `expected` is a state, and a word of the reason if the key is not restored.
#[track_caller]
fn check(undone: Option<Undone<'_>>, expected: &str, case: &str) {
    let Undone { state: actual, left_out, has_changed, .. } = undone.unwrap();
    let (wanted, word) =
        expected.split_once(' ').map_or((expected, None), |(state, word)| (state, Some(word)));
    let wanted: Option<KeyState> = serde_json::from_str(&state(wanted).to_string()).unwrap();
    assert_eq!(actual, wanted.as_ref(), "{case}");

    let reason = left_out.or(has_changed.then_some("changed"));
    let is_expected = reason.zip(word).is_some_and(|(reason, word)| reason.contains(word));
    assert!(is_expected || reason.or(word).is_none(), "{case}: {reason:?}");
}

#[test]
fn a_change_is_undone_unless_a_later_one_is_in_its_way() {
    for (states, versions, expected) in [
        ("a b", "1", "a"),
        ("- a", "1", "-"),
        ("a -", "1", "a"),
        ("a b c", "2", "b"),
        ("a b c", "1-2", "a"),
        ("a b c", "1", "c changed"),
        ("a b -", "1", "- changed"),
        ("a - b", "1", "b changed"),
        // The newer mistake is undone, down to the good change before it.
        ("a b c d", "1,3", "c changed"),
        ("a b c a", "1,3", "c changed"),
        // A second run, and one undo after another.
        ("a b a", "1", "a"),
        ("a b c a", "1-2", "a"),
        ("a b c d c", "1,3", "c changed"),
        ("a b c b", "1", "a"),
        ("a b c b", "1-2", "a"),
        ("- a b -", "1", "-"),
        // Only the TTL differs.
        ("a a/5", "1", "a"),
        ("a/9 a", "1", "a/9"),
        ("a b b/5", "1", "b/5 changed"),
        // The TTL that the mistake gave has run out.
        ("a a/5 expired", "1", "a"),
        ("a/9 a/5 expired", "1", "a/9"),
        ("a/9 a/5 expired", "1-2", "a/9"),
        ("a b/5 c/5 expired", "1-2", "a"),
        ("a b/5 expired c", "1,3", "a"),
        ("a b/5 expired c", "1", "c changed"),
        ("a b c/5 expired", "1", "- changed"),
        ("a b/5 -", "1", "- changed"),
        // The key would have expired anyway.
        ("a/5 b/5 expired", "1", "- expired"),
        ("a/5 b/9 expired", "1", "- expired"),
        ("a/5 expired", "1", "- expired"),
        ("a/9 a/5 expired a/9 expired", "1", "- expired"),
        // Nothing that was held returns, and what holds a key now is the planner's concern.
        ("held a", "1", "a held"),
        ("lock -", "1", "- held"),
        ("lock - lock", "1", "lock"),
        ("a held", "1", "a"),
        ("- lock - lock", "1-3", "-"),
        ("a b held", "1", "held changed"),
    ] {
        let case = format!("{states}, --change {versions}");
        check(change::undo(&changes(states), &versions.parse().unwrap()), expected, &case);
    }
    assert!(change::undo(&changes("a b"), &"2".parse().unwrap()).is_none());
}

/// Keeps out an expired key that returns because it was last written with `keep_ttl`.
#[test]
fn a_key_that_expired_with_a_shorter_ttl_returns_only_by_its_name() {
    for (states, by_prefix, by_name) in [
        ("a b c", "a", "a"),
        ("- a b", "-", "-"),
        ("a/9 -", "a/9", "a/9"),
        ("a b/5 expired", "a", "a"),
        ("a/9 b/5 expired", "- shortened", "a/9"),
        ("a/9 b/5 expired c", "c shortened", "a/9"),
        ("a/5 b/5 expired", "- expired", "- expired"),
        ("a/5 b/5 expired c", "-", "-"),
        ("held a", "a held", "a held"),
    ] {
        check(before::undo(&changes(states), false), by_prefix, states);
        check(before::undo(&changes(states), true), by_name, states);
    }
}
