//! The requests: the key and the value of each, and the bytes that carry them.
//!
//! Pure and seeded: request number n is the same in every run with the same seed, whichever client sends it. Keys all
//! have the same length, and so do values: a request is laid out once and only its key and value change.

use std::ops::Range;

use crate::observe::mix;

/// Before the number in each key, so that a cluster in use shows whose keys they are.
pub const KEY_PREFIX: &str = "bench-";
/// The characters of values: the 64 of base64, which JSON does not escape.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// Characters that one random number is good for, at six bits each.
const CHARACTERS_PER_NUMBER: usize = 10;
/// Characters of an idempotency key, as many as the client libraries send.
const IDEMPOTENCY_KEY_CHARS: usize = 32;

/// The keys and values of one run.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    keys: u64,
    value_bytes: usize,
    stream: u64,
}

impl Workload {
    /// `keys` (≥ 1) keys, and strings of `value_bytes` bytes. Runs with different `(seed, run)` differ.
    pub fn new(keys: u64, value_bytes: usize, seed: u64, run: u64) -> Workload {
        Workload { keys: keys.max(1), value_bytes, stream: mix(mix(seed).wrapping_add(run)) }
    }

    /// Digits of a key: all have as many as the last one.
    pub fn key_digits(&self) -> usize {
        (self.keys - 1).max(1).ilog10() as usize + 1
    }

    /// The random numbers of one request.
    fn numbers(&self, request: u64) -> Numbers {
        Numbers(self.stream ^ mix(request))
    }
}

/// A request with room for the digits of its key, and for its value.
#[derive(Clone)]
pub struct RequestTemplate {
    bytes: Vec<u8>,
    digits: Range<usize>,
    value: Range<usize>,
    /// Empty if it has none.
    idempotency_key: Range<usize>,
}

impl RequestTemplate {
    /// `before_key`, the digits of the key, `before_value`, the value, `end`.
    pub fn new(
        before_key: &str,
        digits: usize,
        before_value: &str,
        value_bytes: usize,
        end: &str,
    ) -> RequestTemplate {
        let mut bytes = before_key.as_bytes().to_vec();
        let mut room = |length: usize, after: &str| {
            let start = bytes.len();
            bytes.resize(start + length, b'0');
            bytes.extend_from_slice(after.as_bytes());
            start..start + length
        };
        let digits = room(digits, before_value);
        let value = room(value_bytes, end);
        RequestTemplate { bytes, digits, value, idempotency_key: 0..0 }
    }

    /// This as the JSON body of a `POST` to `path` of `host` (`name:port`).
    pub fn posted_to(self, host: &str, path: &str) -> RequestTemplate {
        let length = self.bytes.len();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n\r\n"
        );
        self.with_text(0, &head)
    }

    /// `POST /write` to a node, for this quorum or for the node's own.
    pub fn write(workload: &Workload, host: &str, quorum: Option<usize>) -> RequestTemplate {
        let path = quorum.map_or("/write".to_owned(), |quorum| format!("/write?quorum={quorum}"));
        RequestTemplate::write_to(workload, host, &path, KEY_PREFIX)
    }

    /// The same for this path and query, and keys with this prefix, which must need no escapes in JSON.
    pub(crate) fn write_to(workload: &Workload, host: &str, path: &str, key_prefix: &str) -> RequestTemplate {
        let before_key = format!("{{\"key\":\"{key_prefix}");
        let (digits, value_bytes) = (workload.key_digits(), workload.value_bytes);
        RequestTemplate::new(&before_key, digits, "\",\"value\":\"", value_bytes, "\"}").posted_to(host, path)
    }

    /// This HTTP request with a bearer token, if there is one.
    pub(crate) fn with_token(self, token: Option<&str>) -> RequestTemplate {
        let header = token.map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
        let at = self.start_of_headers();
        self.with_text(at, &header)
    }

    /// This HTTP request with an `Idempotency-Key`, which is new each time.
    pub fn with_idempotency_key(self) -> RequestTemplate {
        let name = "idempotency-key: ";
        let header = format!("{name}{}\r\n", "0".repeat(IDEMPOTENCY_KEY_CHARS));

        let at = self.start_of_headers();
        let start = at + name.len();
        RequestTemplate {
            idempotency_key: start..start + IDEMPOTENCY_KEY_CHARS,
            ..self.with_text(at, &header)
        }
    }

    fn start_of_headers(&self) -> usize {
        self.bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1)
    }

    /// Inserts the text, and moves the room behind it along.
    fn with_text(mut self, at: usize, text: &str) -> RequestTemplate {
        self.bytes.splice(at..at, text.bytes());
        for room in [&mut self.digits, &mut self.value, &mut self.idempotency_key] {
            if room.start >= at {
                *room = room.start + text.len()..room.end + text.len();
            }
        }
        self
    }

    /// The request of this number, for this key or for a random one.
    pub(super) fn fill(&mut self, workload: &Workload, request: u64, key: Option<u64>) -> &[u8] {
        let mut numbers = workload.numbers(request);
        let random = numbers.next();
        // The high bits of a product choose evenly among the keys (Lemire, 2019), without a division.
        let mut key = key.unwrap_or(((u128::from(random) * u128::from(workload.keys)) >> 64) as u64);
        for digit in self.bytes[self.digits.clone()].iter_mut().rev() {
            *digit = b'0' + (key % 10) as u8;
            key /= 10;
        }

        numbers.fill(&mut self.bytes[self.value.clone()]);
        numbers.fill(&mut self.bytes[self.idempotency_key.clone()]);
        &self.bytes
    }
}

