//! Checks the request line and the headers before `hyper` sees them, for what cannot be done after it. Pure.
//!
//! `hyper` responds to a head that it cannot parse with a bare status, and has no hook for another response. It also accepts some that
//! two recipients may read differently, and leaves no trace of that: `Content-Length` with `Transfer-Encoding`, a bare LF, a `#` in the
//! target. Here each of these is rejected with a sentence that names the cause. The parser is `httparse`, which `hyper` uses too, and
//! the fuzz target `requests` holds the two together. What `hyper` passes on is checked in the middleware.

use std::mem::MaybeUninit;

use axum::http::Uri;
use httparse::{EMPTY_HEADER, Error, Request, Status};

/// Bytes of a request's head: its first line and its headers.
pub(in crate::http) const HEAD_BYTES_MAX: usize = 128 << 10;
/// Bytes of a request's target. This is what [`Uri`] takes at most.
const TARGET_BYTES_MAX: usize = (u16::MAX - 1) as usize;
/// Headers of a request.
const HEADERS_MAX: usize = 100;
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
}

impl InvalidHead {
    fn new(kind: Kind, message: impl Into<String>) -> InvalidHead {
        InvalidHead { kind, message: message.into(), is_head: false }
    }

    fn malformed(message: impl Into<String>) -> InvalidHead {
        InvalidHead::new(Kind::Malformed, message)
    }
}

/// Checks the head at the beginning of `bytes`.
pub(super) fn parse(bytes: &[u8]) -> ParsedHead {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut request = Request::new(&mut []);
    let fault = match request.parse_with_uninit_headers(bytes, &mut headers) {
        Ok(Status::Complete(length)) if length > HEAD_BYTES_MAX => too_large(),
        Ok(Status::Complete(length)) => match check(&bytes[..length], &request) {
            Ok(framing) => return ParsedHead::Whole(length, framing),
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

/// A head that broke off because the client closed its side.
pub(in crate::http) fn broken_off(bytes: &[u8]) -> InvalidHead {
    let message = "the connection was closed before the request's headers were complete; nothing was done";
    InvalidHead { is_head: bytes.trim_ascii_start().starts_with(b"HEAD "), ..InvalidHead::malformed(message) }
}

/// A head that did not pass this module.
pub(super) fn unchecked() -> InvalidHead {
    InvalidHead::malformed("the end of the request before this one is ambiguous; nothing was done")
}

fn too_large() -> InvalidHead {
    InvalidHead::new(
        Kind::TooLarge,
        format!(
            "the request's headers have more than {HEAD_BYTES_MAX} bytes or {HEADERS_MAX} headers; send fewer"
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

/// Checks what `httparse` has read, and finds the end of the body.
fn check(head: &[u8], request: &Request<'_, '_>) -> Result<Framing, InvalidHead> {
    let is_http_1_0 = request.version == Some(0);
    check_target(request.path.unwrap_or_default(), request.method == Some("CONNECT"))?;
    let head = head.trim_ascii_start();
    if memchr::memchr_iter(b'\n', head).any(|at| !head[..at].ends_with(b"\r")) {
        return Err(InvalidHead::malformed(
            "a line of the request's headers ends with LF alone; lines end with CR LF",
        ));
    }
    // The type that a name becomes in `hyper` holds no longer ones.
    if request.headers.iter().any(|header| header.name.len() > usize::from(u16::MAX) / 2) {
        return Err(too_large());
    }
    let single = |name: &str| {
        let mut named = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        match (named.next(), named.next()) {
            (_, Some(_)) => {
                Err(InvalidHead::malformed(format!("the request has two {name} headers; send one")))
            }
            (header, None) => Ok(header.map(|header| header.value)),
        }
    };
    let content_length = single("content-length")?.map(parse_length).transpose()?;
    let coding = single("transfer-encoding")?;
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

fn check_target(target: &str, is_connect: bool) -> Result<(), InvalidHead> {
    if target.len() > TARGET_BYTES_MAX {
        return Err(target_too_long());
    }
    // Nearly all are of this kind, which `Uri` would copy to find nothing.
    let is_plain = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'?' | b'=' | b'&' | b'%' | b'-' | b'.' | b'_')
    };
    if target.starts_with('/') && target.bytes().all(is_plain) {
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
        "the request's headers are malformed in line {line}: {what}; nothing was done"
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
