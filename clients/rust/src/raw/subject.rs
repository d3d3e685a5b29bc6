//! The keys that a request or a response is about.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// The fields of an object, in the order of its text.
pub(crate) struct OrderedMap<Name, Item>(pub Vec<(Name, Item)>);

impl<'de, Name: Deserialize<'de>, Item: Deserialize<'de>> Deserialize<'de> for OrderedMap<Name, Item> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder<Name, Item>(PhantomData<(Name, Item)>);

        impl<'de, Name: Deserialize<'de>, Item: Deserialize<'de>> Visitor<'de> for InOrder<Name, Item> {
            type Value = OrderedMap<Name, Item>;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(OrderedMap)
            }
        }
        deserializer.deserialize_map(InOrder(PhantomData))
    }
}

/// The field `key` of an object. What follows it, such as a large value, is not read.
pub(super) fn key(json: &[u8]) -> Option<Cow<'_, str>> {
    struct UntilKey<'a, 'de>(&'a mut Option<Cow<'de, str>>);

    impl<'de> Visitor<'de> for UntilKey<'_, 'de> {
        type Value = ();

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            while map.next_key()?.is_some_and(|Text(name)| name != "key") {
                map.next_value::<IgnoredAny>()?;
            }
            *self.0 = Some(map.next_value::<Text<'de>>()?.0);
            Ok(())
        }
    }

    // The parser rejects an object that was not read to its end, so the key cannot be its result.
    let mut key = None;
    let _ = serde_json::Deserializer::from_slice(json).deserialize_map(UntilKey(&mut key));
    key
}

/// The keys of a listing, or of the events of a watch.
pub(super) fn listed_keys(json: &[u8]) -> impl Iterator<Item = Cow<'_, str>> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Page<'a> {
        #[serde(borrow)]
        data: Option<OrderedMap<Text<'a>, IgnoredAny>>,
        #[serde(borrow)]
        events: Vec<Event<'a>>,
    }

    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        key: Option<Text<'a>>,
    }

    let Page { data, events } = serde_json::from_slice(json).unwrap_or_default();
    let listed = data.into_iter().flat_map(|data| data.0).map(|(key, _)| key);
    listed.chain(events.into_iter().filter_map(|event| event.key)).map(|Text(key)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_the_field_of_the_outer_object() {
        for (json, expected) in [
            (r#"{"status":"success","key":"a\"b","value":{"key":"inner"}}"#, Some("a\"b")),
            (r#"{"value":{"key":"inner"},"k\u0065y":"a"}"#, Some("a")),
            (r#"{"value":{"key":"inner"}}"#, None),
            (r#"{"key":7}"#, None),
            (r#"["key","a"]"#, None),
            ("<html>", None),
        ] {
            assert_eq!(key(json.as_bytes()).as_deref(), expected, "{json}");
        }
    }

    #[test]
    fn a_listing_and_a_watch_have_their_keys() {
        let keys = |json: &'static str| Vec::from_iter(listed_keys(json.as_bytes()));
        assert_eq!(keys(r#"{"data":{"b":{"value":{"c":1}},"\u00e9":{}}}"#), ["b", "é"]);
        assert_eq!(keys(r#"{"events":[{"key":"a"},{"event":"synced"}]}"#), ["a"]);
    }
}
