//! The bytes of an answer, read with as little work as possible.
//!
//! Owns the small part of HTTP/1.1 that the load needs: a status, a length, whether the connection goes on, and
//! whether the body says success. Pure. Refuses chunked bodies: the answers that are measured are short and have a length.

use std::ops::Range;

use serde::Deserialize;

/// Bytes of an answer's head, at most.
const MAX_HEAD_BYTES: usize = 16 * 1024;
/// A part of the body of every successful write, as nodes write it.
const SUCCESS: &[u8] = br#""status":"success""#;
/// Characters of an error code or message that are kept.
const MAX_ERROR_CHARS: usize = 300;

/// An answer that has arrived.
#[derive(Debug, PartialEq, Eq)]
pub struct LoadResponse {
    /// Its bytes.
    pub length: usize,
    /// The node closes the connection after it.
    pub is_last: bool,
    /// Success, or the reason why it is none.
    pub outcome: Result<(), Failure>,
}

/// Why a request did not succeed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name under which it is counted: `503 unavailable`, `timeout`.
    pub kind: String,
    /// The details.
    pub message: String,
}

impl Failure {
    /// A failure of this kind.
    pub fn new(kind: impl Into<String>, message: impl Into<String>) -> Failure {
        Failure { kind: kind.into(), message: message.into() }
    }
}

/// An HTTP answer that has arrived.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedResponse {
    /// Its status.
    pub status: u16,
    /// The range of its body in the bytes.
    pub body: Range<usize>,
    /// The node closes the connection after it.
    pub is_last: bool,
}

/// Reads a node's answer, with a body of at most that many bytes.
pub fn quorate_answer(bytes: &[u8], max_body_bytes: usize) -> Result<Option<LoadResponse>, String> {
    let Some(ParsedResponse { status, body, is_last }) = parse_http(bytes, max_body_bytes)? else {
        return Ok(None);
    };
    let length = body.end;
    let body = &bytes[body];
    let outcome = match status {
        200..=299 if is_success(body) => Ok(()),
        200..=299 => Err(Failure::new("response without success", String::from_utf8_lossy(body))),
        status => Err(refusal(status, body)),
    };
    Ok(Some(LoadResponse { length, is_last, outcome }))
}

/// Reads the HTTP answer that `bytes` begin with. `None` until it is whole; the error says why it is none.
pub fn parse_http(bytes: &[u8], max_body_bytes: usize) -> Result<Option<ParsedResponse>, String> {
    let Some(head_end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
        return match bytes.len() {
            0..=MAX_HEAD_BYTES => Ok(None),
            _ => Err("the headers do not end".into()),
        };
    };
    let mut lines = bytes[..head_end].split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let status_line = lines.next().unwrap_or_default();
    let (status, mut is_last) = match status_line {
        [b'H', b'T', b'T', b'P', b'/', b'1', b'.', minor, b' ', status @ ..] => {
            let status = status.get(..3).and_then(number).ok_or("the status is not a number")?;
            (status as u16, *minor == b'0')
        }
        _ => return Err("it does not begin as HTTP/1 does".into()),
    };
    let mut length = None;
    for line in lines {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
        if name.eq_ignore_ascii_case(b"content-length") {
            length = Some(number(value).ok_or("content-length is not a number")?);
        } else if name.eq_ignore_ascii_case(b"connection") {
            is_last = value.eq_ignore_ascii_case(b"close")
                || (is_last && !value.eq_ignore_ascii_case(b"keep-alive"));
        }
    }
    let length = length.ok_or("it has no content-length")?;
    if length > max_body_bytes {
        return Err(format!("a body of {length} bytes is larger than {max_body_bytes}"));
    }
    let body = head_end + 4..head_end + 4 + length;
    Ok((bytes.len() >= body.end).then_some(ParsedResponse { status, body, is_last }))
}

fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns true if this body is that of a successful request.
fn is_success(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Status {
        status: String,
    }
    // Nodes write the status first, so the short way hardly looks at anything. Others may set spaces elsewhere.
    body.windows(SUCCESS.len()).any(|window| window == SUCCESS)
        || serde_json::from_slice::<Status>(body).is_ok_and(|body| body.status == "success")
}

/// The kind of a refusal (`503 unavailable`), and its message.
fn refusal(status: u16, body: &[u8]) -> Failure {
    #[derive(Deserialize)]
    struct ErrorFields {
        error: String,
        #[serde(default)]
        message: String,
    }
    match serde_json::from_slice::<ErrorFields>(body) {
        Ok(ErrorFields { error, message }) => {
            Failure::new(format!("{status} {}", shorten(&error)), shorten(&message))
        }
        Err(_) => Failure::new(status.to_string(), shorten(&String::from_utf8_lossy(body))),
    }
}

fn shorten(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn whole(bytes: &[u8]) -> ParsedResponse {
        parse_http(bytes, 1000).unwrap().unwrap()
    }

    #[test]
    fn a_status_a_length_and_whether_it_is_the_last() {
        let bytes = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nx: y\r\n\r\nabc";
        let answer = whole(bytes);
        assert_eq!((answer.status, &bytes[answer.body], answer.is_last), (200, &b"abc"[..], false));
        let last = |head: &str| whole(format!("{head}\r\ncontent-length:0\r\n\r\n").as_bytes()).is_last;
        assert!(last("HTTP/1.1 503 Service Unavailable\r\nconnection: close"));
        assert!(last("HTTP/1.0 200 OK"));
        assert!(!last("HTTP/1.0 200 OK\r\nConnection: keep-alive"));
        assert!(!last("HTTP/1.1 200 OK\r\nConnection: keep-alive"));
    }

    #[test]
    fn what_is_no_answer_is_refused() {
        for bytes in [
            "SSH-2.0-OpenSSH\r\n\r\n",
            "HTTP/1.1 abc\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 1001\r\n\r\n",
            &"x".repeat(20_000),
        ] {
            assert!(parse_http(bytes.as_bytes(), 1000).is_err(), "{bytes:.40} was accepted");
        }
    }

    #[test]
    fn success_and_refusals_are_told_apart() {
        assert!(is_success(br#"{"status":"success","version":1}"#));
        assert!(is_success(br#"{ "version": 1, "status" : "success" }"#));
        assert!(!is_success(br#"{"status":"error"}"#));
        assert!(!is_success(b"status success"));
        let body = br#"{"status":"error","error":"unavailable","message":"2 of 3 followers are up"}"#;
        assert_eq!(refusal(503, body), Failure::new("503 unavailable", "2 of 3 followers are up"));
        assert_eq!(refusal(502, b"Bad\nGateway"), Failure::new("502", "BadGateway"));
    }

    proptest! {
        #[test]
        fn an_answer_is_whole_with_its_last_byte_and_not_before(body in "[a-z]{0,50}", status in 200u16..600) {
            let text = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            for end in 0..text.len() {
                prop_assert_eq!(parse_http(&text.as_bytes()[..end], 1000), Ok(None));
            }
            let answer = whole(text.as_bytes());
            prop_assert_eq!((answer.status, &text[answer.body]), (status, &body[..]));
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), tail in "[ -~\r\n]{0,100}") {
            let _ = quorate_answer(&bytes, 1000);
            let _ = parse_http(format!("HTTP/1.1 {tail}\r\n\r\n").as_bytes(), 1000);
            is_success(&bytes);
            refusal(500, &bytes);
        }
    }
}
