//! A connection that was upgraded from HTTP to carry the messages of one route, one exchange at a time.
//!
//! ```text
//!   POST /replicate, upgrade: quorate-stream/1, the first message ──▶
//!   ◀── 101, with the receiver's build
//!   ◀── reply     length (4 bytes) · status (2) · length of the mark (2) · mark · JSON
//!   message ──▶   length (4 bytes) · JSON
//!   ◀── reply …
//! ```
//!
//! The offer travels with a message, so it costs no round trip: if the receiver declines, or a proxy drops the header,
//! the response is that of any POST. The token and the builds are checked once, for that request. Numbers are big-endian.

use std::io::{self, ErrorKind};

use bytes::{Buf, Bytes};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::wire::{Payload, PeerMark};

/// The value of the `upgrade` header.
pub(crate) const STREAM_PROTOCOL: &str = "quorate-stream/1";

/// A larger message goes by POST, whose overhead it does not notice. The receiver keeps a buffer of up to this size.
pub(in crate::wire) const FRAME_BYTES_MAX: usize = 2 << 20;

/// Either end of a stream.
pub(crate) struct PeerStream<Io>(FramedRead<Io, LengthDelimitedCodec>);

impl<Io: AsyncRead + AsyncWrite + Unpin> PeerStream<Io> {
    /// A frame of more than `frame_bytes_max` ends the stream. Its sender then posts the message, and learns the limit from the 413.
    pub(crate) fn new(io: Io, frame_bytes_max: usize) -> PeerStream<Io> {
        let mut codec = LengthDelimitedCodec::new();
        codec.set_max_frame_length(frame_bytes_max.min(FRAME_BYTES_MAX));
        PeerStream(FramedRead::new(io, codec))
    }

    /// Sends a message.
    pub(in crate::wire) async fn send(&mut self, message: &Payload) -> io::Result<()> {
        self.send_frame(message.parts()).await
    }

    /// The codec's encoder would copy the pieces a second time, and keep a buffer as large as the largest frame.
    async fn send_frame(&mut self, pieces: impl Iterator<Item = &[u8]> + Clone) -> io::Result<()> {
        let length: usize = pieces.clone().map(|piece| piece.len()).sum();
        let mut frame = Vec::with_capacity(size_of::<u32>() + length);
        frame.extend(u32::try_from(length).map_err(io::Error::other)?.to_be_bytes());
        pieces.for_each(|piece| frame.extend_from_slice(piece));
        self.0.get_mut().write_all(&frame).await?;
        self.0.get_mut().flush().await
    }

    /// The next message. Cancel safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Bytes> {
        let closed = || io::Error::new(ErrorKind::UnexpectedEof, "the peer closed the connection");
        Ok(self.0.next().await.ok_or_else(closed)??.freeze())
    }

    /// Bytes of the next message that have arrived.
    pub(crate) fn received_bytes(&self) -> usize {
        self.0.read_buffer().len()
    }

    /// Sends what a response to a POST would hold.
    pub(crate) async fn send_reply(&mut self, status: u16, mark: &PeerMark, body: &[u8]) -> io::Result<()> {
        let mark = mark.to_string();
        let length = u16::try_from(mark.len()).map_err(io::Error::other)?;
        self.send_frame([&status.to_be_bytes(), &length.to_be_bytes(), mark.as_bytes(), body].into_iter())
            .await
    }

    /// The status, the mark and the body of the next reply.
    pub(in crate::wire) async fn receive_reply(&mut self) -> io::Result<(u16, String, Bytes)> {
        let mut frame = self.receive().await?;
        let (status, length) = (frame.try_get_u16()?, usize::from(frame.try_get_u16()?));
        let mark = frame.get(..length).and_then(|mark| str::from_utf8(mark).ok());
        let mark = mark.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "a reply has no mark"))?;
        Ok((status, mark.to_owned(), frame.slice(length..)))
    }

    /// Returns true if the peer has closed an idle stream, or has sent something unasked.
    pub(in crate::wire) fn is_over(&mut self) -> bool {
        self.0.next().now_or_never().is_some()
    }
}
