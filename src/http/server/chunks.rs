//! Finds the end of a chunked body. Pure: it only counts bytes, and `hyper` decodes them.

/// Hexadecimal digits in the size of a chunk.
const SIZE_DIGITS_MAX: u32 = 15;

/// A chunked body that passes by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chunks {
    at: ChunkState,
    /// The size of the chunk, and then what is left of it.
    left: u64,
    digits: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    Size,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    /// A line behind the last chunk begins, or the end of the body.
    Line,
    Trailer,
    TrailerLf,
    EndLf,
}

/// The result of passing some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passed {
    /// All of them belong to the body, which goes on.
    All,
    /// The body ended after that many of them.
    End(usize),
    /// The body is invalid: the last of this many bytes is not allowed there.
    Broken(usize),
}

impl Chunks {
    /// A body that begins.
    pub(crate) fn new() -> Chunks {
        Chunks { at: ChunkState::Size, left: 0, digits: 0 }
    }

    /// Follows the body through `bytes`.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> Passed {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            if self.at == ChunkState::Data {
                let there = bytes.len() - at;
                let taken = usize::try_from(self.left).map_or(there, |left| left.min(there));
                self.left -= taken as u64;
                at += taken;
                if self.left == 0 {
                    self.at = ChunkState::DataCr;
                }
                continue;
            }
            at += 1;
            self.at = match (self.at, byte) {
                (ChunkState::Size, byte) if byte.is_ascii_hexdigit() && self.digits < SIZE_DIGITS_MAX => {
                    let digit = char::from(byte).to_digit(16).unwrap_or_default();
                    self.left = self.left * 16 + u64::from(digit);
                    self.digits += 1;
                    ChunkState::Size
                }
                (ChunkState::Size, b';' | b' ' | b'\t') if self.digits > 0 => ChunkState::Extension,
                (ChunkState::Size, b'\r') if self.digits > 0 => ChunkState::SizeLf,
                (ChunkState::Extension, b'\r') => ChunkState::SizeLf,
                (ChunkState::Extension, byte) if byte != b'\n' => ChunkState::Extension,
                (ChunkState::SizeLf, b'\n') if self.left == 0 => ChunkState::Line,
                (ChunkState::SizeLf, b'\n') => ChunkState::Data,
                (ChunkState::DataCr, b'\r') => ChunkState::DataLf,
                (ChunkState::DataLf, b'\n') => {
                    self.digits = 0;
                    ChunkState::Size
                }
                (ChunkState::Line, b'\r') => ChunkState::EndLf,
                (ChunkState::Trailer, b'\r') => ChunkState::TrailerLf,
                (ChunkState::Line | ChunkState::Trailer, byte) if byte != b'\n' => ChunkState::Trailer,
                (ChunkState::TrailerLf, b'\n') => ChunkState::Line,
                (ChunkState::EndLf, b'\n') => return Passed::End(at),
                _ => return Passed::Broken(at),
            };
        }
        Passed::All
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_ends_after_its_last_chunk_however_it_is_cut() {
        for body in [
            "0\r\n\r\n",
            "5\r\nhello\r\n0\r\n\r\n",
            "5;a=b\r\nhello\r\n00a \r\n0123456789\r\n0;x\r\n\r\n",
            "1\r\n\r\r\n0\r\nx: y\r\nz: \r\n\r\n",
        ] {
            let stream = format!("{body}GET / HTTP/1.1");
            for cut in 0..body.len() {
                let mut chunks = Chunks::new();
                assert_eq!(chunks.pass(&stream.as_bytes()[..cut]), Passed::All, "{body:?} {cut}");
                let rest = &stream.as_bytes()[cut..];
                assert_eq!(chunks.pass(rest), Passed::End(body.len() - cut), "{body:?} {cut}");
            }
        }
    }

    #[test]
    fn what_two_readers_may_read_differently_is_broken() {
        for (body, at) in [
            ("\r\n", 1),
            ("x\r\n", 1),
            ("-1\r\n", 1),
            (" 5\r\n", 1),
            ("0x5\r\n", 2),
            ("5\nhello", 2),
            ("5;a\nhello", 4),
            ("5\rhello", 3),
            ("5\r\nhello0\r\n\r\n", 9),
            ("5\r\nhello\n0\r\n\r\n", 9),
            ("0\r\n\n", 4),
            ("0\r\nx: y\n\r\n", 8),
            ("0000000000000000\r\n", 16),
            ("ffffffffffffffff\r\n", 16),
        ] {
            assert_eq!(Chunks::new().pass(body.as_bytes()), Passed::Broken(at), "{body:?}");
        }
    }
}
