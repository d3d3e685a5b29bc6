//! What followers tell a starting leader, and why that may not be enough. PURE.

use std::collections::{BTreeMap, BTreeSet};

use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::wire::{CompleteState, Epoch, Incarnation, Member};

/// A follower's claim, in its response to an inquiry or to the request to promise the new epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PromiseResponse {
    /// The start of the follower that answered.
    pub incarnation: Incarnation,
    /// The id of its data directory, if it has one.
    pub directory: Option<Incarnation>,
    /// The state that it holds; `None` if it is blank.
    pub complete: Option<CompleteState>,
    /// It is blank although it has a store, so its name does not show that it never counted.
    pub withholds: bool,
}

impl PromiseResponse {
    /// The name of the follower's memory: that of its directory, which outlasts a restart, or else of its start.
    pub(crate) fn identity(&self) -> Incarnation {
        self.directory.unwrap_or(self.incarnation)
    }

    pub(super) fn member(&self) -> Member {
        Member::new(self.incarnation, self.directory)
    }
}

/// The responses, by the address that was asked.
pub(crate) type Answers = BTreeMap<PeerUrl, PromiseResponse>;

/// The responses with data.
pub(super) fn holders(answers: &Answers) -> impl Iterator<Item = (&PeerUrl, &CompleteState)> {
    answers.iter().filter_map(|(url, answer)| Some((url, answer.complete.as_ref()?)))
}

/// The claim of the highest data epoch that knows most of it.
pub(super) fn newest(answers: &Answers) -> Option<&CompleteState> {
    holders(answers).map(|(_, state)| state).max_by_key(|state| {
        (state.data_epoch, state.memberships.last().map(|own| (own.revision, own.roster.is_some())))
    })
}

/// The number of different nodes that have responded at `urls`: two addresses of one node, or copies of one directory, count once.
pub(super) fn distinct<'a>(urls: impl IntoIterator<Item = &'a PeerUrl>, answers: &Answers) -> usize {
    let nodes = urls.into_iter().filter_map(|url| answers.get(url));
    nodes.map(PromiseResponse::identity).collect::<BTreeSet<_>>().len()
}

pub(super) fn list<'a>(urls: impl IntoIterator<Item = &'a PeerUrl>) -> String {
    urls.into_iter().map(PeerUrl::as_str).collect::<Vec<_>>().join(", ")
}

/// Why the answers are not enough yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// The highest data epoch among the answers; [`Epoch::ZERO`] if all are blank.
    pub data_epoch: Epoch,
    /// Followers that have not answered, or blank.
    pub missing: Vec<PeerUrl>,
    /// The followers have had their time to answer, so an operator may have to accept a loss.
    pub is_overdue: bool,
    /// Accepting a loss would end it.
    pub is_loss: bool,
    /// For people.
    pub why: Obstacle,
}

impl Wait {
    /// One that accepting a loss would not end.
    pub(crate) fn without_loss(data_epoch: Epoch, missing: Vec<PeerUrl>, why: Obstacle) -> Wait {
        Wait { data_epoch, missing, is_overdue: false, is_loss: false, why }
    }
}
