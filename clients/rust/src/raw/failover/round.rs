//! One round of a request through the nodes.
//!
//! The next node is asked after one that has certainly stored nothing: no connection, another leader, or `unavailable`. A request that is
//! safe to repeat also moves on after an unknown outcome, and from a silent node.

use std::time::Duration;

use tokio::time::Instant;

use super::retry_age::OpenAttempts;
use super::{Freshness, Node, Nodes, Race};
use crate::error::{Cause, Error, Result};
use crate::raw::{BaseUrl, Effect, Failure, NodeRequest, Response, Transport};

/// Times that a request follows the word of a node that another one leads: the leadership may move meanwhile.
const LEADER_HOPS_MAX: usize = 3;

/// What the rounds of one request have in common.
#[derive(Default)]
pub struct Attempts {
    /// The last attempt that may have been applied without a response.
    pub(crate) unknown: Option<Error>,
    pub(crate) deadline: Option<Instant>,
    open: OpenAttempts,
}

impl Attempts {
    pub(crate) fn until(deadline: Instant) -> Attempts {
        Attempts { deadline: Some(deadline), ..Attempts::default() }
    }

    pub fn note(&mut self, failure: &Error) {
        if failure.cause().is_none() {
            self.unknown = Some(failure.clone());
        }
    }
}

impl Nodes {
    /// Sends a request to the first node that can do it, and returns that node with its response, whatever that says.
    pub async fn send(
        &self,
        request: &NodeRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<(BaseUrl, Response)> {
        let open = &attempts.open.clone();
        let freshness = &Freshness::new(self, request.local_read());
        let race = Race::new(self, self.in_order(), move |transport: Transport, url: BaseUrl| async move {
            let admission = freshness.admit(&transport, &url).await?;
            open.send(&request.clone().at_least(admission.min_version), transport, &url).await
        });
        self.round(race, request, attempts, false).await
    }

    /// The same, and goes on to the leader that another node names.
    pub async fn send_to_leader(
        &self,
        request: &NodeRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<(BaseUrl, Response)> {
        let open = &attempts.open.clone();
        let race = Race::new(self, self.in_order(), move |transport, url| async move {
            open.send(request, transport, &url).await
        });
        self.round(race, request, attempts, true).await
    }

    async fn round<'a>(
        &'a self,
        race: Race<'a>,
        request: &'a NodeRequest<'a>,
        attempts: &'a mut Attempts,
        seeks_leader: bool,
    ) -> Result<(BaseUrl, Response)> {
        // At 1 MB/s, so that copies of a large body do not compete for a slow link.
        let upload = Duration::from_micros(request.body_len() as u64);
        let first = race.successor().cloned();
        let race =
            race.until(attempts.deadline).hedging_later(upload).one_at_a_time(!request.may_be_repeated());
        let (named, missed) = (Vec::new(), Vec::new());
        Round { nodes: self, request, attempts, seeks_leader, race, first, named, missed }.run().await
    }
}

struct Round<'a> {
    nodes: &'a Nodes,
    request: &'a NodeRequest<'a>,
    attempts: &'a mut Attempts,
    seeks_leader: bool,
    race: Race<'a>,
    first: Option<BaseUrl>,
    /// The leaders that were named, each with its address among the nodes until that is tried.
    named: Vec<(BaseUrl, Option<Node>)>,
    /// The outcomes that have not ended the round.
    missed: Vec<(BaseUrl, Result<Response>)>,
}

