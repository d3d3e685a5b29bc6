//! Checks the head of a request before `hyper` sees it: whether every recipient reads it alike, and how long the body
//! behind it is.
//!
//! `hyper` answers a head that it cannot parse with a bare status, and accepts some that two recipients may read
//! differently (`Content-Length` beside `Transfer-Encoding`, lines that end with a bare LF). Here each of these is
//! refused with a sentence that names the line. The parser is `httparse`, which `hyper` uses too, so both agree on
//! where a head ends. Pure: bytes in, a result out.

use std::mem::MaybeUninit;

use axum::http::Uri;
use httparse::{EMPTY_HEADER, Error, Request, Status};

/// Bytes of a request's head: its first line and its headers.
pub(in crate::http) const HEAD_BYTES_MAX: usize = 128 << 10;
/// Bytes of a request's target. This is what [`Uri`] takes at most.
const TARGET_BYTES_MAX: usize = (u16::MAX - 1) as usize;
/// Headers of a request.
const HEADERS_MAX: usize = 100;
/// Bytes of header lines that a [`Judge`] remembers.
const REMEMBERED_BYTES_MAX: usize = 512;
/// The first line must end within this many bytes: the longest target, and room for the rest.
pub(in crate::http) const LINE_BYTES_MAX: usize = TARGET_BYTES_MAX + 64;

/// The bytes at the beginning of a request, as far as they can be judged.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::http) enum ParsedHead {
    /// The beginning of a head; more has to come.
    Partial,
    /// A head of that many bytes that `hyper` will take.
    Whole(usize, Framing),
    /// A head that is refused.
    Refused(InvalidHead),
}

/// The sign by which the body behind a head ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Framing {
    /// After that many bytes.
    Length(u64),
    /// After its last chunk.
    Chunked,
}

/// Why a head is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::http) struct InvalidHead {
    pub(in crate::http) kind: Kind,
    /// A sentence for the client.
    pub(in crate::http) message: String,
    /// The method is HEAD, so the answer has no body.
    pub(in crate::http) is_head: bool,
}

/// The kind of a fault, which decides the status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Kind {
    Malformed,
    TargetTooLong,
    TooLarge,
    Version,
    TransferCoding,
    Expectation,
}

impl InvalidHead {
    fn new(kind: Kind, message: impl Into<String>) -> InvalidHead {
        InvalidHead { kind, message: message.into(), is_head: false }
    }

    fn malformed(message: impl Into<String>) -> InvalidHead {
        InvalidHead::new(Kind::Malformed, message)
    }
}

/// Judges the heads of one connection.
///
/// Most clients send the same header lines with every request, and comparing them costs a tenth of parsing them. So the
/// judge remembers the last accepted lines, and parses only heads that differ in more than their target.
pub(in crate::http) struct Judge {
    /// Header lines of an accepted request in HTTP/1.1, up to and with the blank line. Empty: none.
    accepted: Vec<u8>,
    /// The end of the body, as they declare it.
    framing: Framing,
}

impl Judge {
    pub(in crate::http) fn new() -> Judge {
        Judge { accepted: Vec::new(), framing: Framing::Length(0) }
    }

    /// The header lines of the last request in HTTP/1.1, with the blank one; empty if they were too long to remember.
    pub(in crate::http) fn into_lines(self) -> Vec<u8> {
        self.accepted
    }

    /// Judges the head at the beginning of `bytes`.
    pub(in crate::http) fn judge(&mut self, bytes: &[u8]) -> ParsedHead {
        if let Some(length) = self.recognize(bytes) {
            return ParsedHead::Whole(length, self.framing);
        }
        let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
        let mut request = Request::new(&mut []);
        let fault = match request.parse_with_uninit_headers(bytes, &mut headers) {
            Ok(Status::Complete(length)) if length > HEAD_BYTES_MAX => too_large(),
            Ok(Status::Complete(length)) => match check(bytes, length, &request) {
                Ok(framing) => {
                    self.remember(&bytes[..length], &request, framing);
                    return ParsedHead::Whole(length, framing);
                }
                Err(fault) => fault,
            },
            Ok(Status::Partial) => match too_long(bytes) {
                Some(fault) => fault,
                None => return ParsedHead::Partial,
            },
            Err(error) => unreadable(bytes, error),
        };
        ParsedHead::Refused(InvalidHead { is_head: bytes.trim_ascii_start().starts_with(b"HEAD "), ..fault })
    }