/// SplitMix64 (Steele, Lea and Flood, 2014): a random sequence from any state, in a few instructions.
struct Numbers(u64);

impl Numbers {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Overwrites the text with random characters.
    fn fill(&mut self, text: &mut [u8]) {
        for characters in text.chunks_mut(CHARACTERS_PER_NUMBER) {
            let mut number = self.next();
            for character in characters {
                *character = ALPHABET[(number & 63) as usize];
                number >>= 6;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn body(request: &[u8]) -> (String, serde_json::Value) {
        let text = std::str::from_utf8(request).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let length: usize = head.split_once("content-length: ").unwrap().1.parse().unwrap();
        assert_eq!(length, body.len());
        (head.to_owned(), serde_json::from_str(body).unwrap())
    }

    #[test]
    fn a_request_is_what_the_contract_asks_for() {
        let workload = Workload::new(100, 8, 1, 3);
        let mut request = RequestTemplate::write(&workload, "localhost:8000", Some(3));
        let (head, body) = body(request.fill(&workload, 17, None));
        assert!(head.starts_with("POST /write?quorum=3 HTTP/1.1\r\nhost: localhost:8000\r\n"), "{head}");
        assert!(head.contains("\r\ncontent-type: application/json\r\n"));
        assert_eq!(body["value"].as_str().unwrap().len(), 8);
        assert_eq!(body["key"].as_str().unwrap().len(), "bench-42".len());
    }

    #[test]
    fn every_key_is_written_about_as_often_as_the_others() {
        let workload = Workload::new(10, 64, 1, 1);
        let mut request = RequestTemplate::write(&workload, "h:1", None);
        let mut counts = std::collections::BTreeMap::new();
        let mut values = BTreeSet::new();
        for write in 0..10_000 {
            let (_, body) = body(request.fill(&workload, write, None));
            *counts.entry(body["key"].to_string()).or_insert(0) += 1;
            values.insert(body["value"].to_string());
        }
        assert_eq!(counts.len(), 10);
        assert!(counts.values().all(|count| (850..1150).contains(count)), "{counts:?}");
        assert_eq!(values.len(), 10_000, "values repeat");
    }

    #[test]
    fn an_idempotent_write_is_the_same_write_with_a_new_key() {
        let workload = Workload::new(100, 64, 1, 1);
        let write = RequestTemplate::write(&workload, "h:1", None);
        let mut plain = write.clone().with_token(Some("secret"));
        let mut idempotent = write.with_idempotency_key().with_token(Some("secret"));

        let mut keys = BTreeSet::new();
        for number in 0..1000 {
            let (head, sent) = body(idempotent.fill(&workload, number, None));
            let key = head.lines().find_map(|line| line.strip_prefix("idempotency-key: ")).unwrap();
            assert_eq!(key.len(), 32);
            keys.insert(key.to_owned());

            let other_lines = head.replace(&format!("idempotency-key: {key}\r\n"), "");
            assert_eq!((other_lines, sent), body(plain.fill(&workload, number, None)));
        }
        assert_eq!(keys.len(), 1000, "keys repeat");
    }

    proptest! {
        #[test]
        fn a_write_depends_on_its_number_alone(
            keys in 1u64..=2_000_000, value_bytes in 0usize..200, seed: u64, run in 1u64..10,
            writes in prop::collection::vec(any::<u64>(), 1..20),
        ) {
            let workload = Workload::new(keys, value_bytes, seed, run);
            let mut reused = RequestTemplate::write(&workload, "h:1", Some(1));
            let key_of = |bytes: &[u8]| {
                let (_, body) = body(bytes);
                assert_eq!(body["value"].as_str().unwrap().len(), value_bytes);
                body["key"].as_str().unwrap().strip_prefix(KEY_PREFIX).unwrap().parse::<u64>().unwrap()
            };
            for write in writes {
                let bytes = reused.fill(&workload, write, None).to_vec();
                let mut fresh = RequestTemplate::write(&workload, "h:1", Some(1));
                prop_assert_eq!(&bytes, fresh.fill(&workload, write, None));
                prop_assert!(key_of(&bytes) < keys);
                let asked = write % keys;
                prop_assert_eq!(key_of(fresh.fill(&workload, write, Some(asked))), asked);
            }
        }
    }
}