impl Round<'_> {
    async fn run(mut self) -> Result<(BaseUrl, Response)> {
        while let Some((node, sent)) = self.race.next().await {
            if sent.is_ok() {
                self.nodes.note_reached();
            }
            let failure = match &sent {
                Ok(response) if self.is_final(response) => return Ok(self.finish(node, sent?)),
                Ok(response) => response.error(self.request.effect()),
                Err(failure) => failure.clone(),
            };
            self.attempts.note(&failure);
            if failure.cause().is_none() && !self.request.may_be_repeated() {
                return Err(failure);
            }
            if self.seeks_leader && failure.is_transient() {
                self.race.ask_again(node.clone());
            }
            let is_lead = sent.as_ref().is_ok_and(|response| response.status == 421);
            match &sent {
                Ok(response) if is_lead && self.seeks_leader => self.follow(&node.url, response),
                // Another node would say the same.
                Ok(_) if !failure.is_transient() && !self.is_open() => self.race.stop_asking(),
                Err(_) if failure.cause().is_some() => self.try_peer_address(&node.url),
                _ => {}
            }
            match self.race.successor() {
                // A follower that names its leader is no failure, and cron would mail a notice.
                Some(_) if is_lead => {}
                // Its own words, that nothing was stored, would mislead.
                Some(next) if sent.is_ok() && self.is_open() => {
                    let code = failure.code().unwrap_or("an error");
                    self.nodes.notify(&format!("{} has responded with {code}; trying {next}", node.url));
                }
                Some(next) => self.nodes.notify(&format!("{}; trying {next}", failure.first_line())),
                // The next node has waited for this, and may have older data.
                None if !self.seeks_leader
                    && self.request.local_read().is_some()
                    && self.race.silent().is_some() =>
                {
                    self.nodes.notify(failure.first_line());
                }
                None => {}
            }
            self.missed.push((node.url, sent));
        }
        self.most_telling()
    }

    /// An attempt may have done it, so the rejection of another says only that it was not done there.
    fn is_open(&self) -> bool {
        self.attempts.unknown.is_some() && self.request.retry_key().is_some()
    }

    fn is_final(&self, response: &Response) -> bool {
        let is_read = self.request.effect() == Effect::Read;
        match self.race.silent() {
            _ if response.is_conclusive() => true,
            _ if response.has_stored_nothing() => false,
            // It may be the only node that lags.
            _ if is_read && self.seeks_leader && response.is_node_failure() => false,
            Some(_) => is_read && !response.is_node_failure(),
            None => response.covers_earlier_attempts() || !self.is_open(),
        }
    }

    fn finish(self, node: Node, response: Response) -> (BaseUrl, Response) {
        if let Some(silent) = self.race.silent() {
            self.attempts
                .note(&Failure::NoResponse("no response".into()).error(silent, self.request.effect()));
            if self.first.as_ref() == Some(silent) {
                self.nodes.notify(&format!("{silent} is silent; {} has responded instead", node.url));
            }
        }
        if response.is_conclusive() {
            self.nodes.prefer(&node);
        }
        (node.url, response)
    }

    fn follow(&mut self, follower: &BaseUrl, response: &Response) {
        let given = self.nodes.given();
        let mut leaders =
            response.leaders(&self.nodes.transport).into_iter().filter(|url| url != follower).map(|url| {
                // What the user has listed is trusted, so that a client outlasts an empty start.
                Node { cluster_id: response.cluster_id().filter(|_| !given.contains(&url)), url }
            });
        let Some(leader) = leaders.next() else { return };
        if self.named.len() < LEADER_HOPS_MAX && self.named.iter().all(|(url, _)| *url != leader.url) {
            self.named.push((leader.url.clone(), leaders.next()));
            // The user may have listed the leader by another name, because this one does not work from here.
            let is_next =
                given.contains(&leader.url) && self.missed.iter().all(|(url, _)| *url != leader.url);
            self.race.add(leader, is_next);
        }
    }

    /// Among the nodes, as in a container, the leader's address for clients may lead nowhere.
    fn try_peer_address(&mut self, failed: &BaseUrl) {
        if let Some(peer) =
            self.named.iter_mut().find(|(url, _)| url == failed).and_then(|(_, peer)| peer.take())
        {
            self.race.add(peer, true);
        }
    }

    fn most_telling(self) -> Result<(BaseUrl, Response)> {
        let unknown = self.attempts.unknown.clone().filter(|_| self.is_open());
        let rejection = self.missed.iter().rev().find_map(|(url, sent)| {
            Some(sent.as_ref().ok()?.error(Effect::Read).map(|message| format!("{url}: {message}")))
        });
        let best = self.missed.into_iter().max_by_key(|(url, sent)| {
            let is_leader = self.named.iter().any(|(leader, _)| leader == url);
            // A node that has responded says more than one that was not there, unless that is the leader.
            let rank = match sent.as_ref().map_err(Error::cause) {
                Ok(_) => 4,
                Err(None) => 3,
                Err(Some(Cause::Unavailable)) => 2,
                Err(Some(Cause::NoConnection)) => 0,
                Err(Some(_)) => 1,
            };
            (sent.as_ref().is_ok_and(|response| !response.has_stored_nothing()), is_leader, rank)
        });
        match (best, unknown) {
            (Some((url, Ok(response))), _) if response.covers_earlier_attempts() => Ok((url, response)),
            (_, Some(unknown)) => Err(unknown),
            // The URLs are right, so this is an outage of the cluster.
            (Some((_, Err(lost))), None)
                if lost.is(Cause::NoConnection)
                    && let Some(rejection) = rejection =>
            {
                Err(rejection.map(|message| format!("{message}; but the leader is unreachable: {lost}")))
            }
            (Some((url, sent)), None) => Ok((url, sent?)),
            (None, None) => {
                Err(Error::new(Cause::Unavailable, "the timeout was over before a node was asked"))
            }
        }
    }
}
