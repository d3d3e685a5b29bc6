//! JSON that is too large for the memory: visitors that hand over one element at a time.
//!
//! The callbacks run inside the parser, which adds the line and the column to their errors.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use serde::de::{self, DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::de::IoRead;
use serde_json::value::RawValue;

/// Fields of one record. Each takes many times its bytes in memory.
const FIELDS_MAX: usize = 10_000;

pub(super) type Parser<R> = serde_json::Deserializer<IoRead<R>>;

/// Calls `read` for each JSON text of the input, until only white space is left.
pub(super) fn each_text<R: Read>(
    input: R,
    mut read: impl FnMut(&mut Parser<R>) -> serde_json::Result<()>,
) -> Result<(), String> {
    let mut parser = Parser::from_reader(input);
    loop {
        read(&mut parser).map_err(|error| describe(&error))?;
        match parser.end() {
            Ok(()) => return Ok(()),
            Err(error) if error.is_io() => return Err(describe(&error)),
            // It has only peeked at the next text.
            Err(_) => {}
        }
    }
}

fn describe(error: &serde_json::Error) -> String {
    match error {
        _ if error.is_eof() => format!("it is cut off: {error}"),
        _ if error.is_syntax() => format!(
            "it is not strict JSON in UTF-8, without comments, trailing commas or NaN: {error}. \
             For YAML, add --tree --format yaml"
        ),
        _ => error.to_string(),
    }
}

/// The bytes of a JSON string in padded base64, at the start of `json`.
pub(super) fn base64_in(json: &[u8]) -> Option<Vec<u8>> {
    STANDARD.decode(String::deserialize(&mut serde_json::Deserializer::from_slice(json)).ok()?).ok()
}

/// Whether these decoded bytes were meant as base64. Many words are valid base64, but few decode to UTF-8 or end with padding.
pub(super) fn shows_base64(bytes: &[u8]) -> bool {
    !bytes.len().is_multiple_of(3) || str::from_utf8(bytes).is_ok_and(|text| !text.is_empty())
}

/// The fields of a small object, with their names in lower case.
#[derive(Default)]
pub(super) struct Fields(pub BTreeMap<String, Box<RawValue>>);

impl Fields {
    fn add<E: de::Error>(&mut self, name: String, value: Box<RawValue>) -> Result<(), E> {
        if self.0.contains_key(&name) {
            return Err(E::custom(format!("the object has {name:?} twice")));
        }
        if self.0.len() == FIELDS_MAX {
            return Err(E::custom(format!("the object has more than {FIELDS_MAX} fields")));
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// Removes a field. `null` counts as none.
    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &str, what: &str) -> Result<Option<T>, String> {
        let Some(raw) = self.0.remove(name) else { return Ok(None) };
        serde_json::from_str(raw.get()).map_err(|_| format!("\"{name}\" must be {what}"))
    }

    pub(super) fn is_true(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|raw| raw.get() == "true")
    }

    pub(super) fn take_base64(&mut self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let text = self.take::<String>(name, "a string in base64")?;
        let decode = |text| STANDARD_PAD_INDIFFERENT.decode(text);
        text.map(decode).transpose().map_err(|_| format!("\"{name}\" must be a string in base64"))
    }
}

/// Visits an object, or each object of an array.
pub(super) struct Objects<'a>(pub &'a mut dyn FnMut(Fields) -> Result<(), String>);

impl<'de> Visitor<'de> for Objects<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with \"key\" and \"value\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut fields = Fields::default();
        while let Some((mut name, value)) = map.next_entry::<String, _>()? {
            name.make_ascii_lowercase();
            fields.add(name, value)?;
        }
        (self.0)(fields).map_err(de::Error::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while elements.next_element_seed(Seed(Objects(self.0)))?.is_some() {}
        Ok(())
    }
}

/// Visits each field of an object.
pub(super) struct Entries<'a, T>(pub &'a mut dyn FnMut(String, T) -> Result<(), String>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Entries<'_, T> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object of keys and values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry()? {
            (self.0)(key, value).map_err(de::Error::custom)?;
        }
        Ok(())
    }
}

/// Visits the one large field of an object, and returns the object with `null` in its place.
pub(super) struct Within<V>(pub &'static str, pub V);

impl<'de, V: Visitor<'de, Value = ()>> Visitor<'de> for Within<V> {
    type Value = Fields;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an object with {:?}", self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut visitor, mut others) = (Some(self.1), Fields::default());
        while let Some(name) = map.next_key::<String>()? {
            if name == self.0 {
                map.next_value_seed(Seed(visitor.take().ok_or_else(|| de::Error::duplicate_field(self.0))?))?;
                others.add(name, RawValue::NULL.to_owned())?;
            } else {
                others.add(name, map.next_value()?)?;
            }
        }
        Ok(others)
    }
}

struct Seed<V>(V);

impl<'de, V: Visitor<'de>> DeserializeSeed<'de> for Seed<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        deserializer.deserialize_any(self.0)
    }
}
