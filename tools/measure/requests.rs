//! What clients send to each system, and how they read its answers.
//!
//! Everybody gets the same keys and values. Those who speak HTTP get them in JSON; etcd's gateway wants base64, which the
//! digits of a key and the characters of a value are as they stand, in groups of four.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use quorate::bench::load::{
    Failure, KEY_PREFIX, Load, LoadOptions, LoadResponse, ParsedResponse, RequestTemplate, ResponseReader,
    Workload, parse_http, quorate_answer,
};

use crate::peers::Peer;
use crate::rows::{Disks, Operation, Work};

/// How long a client waits for an answer.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Bytes of an answer's body, at most: a value of the largest row, and what stands around it.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Bytes of an unexpected answer that are kept.
const ERROR_BYTES: usize = 200;

/// The clients of this work, who connect to these addresses in turn.
pub(super) fn load(peer: Peer, work: &Work, addresses: &[SocketAddr]) -> Result<Load, String> {
    let workload = Workload::new(work.keys, work.value_bytes, 1, 1);
    let host = addresses.first().ok_or("there is nobody to ask")?.to_string();
    let (request, read_answer): (RequestTemplate, ResponseReader) = match peer {
        Peer::Valkey | Peer::Redis => valkey_write(work, &workload),
        Peer::Etcd => etcd(work, &workload, &host),
        Peer::EtcdGrpc => return Err("this measurement has no gRPC client".to_owned()),
        _ => (quorate(work, &workload, &host), Box::new(|bytes| quorate_answer(bytes, BODY_BYTES_MAX))),
    };
    let (addresses, clients) = (addresses.to_vec(), work.clients);
    let options = LoadOptions { addresses, clients, timeout: TIME_LIMIT, workload, request, read_answer };
    Load::new(options).map_err(|error| format!("cannot start the load: {error}"))
}

