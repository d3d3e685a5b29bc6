//! What a program that relies on a recorded JSON value would miss in today's. An added field is no difference.

use std::collections::BTreeSet;
use std::mem::discriminant;

use serde_json::Value;

/// Each has the form of `saw` in `excused.json`.
pub(super) type Differences = BTreeSet<String>;

/// Compares values, but only the types at paths for which `is_loose` holds and below them.
pub(super) fn differences(then: &Value, now: &Value, is_loose: &dyn Fn(&str) -> bool) -> Differences {
    compare("", then, now, is_loose)
}

fn compare(path: &str, then: &Value, now: &Value, is_loose: &dyn Fn(&str) -> bool) -> Differences {
    let loose = is_loose(path);
    let below: &dyn Fn(&str) -> bool = if loose { &|_| true } else { is_loose };
    let element = |then, now| compare(&format!("{path}[]"), then, now, below);
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => then
            .iter()
            .flat_map(|(name, then)| match now.get(name) {
                Some(now) => compare(&format!("{path}.{name}"), then, now, below),
                None => [format!("{path}.{name} is gone")].into(),
            })
            .collect(),
        // A loose recording lists each shape of element once.
        (Value::Array(then), Value::Array(now)) if loose && !now.is_empty() => then
            .iter()
            .flat_map(|then| now.iter().map(|now| element(then, now)).min_by_key(Differences::len).unwrap())
            .collect(),
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            then.iter().zip(now).flat_map(|(then, now)| element(then, now)).collect()
        }
        // A field that happened to be null says nothing of its type.
        (Value::Null, _) if loose => Differences::new(),
        _ if loose && !then.is_array() && discriminant(then) == discriminant(now) => Differences::new(),
        _ if then == now => Differences::new(),
        _ => [format!("{path}: {then} is now {now}")].into(),
    }
}

#[test]
fn only_additions_go_unreported() {
    let then = serde_json::json!({"a": 1, "b": [{"c": 0}], "d": null, "e": [1]});
    let now = serde_json::json!({"a": 2, "b": [{"c": null}], "e": [], "new": 1});
    let all = [".a: 1 is now 2", ".b[].c: 0 is now null", ".d is gone", ".e: [1] is now []"];
    assert_eq!(Vec::from_iter(differences(&then, &now, &|_| false)), all);
    assert_eq!(Vec::from_iter(differences(&then, &now, &|_| true)), all[1..]);
}