    /// Returns the length of a head whose header lines are the remembered ones, and whose first line needs no second look.
    fn recognize(&self, bytes: &[u8]) -> Option<usize> {
        let target = bytes.strip_prefix(b"GET ").or_else(|| bytes.strip_prefix(b"POST "))?;
        let length = target.iter().position(|byte| !PLAIN[usize::from(*byte)])?;
        let headers = target[length..].strip_prefix(b" HTTP/1.1\r\n")?;
        let is_known = !self.accepted.is_empty()
            && headers.starts_with(&self.accepted)
            && target.starts_with(b"/")
            && length <= TARGET_BYTES_MAX;
        is_known.then(|| bytes.len() - headers.len() + self.accepted.len())
    }

    fn remember(&mut self, head: &[u8], request: &Request<'_, '_>, framing: Framing) {
        // HTTP/1.0 has other rules for the same lines.
        let (Some(first), Some(1)) = (request.headers.first(), request.version) else { return };
        let lines = &head[first.name.as_ptr().addr() - head.as_ptr().addr()..];
        if lines.len() <= REMEMBERED_BYTES_MAX {
            self.accepted.clear();
            self.accepted.extend_from_slice(lines);
            self.framing = framing;
        }
    }
}

/// A head that broke off because the client closed its side.
pub(in crate::http) fn broken_off(bytes: &[u8]) -> InvalidHead {
    let message = "the connection was closed before the request's head was whole; nothing was done";
    InvalidHead { is_head: bytes.trim_ascii_start().starts_with(b"HEAD "), ..InvalidHead::malformed(message) }
}

fn too_large() -> InvalidHead {
    InvalidHead::new(
        Kind::TooLarge,
        format!(
            "the request's head has more than {HEAD_BYTES_MAX} bytes or {HEADERS_MAX} headers; send fewer"
        ),
    )
}

fn target_too_long() -> InvalidHead {
    let message = format!("the request's target is longer than {TARGET_BYTES_MAX} bytes; send a shorter one");
    InvalidHead::new(Kind::TargetTooLong, message)
}

/// The fault of an incomplete head that is too long already.
fn too_long(bytes: &[u8]) -> Option<InvalidHead> {
    if bytes.len() <= LINE_BYTES_MAX {
        return None;
    }
    match bytes.trim_ascii_start().contains(&b'\n') {
        false => Some(target_too_long()),
        true if bytes.len() > HEAD_BYTES_MAX => Some(too_large()),
        true => None,
    }
}

/// Checks what `httparse` has read: the rules that are about meaning.
fn check(bytes: &[u8], length: usize, request: &Request<'_, '_>) -> Result<Framing, InvalidHead> {
    let is_http_1_0 = request.version == Some(0);
    check_target(request.path.unwrap_or_default(), request.method == Some("CONNECT"))?;
    let (mut hosts, mut content_length, mut coding) = (0, None, None);
    for header in request.headers.iter() {
        if !follows_crlf(bytes, header.name) {
            return Err(bare_lf());
        }
        // The length distinguishes most names, and costs nothing to compare.
        match header.name.len() {
            4 if header.name.eq_ignore_ascii_case("host") => {
                hosts += 1;
                check_host(header.value)?;
            }
            6 if header.name.eq_ignore_ascii_case("expect") => check_expect(header.value)?,
            14 if header.name.eq_ignore_ascii_case("content-length") => {
                if content_length.is_some() {
                    return Err(InvalidHead::malformed(
                        "the request has two content-length headers; send one",
                    ));
                }
                content_length = Some(parse_length(header.value)?);
            }
            17 if header.name.eq_ignore_ascii_case("transfer-encoding") => {
                if coding.is_some() {
                    return Err(InvalidHead::malformed(
                        "the request has two transfer-encoding headers; send one",
                    ));
                }
                coding = Some(header.value);
            }
            // The type that a name becomes in `hyper` holds no longer ones.
            longer if longer > usize::from(u16::MAX) / 2 => return Err(too_large()),
            _ => {}
        }
    }
    if !bytes[..length].ends_with(b"\r\n\r\n") {
        return Err(bare_lf());
    }
    match hosts {
        1 => {}
        0 if is_http_1_0 => {}
        0 => return Err(InvalidHead::malformed("the request has no host header; HTTP/1.1 requires one")),
        _ => return Err(InvalidHead::malformed("the request has two host headers; send one")),
    }
    match (coding, content_length) {
        (None, length) => Ok(Framing::Length(length.unwrap_or(0))),
        (Some(_), _) if is_http_1_0 => {
            Err(InvalidHead::malformed("HTTP/1.0 has no transfer-encoding; send a content-length"))
        }
        (Some(_), Some(_)) => Err(InvalidHead::malformed(
            "the request has both content-length and transfer-encoding, so its end is ambiguous; send one of them",
        )),
        (Some(coding), None) => check_coding(coding).map(|()| Framing::Chunked),
    }
}