/// The path and the body of a transaction that writes these keys of the work, to this project or to etcd.
pub(super) fn write_all(peer: Peer, work: &Work, keys: Range<u64>) -> (&'static str, String) {
    let workload = Workload::new(work.keys, work.value_bytes, 1, 1);
    let list = |write: &dyn Fn(u64) -> String| keys.clone().map(write).collect::<Vec<_>>().join(",");
    if peer.is_etcd() {
        let (digits, value_bytes) = etcd_sizes(work, &workload);
        let value = "x".repeat(value_bytes);
        let puts =
            list(&|key| format!(r#"{{"requestPut":{{"key":"key0{key:0digits$}","value":"{value}"}}}}"#));
        return ("/v3/kv/txn", format!(r#"{{"success":[{puts}]}}"#));
    }
    let (digits, value) = (workload.key_digits(), "x".repeat(work.value_bytes));
    let writes =
        list(&|key| format!(r#"{{"op":"write","key":"{KEY_PREFIX}{key:0digits$}","value":"{value}"}}"#));
    ("/txn", format!(r#"{{"then":[{writes}]}}"#))
}

/// An `MSET` of these keys of the work, and a `QUIT`, as inline commands of Valkey.
pub(super) fn set_all(work: &Work, keys: Range<u64>) -> String {
    let digits = Workload::new(work.keys, work.value_bytes, 1, 1).key_digits();
    let value = "x".repeat(work.value_bytes);
    let pairs: String = keys.map(|key| format!(" {KEY_PREFIX}{key:0digits$} {value}")).collect();
    format!("MSET{pairs}\r\nQUIT\r\n")
}

/// A command in Valkey's protocol.
pub(super) fn resp(words: &[&str]) -> String {
    let strings: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{strings}", words.len())
}

/// The digits of a key and the characters of a value, as base64.
fn etcd_sizes(work: &Work, workload: &Workload) -> (usize, usize) {
    (workload.key_digits().next_multiple_of(4), work.value_bytes.div_ceil(3) * 4)
}

/// For nodes of `quorate`.
fn quorate(work: &Work, workload: &Workload, host: &str) -> RequestTemplate {
    match work.operation {
        Operation::Write if work.disks == Disks::Synced => disk_write(work, workload, host),
        Operation::Write => RequestTemplate::write(workload, host, work.quorum),
        Operation::IdempotentWrite => {
            RequestTemplate::write(workload, host, work.quorum).with_idempotency_key()
        }
        Operation::LinearizableRead => {
            let end = format!("&consistency=linearizable HTTP/1.1\r\nhost: {host}\r\n\r\n");
            RequestTemplate::new(&format!("GET /read?key={KEY_PREFIX}"), workload.key_digits(), &end, 0, "")
        }
    }
}

/// `POST /write` with `durability=disk`, whatever the leader's default is.
fn disk_write(work: &Work, workload: &Workload, host: &str) -> RequestTemplate {
    let quorum = work.quorum.map_or(String::new(), |quorum| format!("&quorum={quorum}"));
    let path = format!("/write?durability=disk{quorum}");
    let before_key = format!("{{\"key\":\"{KEY_PREFIX}");
    RequestTemplate::new(&before_key, workload.key_digits(), "\",\"value\":\"", work.value_bytes, "\"}")
        .posted_to(host, &path)
}

/// What etcd reads is linearizable unless one asks for less.
fn etcd(work: &Work, workload: &Workload, host: &str) -> (RequestTemplate, ResponseReader) {
    let (digits, value_bytes) = etcd_sizes(work, workload);
    let template = |before_key, before_value, value_bytes, end: &str| {
        RequestTemplate::new(before_key, digits, before_value, value_bytes, end)
    };
    let (path, body, sign) = match work.operation {
        Operation::Write | Operation::IdempotentWrite => {
            ("/v3/kv/put", template("{\"key\":\"key0", "\",\"value\":\"", value_bytes, "\"}"), "revision")
        }
        Operation::LinearizableRead => ("/v3/kv/range", template("{\"key\":\"key0", "", 0, "\"}"), "\"kvs\""),
    };
    let read = move |bytes: &[u8]| {
        let Some(ParsedResponse { status, body, is_last }) = parse_http(bytes, BODY_BYTES_MAX)? else {
            return Ok(None);
        };
        let is_success = status == 200 && String::from_utf8_lossy(&bytes[body.clone()]).contains(sign);
        Ok(Some(LoadResponse { length: body.end, is_last, outcome: judge(is_success, bytes) }))
    };
    (body.posted_to(host, path), Box::new(read))
}

/// `SET` and `WAIT` or `WAITAOF` in one pipeline; fewer copies than the quorum are no success.
fn valkey_write(work: &Work, workload: &Workload) -> (RequestTemplate, ResponseReader) {
    let digits = workload.key_digits();
    let copies = work.quorum.unwrap_or(0);
    let start = format!("*3\r\n$3\r\nSET\r\n${}\r\n{KEY_PREFIX}", KEY_PREFIX.len() + digits);
    let middle = format!("\r\n${}\r\n", work.value_bytes);
    let is_synced = work.disks == Disks::Synced;
    let wait = if is_synced { "*4\r\n$7\r\nWAITAOF\r\n$1\r\n0" } else { "*3\r\n$4\r\nWAIT" };
    // Without further traffic, replicas take about a second to report a sync.
    let wait_ms = if is_synced { 8000 } else { 1000 };
    let end = format!("\r\n{wait}\r\n$1\r\n{copies}\r\n$4\r\n{wait_ms}\r\n");
    let read = move |bytes: &[u8]| {
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let (Some(set), Some(mut wait)) = (lines.next(), lines.next()) else { return Ok(None) };
        let mut length = set.len() + wait.len();
        // An array of the local syncs and the replicas' syncs.
        if wait == b"*2\r\n" {
            let (Some(local), Some(replicas)) = (lines.next(), lines.next()) else { return Ok(None) };
            (wait, length) = (replicas, length + local.len() + replicas.len());
        }
        let held = wait
            .strip_prefix(b":")
            .and_then(|digits| std::str::from_utf8(digits.trim_ascii()).ok()?.parse().ok());
        let is_success = set == b"+OK\r\n" && held.is_some_and(|held: usize| held >= copies);
        Ok(Some(LoadResponse { length, is_last: false, outcome: judge(is_success, bytes) }))
    };
    (RequestTemplate::new(&start, digits, &middle, work.value_bytes, &end), Box::new(read))
}

pub(super) fn judge(is_success: bool, bytes: &[u8]) -> Result<(), Failure> {
    match is_success {
        true => Ok(()),
        false => {
            Err(Failure::new("no success", String::from_utf8_lossy(&bytes[..bytes.len().min(ERROR_BYTES)])))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(operation: Operation) -> Work {
        Work { operation, quorum: Some(3), ..crate::rows::BASE }
    }

    #[test]
    fn answers_are_whole_with_their_last_byte_and_judged() {
        let workload = Workload::new(100, 64, 1, 1);
        let etcd = |operation| etcd(&work(operation), &workload, "h:1").1;
        for (mut read, text, is_success) in [
            (
                etcd(Operation::LinearizableRead),
                "HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\n{\"kvs\"}",
                true,
            ),
            (etcd(Operation::LinearizableRead), "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", false),
            (etcd(Operation::Write), "HTTP/1.1 503 No\r\ncontent-length: 8\r\n\r\nrevision", false),
            (valkey_write(&work(Operation::Write), &workload).1, "+OK\r\n:3\r\n", true),
            (valkey_write(&work(Operation::Write), &workload).1, "+OK\r\n:2\r\n", false),
            (valkey_write(&work(Operation::Write), &workload).1, "+OK\r\n*2\r\n:1\r\n:3\r\n", true),
            (valkey_write(&work(Operation::Write), &workload).1, "+OK\r\n*2\r\n:3\r\n:1\r\n", false),
            (valkey_write(&work(Operation::Write), &workload).1, "-READONLY\r\n:5\r\n", false),
        ] {
            for end in 0..text.len() {
                assert_eq!(read(&text.as_bytes()[..end]), Ok(None), "{}", &text[..end]);
            }
            let answer = read(text.as_bytes()).unwrap().unwrap();
            assert_eq!((answer.length, answer.outcome.is_ok()), (text.len(), is_success), "{text}");
        }
    }
}
