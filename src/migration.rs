//! Stored values that serde_json no longer reads.
//!
//! Releases up to 0.10.0 stored objects whose first field is `$serde_json::private::RawValue`. serde_json
//! rejects that name, however it is escaped, so no node could take such a value from another. Every reader of
//! stored data therefore passes a record through here, after its checksum, and gets `_` for the name's `$`.
//!
//! One node has a value in its log, next to others, and another has it in a snapshot. So the result depends on
//! the value alone: a later field of that name, which serde_json accepts, stays even in a migrated record.

use std::borrow::Cow;
use std::collections::BTreeSet;

use memchr::memchr2;
use parking_lot::Mutex;
use serde::de::IgnoredAny;

/// The target of the warnings, which the commands show too.
pub(crate) const WARNINGS: &str = module_path!();

const NAME: &str = "$serde_json::private::RawValue";

/// Migrates JSON in which each value follows its `"key"`. The result is borrowed if nothing has changed.
pub(crate) fn migrate_record(json: &[u8]) -> Cow<'_, [u8]> {
    migrate(json, None, warn)
}

/// Migrates a value that its record holds as a string.
pub(crate) fn migrate_value(key: &str, json: &str) -> String {
    String::from_utf8_lossy(&migrate(json.as_bytes(), Some(key), warn)).into_owned()
}

fn migrate<'a>(json: &'a [u8], key: Option<&str>, mut report: impl FnMut(&str)) -> Cow<'a, [u8]> {
    let mut migrated = Cow::Borrowed(json);
    if memchr2(b'$', b'\\', json).is_none() {
        return migrated;
    }

    // The key, and the depth of the object that has it: a field `key` within a value does not count.
    let mut owner: Option<(String, usize)> = key.map(|key| (key.to_owned(), 0));
    let mut depth: usize = 0;
    let mut at: usize = 0;
    while let Some(&byte) = json.get(at) {
        if byte == b'{' {
            depth += 1;
        } else if byte == b'}' {
            owner.take_if(|(_, owner_depth)| *owner_depth == depth);
            depth = depth.saturating_sub(1);
        } else if byte == b'"' {
            // The caller's parser reports what is no JSON.
            let Some(string) = string_at(&json[at..]) else { break };
            let before = json[..at].trim_ascii_end();
            let decoded = || serde_json::from_slice::<String>(string).unwrap_or_default();

            if owner.is_none() && before.ends_with(b"\"key\":") {
                owner = Some((decoded(), depth));
            } else if before.ends_with(b"{") && string.len() > NAME.len() && decoded() == NAME {
                let underscore: &[u8] = if string[1] == b'$' { b"_" } else { br"\u005f" };
                migrated.to_mut()[at + 1..][..underscore.len()].copy_from_slice(underscore);
                report(owner.as_ref().map_or("", |(key, _)| key));
            }
            at += string.len() - 1;
        }
        at += 1;
    }
    migrated
}

/// The string at the start of `json`, with its quotes.
fn string_at(json: &[u8]) -> Option<&[u8]> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some(&json[..values.byte_offset()])
}

/// Warns once of each key, because logs and backups are read several times.
fn warn(key: &str) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    if WARNED.lock().insert(key.to_owned()) {
        tracing::warn!(target: WARNINGS, "key {key:?}: the field {NAME} of its value is read with _ for $");
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::value::RawValue;

    use super::*;

    /// Keeps out a warning that names a neighbour, or a field of the value.
    #[test]
    fn the_key_of_the_value_is_reported() {
        let row = r#"[{"key":"a","value":"$}"},{"key":"b\"","value":[{"key":"c"},{"NAME":1}]},{"key":"d","value":{"NAME":2}}]"#;
        let json = row.replace("NAME", NAME);
        let mut keys: Vec<String> = Vec::new();
        let migrated = migrate(json.as_bytes(), None, |key| keys.push(key.to_owned()));

        assert_eq!(*migrated, *row.replace("NAME", "_serde_json::private::RawValue").as_bytes());
        assert_eq!(keys, ["b\"", "d"]);
    }

    fn values() -> impl Strategy<Value = String> {
        let names = prop::sample::select(vec![
            r#""$serde_json::private::RawValue""#,
            r#""\u0024serde_json::private::RawValue""#,
            r#""$serde_json\u003A:private::Raw\u0056alue""#,
            r#""$serde_json::private::RawValues""#,
            r#""{\"$serde_json::private::RawValue\":1}""#,
            r#""\ud800{""#,
            r#""key""#,
        ]);
        names.clone().prop_map(str::to_owned).prop_recursive(3, 12, 3, move |values| {
            let field = (names.clone(), values.clone()).prop_map(|(name, value)| format!("{name}:{value}"));
            prop_oneof![
                prop::collection::vec(values, 0..3).prop_map(|items| format!("[{}]", items.join(","))),
                prop::collection::vec(field, 0..3).prop_map(|fields| format!("{{\n {}}}", fields.join(","))),
            ]
        })
    }

    proptest! {
        /// Keeps out replicas that differ, because one has read a value from a snapshot and one from a batch.
        #[test]
        fn a_value_changes_only_if_it_is_rejected_and_alike_in_any_record(one in values(), other in values()) {
            let is_read = |json: &str| serde_json::from_str::<&RawValue>(json).is_ok();
            let migrated: String = migrate_value("a", &one);
            prop_assert!(is_read(&migrated));
            prop_assert_eq!(migrated == one, is_read(&one));

            let row = |one: &str, other: &str| format!(r#"[{{"key":"a","value":{one}}},{{"key":"b","value":{other}}}]"#);
            let expected: String = row(&migrated, &migrate_value("b", &other));
            prop_assert_eq!(migrate_record(row(&one, &other).as_bytes()).into_owned(), expected.into_bytes());
        }
    }
}
