//! Keeps the leader from using a feature that a follower would misread.

use super::Shared;
use crate::replication::outcome::{Unavailable, WriteFailure};
use crate::replication::reason::Reason;
use crate::store::Transaction;
use crate::wire::Feature;

impl Shared {
    /// Brings features into use. Fails, with nothing stored, if a follower lacks one.
    pub(crate) fn enable(&self, features: &[Feature]) -> Result<(), Unavailable> {
        if self.versions.are_in_use(features) {
            return Ok(());
        }
        // Until then the followers may not have told their versions.
        self.check_serving(&self.core.lock())?;
        let enabled = self.versions.enable(features, &self.membership.followers);
        enabled.map_err(|message| Unavailable::new(Reason::FollowersDown, message))
    }

    /// The same under the lock for a transaction, of which an earlier leader may have stored an attempt.
    pub(super) fn enable_for(&self, transaction: &Transaction) -> Result<(), WriteFailure> {
        let features = Feature::of_transaction(transaction);
        if self.versions.are_in_use(&features) {
            return Ok(());
        }
        self.versions.enable(&features, &self.membership.followers).map_err(|message| {
            let is_repeat = transaction.retry.as_ref().is_some_and(|retry| self.store.remembers(retry));
            WriteFailure::unseen(Unavailable::new(Reason::FollowersDown, message), is_repeat)
        })
    }

    /// Records the features that a recovered or restored store uses, before any follower is sent it.
    pub(crate) fn inherit_features(&self) {
        // Idempotency records have deadlines too, and no release has one of the two features without the other.
        if !self.expirations.is_empty() {
            self.versions.inherit(&[Feature::Ttl, Feature::Idempotency]);
        }
        self.versions.inherit(Feature::of_sessions(&self.store));
    }
}