/// Returns true if the line that begins with `name`, a part of `bytes`, comes after CR and LF.
fn follows_crlf(bytes: &[u8], name: &str) -> bool {
    let at = name.as_ptr().addr() - bytes.as_ptr().addr();
    at >= 2 && bytes[at - 2] == b'\r'
}

fn bare_lf() -> InvalidHead {
    InvalidHead::malformed("a line of the request's head ends with LF alone; lines end with CR LF")
}

/// The bytes that are letters, digits or in `others`. A table, because every request's target and host are looked up in one.
const fn letters_digits_and(others: &[u8]) -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 128 {
        table[byte] = (byte as u8).is_ascii_alphanumeric();
        byte += 1;
    }
    let mut nth = 0;
    while nth < others.len() {
        table[others[nth] as usize] = true;
        nth += 1;
    }
    table
}

/// Bytes that [`Uri`] takes everywhere in a target that begins with a slash.
const PLAIN: [bool; 256] = letters_digits_and(b"-._~!$&'()*+,;=:@/%?");
/// Bytes that a host and a port are made of.
const HOST: [bool; 256] = letters_digits_and(b"-._~!$&'()*+;=:%[]");

fn check_target(target: &str, is_connect: bool) -> Result<(), InvalidHead> {
    if target.len() > TARGET_BYTES_MAX {
        return Err(target_too_long());
    }
    if target.starts_with('/') && target.bytes().all(|byte| PLAIN[usize::from(byte)]) {
        return Ok(());
    }
    // `Uri` would drop what follows, and another key would be read than the one that was asked for.
    if target.contains('#') {
        return Err(InvalidHead::malformed("the request's target has a raw #; percent-encode it as %23"));
    }
    match Uri::try_from(target) {
        Ok(uri) if uri.scheme().is_none() && uri.authority().is_some() && !is_connect => {
            Err(InvalidHead::malformed("the request's target is malformed; it begins with a slash"))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(InvalidHead::malformed(format!(
            "the request's target is malformed ({error}); percent-encode what is no letter, digit, -, ., _ or ~"
        ))),
    }
}

/// A host and a port, or nothing at all.
fn check_host(value: &[u8]) -> Result<(), InvalidHead> {
    match value.iter().all(|byte| HOST[usize::from(*byte)]) {
        true => Ok(()),
        false => Err(InvalidHead::malformed("the host header is malformed; send host or host:port")),
    }
}

fn check_expect(value: &[u8]) -> Result<(), InvalidHead> {
    match value.eq_ignore_ascii_case(b"100-continue") {
        true => Ok(()),
        false => Err(InvalidHead::new(
            Kind::Expectation,
            "the expectation in the expect header is unknown; this node knows 100-continue",
        )),
    }
}

fn parse_length(value: &[u8]) -> Result<u64, InvalidHead> {
    let is_digits = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    let length = std::str::from_utf8(value).ok().filter(|_| is_digits).and_then(|text| text.parse().ok());
    // The greatest numbers have a meaning of their own in `hyper`.
    length.filter(|length| *length <= u64::MAX / 2).ok_or_else(|| {
        InvalidHead::malformed("the content-length is malformed; send one number in decimal digits")
    })
}

/// `chunked` is the only coding there is; what else is known by a name is 501.
fn check_coding(value: &[u8]) -> Result<(), InvalidHead> {
    if value.eq_ignore_ascii_case(b"chunked") {
        return Ok(());
    }
    let text = String::from_utf8_lossy(value).to_ascii_lowercase();
    let mut codings: Vec<&str> = text.split(',').map(str::trim).collect();
    let is_chunked_last = codings.pop() == Some("chunked");
    let are_known = codings.iter().all(|coding| ["gzip", "x-gzip", "deflate", "compress"].contains(coding));
    Err(match is_chunked_last && are_known {
        true => InvalidHead::new(
            Kind::TransferCoding,
            format!("the transfer coding {text:?} is not supported; send the body as it is, or chunked"),
        ),
        false => InvalidHead::malformed(format!(
            "the transfer-encoding {text:?} does not say where the body ends; send chunked alone"
        )),
    })
}

/// Describes what is wrong with a head that `httparse` cannot read, and where. Only for heads that are refused: it reads
/// them once for each line.
fn unreadable(bytes: &[u8], error: Error) -> InvalidHead {
    if error == Error::TooManyHeaders {
        return too_large();
    }
    let (line, text) = first_bad_line(bytes);
    let first = text.first().copied().unwrap_or_default();
    let what = match error {
        Error::Version if is_request_line(text) => {
            let message = "the version of HTTP is not supported; send HTTP/1.1";
            return InvalidHead::new(Kind::Version, message);
        }
        Error::Token if line == 1 && !text.is_ascii() => {
            "percent-encode what is no ASCII character in the target"
        }
        Error::Version | Error::Token => "it must be: method, target, HTTP/1.1, with one space between them",
        Error::HeaderName if first == b' ' || first == b'\t' => {
            "a header that is folded over two lines is obsolete; write it in one"
        }
        Error::HeaderName
            if name_of(text).is_some_and(|name| name.ends_with(b" ") || name.ends_with(b"\t")) =>
        {
            "there is white space before the colon"
        }
        Error::HeaderName => "a header's name is empty or holds a character that it may not hold",
        Error::HeaderValue => "a header's value holds a control character",
        _ => "the line does not end with CR LF",
    };
    InvalidHead::malformed(format!(
        "the request's head is malformed in line {line}: {what}; nothing was done"
    ))
}

/// The number of the first line with which the head cannot be read any more, counted from 1, and its text.
fn first_bad_line(bytes: &[u8]) -> (usize, &[u8]) {
    let blank = bytes.len() - bytes.trim_ascii_start().len();
    let (mut end, mut last) = (blank, (1, &bytes[blank..]));
    for (line, text) in
        bytes[blank..].split_inclusive(|byte| *byte == b'\n').enumerate().take(HEADERS_MAX + 2)
    {
        end += text.len();
        last = (line + 1, text);
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        if Request::new(&mut headers).parse(&bytes[..end]).is_err() {
            break;
        }
    }
    last
}

fn name_of(line: &[u8]) -> Option<&[u8]> {
    line.iter().position(|byte| *byte == b':').map(|colon| &line[..colon])
}

/// Returns true if a line is a request line in all but its version.
fn is_request_line(line: &[u8]) -> bool {
    let mut parts = line.trim_ascii_end().split(|byte| *byte == b' ');
    let version = (parts.next(), parts.next(), parts.next(), parts.next());
    match version {
        (Some(_), Some(_), Some(version), None) => {
            matches!(version.strip_prefix(b"HTTP/"), Some([major, b'.', minor]) if major.is_ascii_digit() && minor.is_ascii_digit())
                || version == b"HTTP/2"
                || version == b"HTTP/3"
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Heads that differ in a byte, a line or a target from one another: what is remembered must not change a verdict.
    #[test]
    fn a_judge_that_remembers_agrees_with_one_that_does_not() {
        let lines = [
            "host: a\r\n",
            "host: a\r\ncontent-length: 12\r\n",
            "host: a\r\ncontent-length: 13\r\n",
            "host: a\r\ntransfer-encoding: chunked\r\n",
            "host: a\r\nHost: a\r\n",
            "accept: */*\r\n",
            "",
        ];
        let firsts = [
            "GET /read?key=a HTTP/1.1\r\n",
            "GET /read?key=b%20c HTTP/1.1\r\n",
            "GET /read?key=\"b\" HTTP/1.1\r\n",
            "GET /read?key=a#b HTTP/1.1\r\n",
            "GET a HTTP/1.1\r\n",
            "GET  / HTTP/1.1\r\n",
            "POST /write HTTP/1.1\r\n",
            "POST /write HTTP/1.0\r\n",
            "POST /write HTTP/1.2\r\n",
            "\r\nDELETE / HTTP/1.1\r\n",
            "CONNECT a:1 HTTP/1.1\r\n",
        ];
        let (mut recognized, mut refused) = (0, 0);
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut judge, mut sent) = (Judge::new(), lines[0]);
            for _ in 0..50 {
                // Most clients repeat themselves.
                if rng.u8(..4) == 0 {
                    sent = lines[rng.usize(..lines.len())];
                }
                let (first, lines) = (firsts[rng.usize(..firsts.len())], sent);
                let mut head = format!("{first}{lines}\r\nGET /behind").into_bytes();
                if rng.u8(..8) == 0 {
                    let at = rng.usize(..head.len());
                    head[at] = rng.u8(..);
                }
                if rng.u8(..8) == 0 {
                    head.truncate(rng.usize(..head.len()));
                }
                recognized += usize::from(judge.recognize(&head).is_some());
                let verdict = judge.judge(&head);
                refused += usize::from(matches!(verdict, ParsedHead::Refused(_)));
                assert_eq!(
                    verdict,
                    Judge::new().judge(&head),
                    "seed {seed}: {:?}",
                    head.escape_ascii().to_string()
                );
            }
        }
        assert!(recognized > 500 && refused > 500, "recognized {recognized}, refused {refused}");
    }
}
