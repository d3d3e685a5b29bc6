//! Entries as compact JSON, written and read without `serde`'s generality. PURE.
//!
//! Every write is encoded for each follower and parsed there, and a restart parses every key. `serde_json` looks each member up by its
//! name, and parses a value again in order to write it. Nodes always send the same members in the same order without white space, so
//! [`CompactReader`] compares the text with what it expects. It refuses nothing: any other text goes to `serde_json`, which defines the
//! format and words the errors. [`CompactWriter`] writes exactly what `serde_json` would. Property tests hold both to that.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::identity::{Epoch, Incarnation};
use super::message::{
    Header, PullReply, ReplicateReply, ReplicateRequest, SnapshotPart, SnapshotRequest, Success, WireEntry,
};
use super::payload::{Payload, SHARED_BYTES_MIN};
use crate::store::{Group, Key, Value, Version};

/// A message that is read faster in its compact form.
pub(crate) trait Compact: DeserializeOwned {
    /// Reads what `serde_json` would read, or returns `None` if the text has another form.
    fn read(reader: &mut CompactReader<'_>) -> Option<Self>;

    /// Parses a whole text of any form.
    fn from_json(text: &str) -> Result<Self, String> {
        let mut reader = CompactReader(text);
        match Self::read(&mut reader) {
            Some(message) if reader.0.is_empty() => Ok(message),
            _ => serde_json::from_str(text).map_err(|error| error.to_string()),
        }
    }
}

/// The rest of a text. Each method returns `None` if something else comes next.
pub(crate) struct CompactReader<'a>(&'a str);

impl<'a> CompactReader<'a> {
    /// Passes exactly this text.
    #[inline]
    pub(crate) fn skip(&mut self, expected: &str) -> Option<&mut Self> {
        self.0 = self.0.strip_prefix(expected)?;
        Some(self)
    }

    /// Reads a string.
    pub(crate) fn key(&mut self) -> Option<Key> {
        self.unquoted().map(Key::from).or_else(|| self.any())
    }

    /// Reads a value of any kind, as its text.
    pub(crate) fn value(&mut self) -> Option<Value> {
        self.plain_string().map(Value::from_json_text).or_else(|| self.any())
    }

