//! Writes the JSON of messages with entries. PURE.
//!
//! A leader encodes every write for each follower, under its lock. `serde_json` would parse each value again in order to write it, and
//! copy a large one. [`CompactWriter`] writes exactly what `serde_json` would, and a property test holds it to that.

use std::fmt::NumBuffer;

use bytes::Bytes;
use serde::Serialize;

use crate::store::{Group, Value, Version};
use crate::wire::messages::identity::Incarnation;
use crate::wire::messages::payload::{Payload, SHARED_BYTES_MIN};
use crate::wire::messages::quorum::{Header, PullReply, ReplicateReply, WireEntry};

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

    /// Begins a [`ReplicateRequest`](crate::wire::ReplicateRequest).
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

    /// Begins a [`SnapshotRequest`](crate::wire::SnapshotRequest) with the page of this number.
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
        self.text(number.format_into(&mut NumBuffer::new()))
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
        if let Some(version) = self.synced_through {
            writer.text(r#","synced_through":"#).number(version);
        }
        if !self.synced_above.is_empty() {
            writer.text(r#","synced_above":"#).any(&self.synced_above);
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
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Change, DeleteReason, Entry, RetryKey, Ttl, json_text};
    use crate::wire::{Epoch, ReplicateRequest, SnapshotPart, SnapshotRequest, Success, encode};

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
        let retry = (rng.u8(..4) == 0).then(|| RetryKey::new("a\"\\", &[b"1"], ttl, 1).companion().into());
        WireEntry { retry, ..entry.into() }
    }

    fn check<T: Serialize>(message: &T, written: &[u8]) {
        assert_eq!(encode(message), written);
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
            check(&ReplicateRequest { header, floor: b, stable: c, groups, sync_through: None, synced_above: Vec::new(), entries: entries.clone() }, &json);
            let json = written(CompactWriter::snapshot_page(header, b, c));
            let part = SnapshotPart::Page { number: c, entries: entries.clone() };
            check(&SnapshotRequest { header, snapshot: b, part }, &json);
            let (status, next) = (Success::Success, entries.last().map(|last| last.key.to_string()));
            let reply = PullReply { status, node_id: "n".into(), next, entries };
            check(&reply, &reply.to_json());
            let reply = ReplicateReply { status, node_id: "n".into(), applied_through: a, applied_in_us: Some(b), synced_through: rng.bool().then_some(c), synced_above: vec![(a, b); rng.usize(..3)] };
            check(&reply, &reply.to_json());
        }
    }
}
