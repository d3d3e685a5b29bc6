//! The appends to one member: one at a time if it is near, and overlapping if it is distant ([`Window`]).
//!
//! Each append in flight has a connection of its own, so one may overtake another. The member then reports a conflict that is none. That
//! ends the stream without a result, and openraft begins a new one behind the last acknowledged entry.
//!
//! While appends are in flight, the next one is taken only once the log has entries for it. They carry the commit
//! index too.

use std::collections::VecDeque;
use std::future::pending;
use std::mem::take;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered, FuturesUnordered, unfold};
use futures::{FutureExt, Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RPCError;
use openraft::raft::{self, AppendError};

use super::append::Exchange;
use super::piggyback::Piggyback;
use super::{MemberLink, MetricsSlot};
use crate::replication::flow::window::{Window, is_distant};
use crate::replication::raft::storage::log::size_of_entry;
use crate::replication::raft::types::{LogId, Types};

type Append = raft::AppendEntriesRequest<Types>;
type AppendResult = Result<raft::AppendResult<Types>, RPCError<Types>>;

/// The responses to a stream of appends, in its order.
pub(super) type AppendResults<'s> = BoxStream<'s, AppendResult>;

/// Exchanges whose results nobody needs. They are finished all the same, because one that is dropped takes its connection with it.
pub(super) type Abandoned = FuturesUnordered<BoxFuture<'static, ()>>;

/// Sends `appends` until one fails.
pub(super) fn pipeline(
    link: &mut MemberLink,
    appends: impl Stream<Item = Append> + Send + Unpin + 'static,
) -> AppendResults<'_> {
    let pipeline = Pipeline {
        link,
        appends: Piggyback::new(appends),
        exchanges: FuturesOrdered::new(),
        in_flight: VecDeque::new(),
        window: Window::default(),
        takes_more: true,
    };
    unfold(pipeline, |mut pipeline| async move { Some((pipeline.next().await?, pipeline)) }).boxed()
}

struct Pipeline<'a, S> {
    link: &'a mut MemberLink,
    appends: Piggyback<S>,
    exchanges: FuturesOrdered<BoxFuture<'static, Exchange>>,
    /// What each of the exchanges carries.
    in_flight: VecDeque<SentAppend>,
    /// Counts only appends with entries, which need not wait behind a commit index.
    window: Window,
    takes_more: bool,
}

struct SentAppend {
    /// The entry before it, if it has none.
    last: Option<LogId>,
    bytes: usize,
    /// The entry before it was still in flight when it left.
    may_overtake: bool,
}

impl<S: Stream<Item = Append> + Send + Unpin> Pipeline<'_, S> {
    async fn next(&mut self) -> Option<AppendResult> {
        let exchange = self.next_exchange().await?;
        let sent = self.in_flight.pop_front()?;
        if sent.bytes > 0 {
            self.window.close(sent.bytes);
        }
        let response = self.link.finish(exchange);
        match &response {
            Ok(Ok(through)) if *through == sent.last => {}
            Ok(Err(AppendError::Conflict { .. })) if sent.may_overtake => {
                self.abandon();
                return None;
            }
            _ => self.abandon(),
        }
        Some(response)
    }

    /// Sends what may leave until the oldest exchange has ended.
    async fn next_exchange(&mut self) -> Option<Exchange> {
        loop {
            let Pipeline { link, appends, exchanges, in_flight, window, takes_more } = self;
            let behind = in_flight.back().map(|sent| sent.last);
            if behind.is_none() && !*takes_more {
                return None;
            }
            let round_trip = behind.and_then(|_| link.peers.round_trip(link.to));
            let may_take = *takes_more && (behind.is_none() || (is_distant(round_trip) && !link.is_refused));
            let metrics = &link.metrics;
            let taken = async {
                // Nothing is in flight, so no other branch can interrupt this one while it holds an append back.
                let Some(last) = behind else { return appends.next().await };
                window.slot(1, || round_trip).await;
                log_has_grown(metrics, last).await;
                appends.next_at_once().await
            };
            let abandoned = link.abandoned.get_mut();
            let append = tokio::select! {
                biased;
                Some(exchange) = exchanges.next() => return Some(exchange),
                append = taken, if may_take => append,
                append = async { abandoned.collect::<()>().await; pending().await } => append,
            };
            match append {
                Some(append) => self.send(append),
                None => self.takes_more = false,
            }
        }
    }

    fn send(&mut self, append: Append) {
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        let (bytes, ahead) = (append.entries.iter().map(size_of_entry).sum(), self.window.bytes());
        let overlaps = !self.in_flight.is_empty() || !self.link.abandoned.get_mut().is_empty();
        let (exchange, is_whole) = self.link.begin(append.into(), overlaps.then_some(ahead));
        self.exchanges.push_back(exchange);
        self.in_flight.push_back(SentAppend { last, bytes, may_overtake: ahead > 0 });
        if bytes > 0 {
            self.window.open(bytes);
        }
        // The next append would follow entries that were left out.
        self.takes_more = is_whole;
    }

    /// Ends the stream.
    fn abandon(&mut self) {
        if !self.exchanges.is_empty() {
            self.link.abandoned.get_mut().push(take(&mut self.exchanges).for_each(|_| async {}).boxed());
        }
        self.in_flight.clear();
        self.takes_more = false;
    }
}

/// Completes once the leader's log has entries behind `last`. openraft publishes its metrics after it has offered them for replication.
async fn log_has_grown(metrics: &MetricsSlot, last: Option<LogId>) {
    let Some(mut metrics) = metrics.get().cloned() else { return pending().await };
    while metrics.borrow_and_update().last_log_index <= last.map(|last| last.index) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
