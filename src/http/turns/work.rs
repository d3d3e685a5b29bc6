//! The kind of work of the connection that is being polled. Its handler, body and socket all run within that poll, so they find it in
//! their thread.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{self, Bytes};
use axum::response::Response;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::Instant;

/// A body, a value or a response of more bytes is bulk work.
pub(crate) const SMALL_BYTES_MAX: usize = 8 << 10;
/// Bulk work begins no further piece after this time in one turn.
const TURN: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Messages of another node.
    OfNode,
    Handshake,
    Small,
    Bulk,
    /// Bulk work that holds one of a few slots. Those bound it already, so it only yields between its turns.
    Slotted,
    /// Bulk work whose steps may take far longer than a turn. It takes the whole lane, so they never add up.
    Whole,
    /// The end of a bulk response, until the socket has taken it. The next request may be small.
    Flush,
}

thread_local! {
    static WORK: Cell<Option<Work>> = const { Cell::new(None) };
    /// The start of the poll, if it is a turn of bulk work.
    static TURN_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

impl Work {
    pub(super) fn is_bulk(self) -> bool {
        matches!(self, Work::Bulk | Work::Slotted | Work::Whole | Work::Flush)
    }

    pub(super) fn enter(self, turn_since: Option<Instant>) {
        WORK.set(Some(self));
        TURN_SINCE.set(turn_since);
    }

    pub(super) fn leave() -> Work {
        WORK.take().unwrap_or(Work::Small)
    }

    /// The connection does this from now on.
    pub(crate) fn begin(self) {
        WORK.set(WORK.get().and(Some(self)));
    }

    /// The same if it has done `before` so far.
    pub(crate) fn follow(self, before: Work) {
        if WORK.get() == Some(before) {
            self.begin();
        }
    }
}

/// Precedes a piece of work on that many bytes. Unless they are few, it waits for a turn that has time left, and the rest of the request is
/// bulk work.
pub(crate) fn bulk_turn(bytes: usize) -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(move |context| poll_turn(bytes, &mut has_waited, context))
}

/// Precedes work that grows with the store, and cannot be divided. The rest of the handler is [`Work::Whole`].
pub(crate) async fn whole_turn() {
    Work::Whole.begin();
    TURN_SINCE.set(None);
    bulk_turn(usize::MAX).await;
}

/// All of the response is there.
fn end_bulk_work() {
    if WORK.get().is_some_and(Work::is_bulk) {
        Work::Flush.begin();
    }
}

fn poll_turn(bytes: usize, has_waited: &mut bool, context: &Context<'_>) -> Poll<()> {
    if bytes <= SMALL_BYTES_MAX || matches!(WORK.get(), None | Some(Work::OfNode)) {
        return Poll::Ready(());
    }
    if !matches!(WORK.get(), Some(Work::Slotted | Work::Whole)) {
        Work::Bulk.begin();
    }
    // However slow the machine, each turn does a piece.
    if TURN_SINCE.get().is_some_and(|since| *has_waited || since.elapsed() < TURN) {
        *has_waited = false;
        return Poll::Ready(());
    }
    // `hyper` may poll again before it returns.
    TURN_SINCE.set(None);
    *has_waited = true;
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Has a response sent in turns, unless it is small.
pub(crate) fn paced_response(response: Response, is_endless: bool) -> Response {
    let Some(bytes) = response.body().size_hint().exact() else {
        Work::Bulk.follow(Work::Whole);
        let sent = if is_endless { usize::MAX } else { 0 };
        return response.map(|body| body::Body::new(PacedBody { body, sent, has_waited: false }));
    };
    end_bulk_work();
    if bytes > SMALL_BYTES_MAX as u64 {
        Work::Flush.follow(Work::Small);
    }
    response
}

struct PacedBody {
    body: body::Body,
    sent: usize,
    has_waited: bool,
}

impl Body for PacedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        ready!(poll_turn(self.sent, &mut self.has_waited, context));
        // A body that has nothing to send takes no further turn until it is woken.
        self.has_waited = true;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let data = frame.iter().flatten().find_map(Frame::data_ref);
        (self.sent, self.has_waited) = (self.sent.saturating_add(data.map_or(0, Bytes::len)), false);
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for PacedBody {
    fn drop(&mut self) {
        end_bulk_work();
    }
}
