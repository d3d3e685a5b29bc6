//! Answers that are written to a socket by hand, because their connection was taken from `hyper`.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use axum::http::header::DATE;
use axum::http::response::Parts;
use axum::http::{HeaderName, HeaderValue};
use bytes::Buf;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The text of an answer's head. `framing` are headers about its body and its connection.
pub(crate) fn head_text(head: &Parts, framing: impl Iterator<Item = (HeaderName, HeaderValue)>) -> Vec<u8> {
    let mut text = Vec::with_capacity(256);
    // Writing into a Vec does not fail.
    let _ = write!(text, "HTTP/1.1 {}\r\n", head.status);
    let mut add = |name: &HeaderName, value: &HeaderValue| {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            text.extend_from_slice(part);
        }
    };
    head.headers.iter().for_each(|(name, value)| add(name, value));
    date().iter().for_each(|date| add(&DATE, date));
    framing.for_each(|(name, value)| add(&name, &value));
    text.extend_from_slice(b"\r\n");
    text
}

fn date() -> Option<HeaderValue> {
    HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).ok()
}

/// Writes all of it, as long as some of it leaves within `write_timeout` each time.
pub(crate) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    mut bytes: impl Buf,
    write_timeout: Duration,
) -> io::Result<()> {
    while bytes.has_remaining() {
        if timeout(write_timeout, stream.write_buf(&mut bytes)).await?? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}