    /// Lets `serde_json` read the next value.
    fn any<T: Deserialize<'a>>(&mut self) -> Option<T> {
        let mut values = serde_json::Deserializer::from_str(self.0).into_iter();
        let value = values.next()?.ok()?;
        self.0 = self.0.get(values.byte_offset()..)?;
        Some(value)
    }

    /// Reads a member that may be missing. `name` is its text up to the colon.
    #[inline]
    fn optional<T: Deserialize<'a> + Default>(&mut self, name: &str) -> Option<T> {
        self.skip(name).map_or_else(|| Some(T::default()), Self::any)
    }

    fn number(&mut self) -> Option<u64> {
        let (digits, rest) = self.0.split_at(self.0.bytes().take_while(u8::is_ascii_digit).count());
        self.0 = rest;
        // JSON has no leading zeros.
        digits.parse().ok().filter(|_| digits.len() == 1 || !digits.starts_with('0'))
    }

    /// Reads a string without escapes, with its quotes.
    fn plain_string(&mut self) -> Option<&'a str> {
        let inside = self.0.as_bytes().strip_prefix(b"\"")?;
        let end = memchr::memchr2(b'"', b'\\', inside)?;
        // A minimum has no early exit, so the compiler uses vector instructions for it.
        let lowest = inside[..end].iter().fold(u8::MAX, |lowest, byte| lowest.min(*byte));
        (inside[end] == b'"' && lowest >= b' ').then(|| {
            let (string, rest) = self.0.split_at(end + 2);
            self.0 = rest;
            string
        })
    }

    fn unquoted(&mut self) -> Option<&'a str> {
        self.plain_string().map(|string| &string[1..string.len() - 1])
    }

    /// Reads the beginning of a request.
    fn header(&mut self) -> Option<Header> {
        let number = self.skip(r#"{"header":{"epoch":""#)?.number()?;
        let leader = self.skip("-")?.incarnation()?;
        let to = self.skip(r#"","to":""#)?.incarnation()?;
        self.skip(r#""}"#).map(|_| Header { epoch: Epoch { number, leader }, to })
    }

    fn incarnation(&mut self) -> Option<Incarnation> {
        let (digits, rest) = self.0.split_at_checked(16)?;
        self.0 = rest;
        digits.parse().ok()
    }

    /// Reads the beginning of a reply, and returns the name of its node.
    fn success(&mut self) -> Option<String> {
        self.skip(r#"{"status":"success","node_id":"#)?.unquoted().map(str::to_owned)
    }

    /// Reads the entries of a message, and the braces that end it.
    fn entries(&mut self, end: &str) -> Option<Vec<WireEntry>> {
        let entries = Vec::read(self.skip(r#","entries":"#)?)?;
        self.skip(end).map(|_| entries)
    }
}

impl<T: Compact> Compact for Vec<T> {
    fn read(reader: &mut CompactReader<'_>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        reader.skip("[")?;
        while reader.skip("]").is_none() {
            if !items.is_empty() {
                reader.skip(",")?;
            }
            // One unusual item does not slow the others down.
            let start = reader.0;
            items.push(T::read(reader).or_else(|| {
                reader.0 = start;
                reader.any()
            })?);
        }
        Some(items)
    }
}

impl Compact for WireEntry {
    fn read(reader: &mut CompactReader<'_>) -> Option<WireEntry> {
        let entry = WireEntry {
            key: reader.skip(r#"{"key":"#)?.key()?,
            version: reader.skip(r#","version":"#)?.number()?,
            value: Some(reader.skip(r#","value":"#)?.value()?),
            ttl_ms: reader.optional(r#","ttl_ms":"#)?,
            retry: reader.optional(r#","retry":"#)?,
            deleted: false,
            expired: false,
        };
        reader.skip("}").map(|_| entry)
    }
}

impl Compact for ReplicateRequest {
    fn read(reader: &mut CompactReader<'_>) -> Option<ReplicateRequest> {
        Some(ReplicateRequest {
            header: reader.header()?,
            floor: reader.skip(r#","floor":"#)?.number()?,
            stable: reader.skip(r#","stable":"#)?.number()?,
            groups: reader.optional(r#","groups":"#)?,
            entries: reader.entries("}")?,
        })
    }
}

impl Compact for ReplicateReply {
    fn read(reader: &mut CompactReader<'_>) -> Option<ReplicateReply> {
        let reply = ReplicateReply {
            status: Success::Success,
            node_id: reader.success()?,
            applied_through: reader.skip(r#","applied_through":"#)?.number()?,
            applied_in_us: Some(reader.skip(r#","applied_in_us":"#)?.number()?),
        };
        reader.skip("}").map(|_| reply)
    }
}

impl Compact for SnapshotRequest {
    fn read(reader: &mut CompactReader<'_>) -> Option<SnapshotRequest> {
        Some(SnapshotRequest {
            header: reader.header()?,
            snapshot: reader.skip(r#","snapshot":"#)?.number()?,
            part: SnapshotPart::Page {
                number: reader.skip(r#","part":{"page":{"number":"#)?.number()?,
                entries: reader.entries("}}}")?,
            },
        })
    }
}

impl Compact for PullReply {
    fn read(reader: &mut CompactReader<'_>) -> Option<PullReply> {
        Some(PullReply {
            status: Success::Success,
            node_id: reader.success()?,
            next: reader.skip(r#","next":"#)?.any()?,
            entries: reader.entries("}")?,
        })
    }
}

/// A message that is being written, entry by entry.
pub(crate) struct CompactWriter {
    /// What comes before `text`.
    parts: Vec<Bytes>,
    text: Vec<u8>,
    /// The text before the next entry.
    separator: &'static str,
    /// The text after the last one.
    end: &'static str,
}

impl CompactWriter {
    fn new(end: &'static str) -> CompactWriter {
        // Enough for a message with one small entry.
        CompactWriter { parts: Vec::new(), text: Vec::with_capacity(320), separator: "", end }
    }

    /// Begins a [`ReplicateRequest`].
    pub(crate) fn replicate(
        header: Header,
        floor: Version,
        stable: Version,
        groups: &[Group],
    ) -> CompactWriter {
        let mut writer = CompactWriter::new("]}");
        writer.header(header).text(r#","floor":"#).number(floor).text(r#","stable":"#).number(stable);
        if !groups.is_empty() {
            writer.text(r#","groups":"#).any(groups);
        }
        writer.text(r#","entries":["#);
        writer
    }

    /// Begins a [`SnapshotRequest`] with the page of this number.
    pub(crate) fn snapshot_page(header: Header, snapshot: u64, page: u64) -> CompactWriter {
        let mut writer = CompactWriter::new("]}}}");
        writer.header(header).text(r#","snapshot":"#).number(snapshot);
        writer.text(r#","part":{"page":{"number":"#).number(page).text(r#","entries":["#);
        writer
    }

    /// Adds an entry.
    pub(crate) fn push(&mut self, entry: &WireEntry) {
        let WireEntry { key, version, value, deleted, ttl_ms, expired, retry } = entry;
        let separator = std::mem::replace(&mut self.separator, ",");
        self.text(separator).text(r#"{"key":"#).any(key.as_str()).text(r#","version":"#).number(*version);
        if let Some(value) = value {
            self.text(r#","value":"#).value(value);
        }
        if *deleted {
            self.text(r#","deleted":true"#);
        }
        if let Some(ttl) = ttl_ms {
            self.text(r#","ttl_ms":"#).any(ttl);
        }
        if *expired {
            self.text(r#","expired":true"#);
        }
        if let Some(companion) = retry {
            self.text(r#","retry":"#).any(companion);
        }
        self.text("}");
    }

    /// Ends the message.
    pub(crate) fn finish(mut self) -> Payload {
        self.text(self.end);
        Payload::new(self.parts, self.text.into())
    }

    #[inline]
    fn text(&mut self, text: &str) -> &mut Self {
        self.text.extend_from_slice(text.as_bytes());
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.text(itoa::Buffer::new().format(number))
    }

    fn any<T: Serialize + ?Sized>(&mut self, value: &T) -> &mut Self {
        // Writing strings and numbers into memory cannot fail.
        let _ = serde_json::to_writer(&mut self.text, value);
        self
    }

    fn value(&mut self, value: &Value) -> &mut Self {
        if value.as_str().len() < SHARED_BYTES_MIN {
            return self.text(value.as_str());
        }
        self.parts.extend([Bytes::copy_from_slice(&self.text), Bytes::from_owner(value.clone())]);
        self.text.clear();
        self
    }

    fn header(&mut self, Header { epoch, to }: Header) -> &mut Self {
        self.text(r#"{"header":{"epoch":""#).number(epoch.number).text("-").incarnation(epoch.leader);
        self.text(r#"","to":""#).incarnation(to).text(r#""}"#)
    }

    fn incarnation(&mut self, incarnation: Incarnation) -> &mut Self {
        self.text.extend_from_slice(&incarnation.digits());
        self
    }

    fn success(&mut self, node_id: &str) -> &mut Self {
        self.text(r#"{"status":"success","node_id":"#).any(node_id)
    }
}

impl WireEntry {
    /// Its JSON.
    pub(crate) fn to_json(&self) -> Bytes {
        let mut writer = CompactWriter::new("");
        writer.push(self);
        writer.finish().into_bytes()
    }
}

impl ReplicateReply {
    /// Its JSON.
    pub(crate) fn to_json(&self) -> Bytes {
        let mut writer = CompactWriter::new("}");
        writer.success(&self.node_id).text(r#","applied_through":"#).number(self.applied_through);
        if let Some(micros) = self.applied_in_us {
            writer.text(r#","applied_in_us":"#).number(micros);
        }
        writer.finish().into_bytes()
    }
}

impl PullReply {
    /// Its JSON.
    pub(crate) fn to_json(&self) -> Bytes {
        let mut writer = CompactWriter::new("]}");
        writer.success(&self.node_id).text(r#","next":"#).any(&self.next).text(r#","entries":["#);
        self.entries.iter().for_each(|entry| writer.push(entry));
        writer.finish().into_bytes()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Change, DeleteReason, Entry, RetryKey, Ttl, json_text};
    use crate::wire::encode;

    fn any_entry(rng: &mut fastrand::Rng) -> WireEntry {
        let ttl = Ttl::new(Ttl::MAX).unwrap();
        let change = match rng.u8(..8) {
            0 => Change::DELETE,
            1 => Change::Delete { reason: DeleteReason::Expired },
            2 => Change::put(Value::from_json_text(&format!(
                "\"{}\"",
                "ü".repeat(rng.usize(..SHARED_BYTES_MIN))
            ))),
            _ => Change::Put {
                value: Value::from_json_text(&json_text::value(rng)),
                ttl: rng.bool().then_some(ttl),
            },
        };
        let entry = Entry { key: json_text::key(rng).into(), version: rng.u64(..) >> rng.u8(..64), change };
        let retry = (rng.u8(..4) == 0).then(|| RetryKey::new("a\"\\", &[b"1"], ttl, 1).companion());
        WireEntry { retry, ..entry.into() }
    }

    /// Checks that a message is read in its compact form, and that damaged copies are read or refused as `serde_json` does it.
    pub(crate) fn check_reader<T: Compact + Serialize>(message: &T, rng: &mut fastrand::Rng) {
        let text = serde_json::to_string(message).unwrap();
        assert_eq!(T::read(&mut CompactReader(&text)).map(|read| encode(&read)), Some(encode(message)));
        for _ in 0..60 {
            let start = text.floor_char_boundary(rng.usize(..=text.len()));
            let end = text.ceil_char_boundary(start + rng.usize(..2));
            let put = ["", " ", "\n", "\u{1f}", "\"", "\\", "0", "9", "+", "-", ".", "e", ",", "]", "}", "ü"];
            let damaged = [&text[..start], put[rng.usize(..put.len())], &text[end..]].concat();
            let expected = serde_json::from_str::<T>(&damaged).map_err(|error| error.to_string());
            assert_eq!(encode(&T::from_json(&damaged)), encode(&expected), "{damaged}");
        }
    }

    fn check<T: Compact + Serialize>(message: &T, written: &[u8], rng: &mut fastrand::Rng) {
        assert_eq!(encode(message), written);
        check_reader(message, rng);
    }

    proptest! {
        #[test]
        fn matches_serde_json(seed in any::<u64>()) {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let [a, b, c] = [(); 3].map(|()| rng.u64(..) >> rng.u8(..64));
            let header = Header { epoch: Epoch { number: a, leader: Incarnation(b) }, to: Incarnation(c) };
            let groups = vec![Group { first: a, last: b }; rng.usize(..3)];
            let entries: Vec<WireEntry> = (0..rng.usize(..4)).map(|_| any_entry(rng)).collect();
            for entry in &entries {
                prop_assert_eq!(entry.to_json(), encode(entry));
                prop_assert!(entry.to_json().len() <= entry.json_bytes_max());
            }
            let written = |mut writer: CompactWriter| {
                entries.iter().for_each(|entry| writer.push(entry));
                writer.finish().into_bytes()
            };
            let json = written(CompactWriter::replicate(header, b, c, &groups));
            check(&ReplicateRequest { header, floor: b, stable: c, groups, entries: entries.clone() }, &json, rng);
            let json = written(CompactWriter::snapshot_page(header, b, c));
            let part = SnapshotPart::Page { number: c, entries: entries.clone() };
            check(&SnapshotRequest { header, snapshot: b, part }, &json, rng);
            let (status, next) = (Success::Success, entries.last().map(|last| last.key.to_string()));
            let reply = PullReply { status, node_id: "n".into(), next, entries };
            check(&reply, &reply.to_json(), rng);
            let reply = ReplicateReply { status, node_id: "n".into(), applied_through: a, applied_in_us: Some(b) };
            check(&reply, &reply.to_json(), rng);
        }
    }
}
