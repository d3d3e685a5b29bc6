//! Bytes to UTF-8, as their byte order mark says: Notepad and PowerShell write UTF-8 with a mark, and UTF-16. Pure.
//!
//! Nothing is guessed or replaced. That rules out `encoding_rs_io`, which turns damaged input into U+FFFD.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Chain, Cursor, ErrorKind, Read};

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// Bytes of the longest mark, and of the longest character in UTF-8.
const CHAR_BYTES_MAX: usize = 4;

/// Makes a UTF-16 code unit of two bytes.
type ByteOrder = fn([u8; 2]) -> u16;

/// What some bytes are meant to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// JSON or JSON Lines, in which a mark has no meaning.
    Json,
    /// A value that is stored verbatim. Valid UTF-8 is never changed, so it keeps a leading U+FEFF.
    Text,
}

/// Returns true if the bytes begin with a mark of UTF-16.
pub(crate) fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// The length of the mark of a JSON text, and its byte order if it is UTF-16.
fn detect(start: &[u8]) -> Result<(usize, Option<ByteOrder>), &'static str> {
    match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("it is UTF-32: save it as UTF-8"),
        [0xff, 0xfe, ..] => Ok((2, Some(u16::from_le_bytes))),
        [0xfe, 0xff, ..] => Ok((2, Some(u16::from_be_bytes))),
        [1..0x80, 0, _, 0, ..] | [0, 1..0x80, 0, ..] => {
            Err("it looks like UTF-16 without a byte order mark: save it as UTF-8")
        }
        _ if start.starts_with(UTF8_MARK) => Ok((UTF8_MARK.len(), None)),
        _ => Ok((0, None)),
    }
}

/// Converts UTF-16 and removes a mark. Other bytes are returned unchecked: they may still not be UTF-8.
pub(crate) fn to_utf8(bytes: &[u8], content: Content) -> Result<Cow<'_, [u8]>, String> {
    if content == Content::Text && !is_utf16(bytes) {
        return Ok(Cow::Borrowed(bytes));
    }
    if let (mark_bytes, None) = detect(bytes)? {
        return Ok(Cow::Borrowed(&bytes[mark_bytes..]));
    }
    let mut converted = Vec::new();
    let read = reader(bytes).and_then(|mut reader| reader.read_to_end(&mut converted));
    read.map(|_| Cow::Owned(converted)).map_err(|error| error.to_string())
}

/// The same for a stream of JSON Lines.
pub(crate) fn reader<R: BufRead>(mut input: R) -> io::Result<BufReader<Decoder<R>>> {
    // Not `fill_buf`: a pipe may deliver a mark in parts.
    let mut start = Vec::new();
    input.by_ref().take(CHAR_BYTES_MAX as u64).read_to_end(&mut start)?;
    let (mark_bytes, order) = detect(&start).map_err(invalid)?;
    let input = Cursor::new(start.split_off(mark_bytes)).chain(input);
    Ok(BufReader::new(Decoder { input, order, converted: VecDeque::new() }))
}

/// Passes UTF-8 through, and converts UTF-16.
pub(crate) struct Decoder<R> {
    input: Chain<Cursor<Vec<u8>>, R>,
    order: Option<ByteOrder>,
    /// UTF-8 that was not read yet: a buffer may end within a character.
    converted: VecDeque<u8>,
}

impl<R: BufRead> Decoder<R> {
    fn unit(&mut self, order: ByteOrder) -> io::Result<Option<u16>> {
        let mut bytes = self.input.by_ref().bytes();
        match (bytes.next().transpose()?, bytes.next().transpose()?) {
            (Some(first), Some(second)) => Ok(Some(order([first, second]))),
            (Some(_), None) => Err(invalid("it begins as UTF-16, but has an odd number of bytes")),
            (None, _) => Ok(None),
        }
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(order) = self.order else { return self.input.read(buffer) };
        while self.converted.len() < buffer.len()
            && let Some(first) = self.unit(order)?
        {
            let second = if (0xD800..0xDC00).contains(&first) { self.unit(order)? } else { None };
            let Some(Ok(character)) = char::decode_utf16([first].into_iter().chain(second)).next() else {
                return Err(invalid("it begins as UTF-16, but has half of a surrogate pair"));
            };
            self.converted.extend(character.encode_utf8(&mut [0; CHAR_BYTES_MAX]).bytes());
        }
        self.converted.read(buffer)
    }
}

fn invalid(problem: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::size::size;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(size(64, 256)))]

        #[test]
        fn every_marked_encoding_gives_the_same_text(part in "[a-z]\\PC{0,20}", count in 1..600_usize) {
            let text = part.repeat(count);
            let marked = format!("\u{feff}{text}");
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for bytes in [text.clone().into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                prop_assert_eq!(&*to_utf8(&bytes, Content::Json).unwrap(), text.as_bytes());
                let mut streamed = String::new();
                reader(BufReader::with_capacity(1, &*bytes)).unwrap().read_to_string(&mut streamed).unwrap();
                prop_assert_eq!(&streamed, &text);
            }
        }
    }

    #[test]
    fn text_in_utf8_stays_verbatim() {
        for text in ["\u{feff}a", "a\0b\0", "", "a\r\n"] {
            assert_eq!(to_utf8(text.as_bytes(), Content::Text).unwrap(), text.as_bytes());
        }
        assert_eq!(*to_utf8(b"\xff\xfea\0", Content::Text).unwrap(), *b"a");
    }

    #[test]
    fn what_cannot_be_converted_is_named() {
        for (bytes, cause) in [
            (&b"\xff\xfe\0\0{\0\0\0"[..], "UTF-32"),
            (b"\0\0\xfe\xff\0\0\0{", "UTF-32"),
            (b"{\0}\0", "without a byte order mark"),
            (b"\0{\0}", "without a byte order mark"),
            (b"\xff\xfe{\0}", "odd number"),
            (b"\xfe\xff\xd8\0\0a", "surrogate"),
            (b"\xfe\xff\xd8\0", "surrogate"),
            (b"\xfe\xff\xdc\0", "surrogate"),
        ] {
            assert!(to_utf8(bytes, Content::Json).unwrap_err().contains(cause), "{bytes:?}");
        }
    }
}
