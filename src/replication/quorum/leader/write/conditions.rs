//! What a write depends on, and what its rejection does.
//!
//! The leader's store has writes that no quorum holds yet, and that are lost if the leader dies. Nothing that
//! they have decided may outlive them.

use tokio::time::Instant;

use super::NotStored;
use super::precondition::{FailedPrecondition, precondition};
use crate::mode::Durability;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::WriteFailure;
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::leader::wait::Waited;
use crate::replication::quorum::leader::{Core, Leader};
use crate::store::Operation;

impl Leader {
    /// Checks a compare-and-swap or a delete, and returns the state of its key. A plain write needs no check.
    pub(super) fn check_precondition(
        &self,
        core: &mut Core,
        operation: &Operation,
        durability: Durability,
    ) -> Result<Option<Dependency>, NotStored> {
        if operation.if_version.is_none() && !operation.change.is_delete() {
            return Ok(None);
        }

        let held = self.store.get(&operation.key);
        let forgotten = self.store.forgotten_through();
        let checked_against = Dependency::new(held.as_ref(), forgotten);
        let Err(failed) = precondition(operation, held, forgotten) else { return Ok(Some(checked_against)) };

        self.check_disks(core, self.write_quorum(), durability)?;
        Err(NotStored::PreconditionFailed { failed, round: self.ask_confirmation(core) })
    }

    /// A refusal that depends on a version is a read of that version. It is answered only once W followers hold the
    /// version and have confirmed this leader, so that no client is refused because of a write that is lost later.
    pub(super) async fn settle(
        &self,
        failed: FailedPrecondition,
        round: u64,
        durability: Durability,
        deadline: Instant,
    ) -> WriteFailure {
        let needed = self.write_quorum();
        match self.wait_settled(&[failed.dependency], round, (needed, durability), deadline).await {
            Ok(()) => failed.error,
            Err(Waited::Overloaded(unavailable) | Waited::NotServing(unavailable)) => {
                WriteFailure::Refused(unavailable)
            }
            Err(Waited::Deadline { acks }) => WriteFailure::Refused(Unavailable::new(
                Reason::Unsettled,
                format!(
                    "the condition does not hold for the newest version of the key at the leader ({}), but only {acks} of \
                     {needed} followers have that version yet, so it may still be lost: nothing was stored, try again",
                    failed.dependency
                ),
            )),
        }
    }

    /// The writes that a follower must hold before it gets this write of `key`. Usually there are none.
    pub(super) fn dependencies_of(
        &self,
        core: &Core,
        key: &str,
        checked_against: Option<Dependency>,
    ) -> Box<[Dependency]> {
        // A write replaces what it was checked against. It can do without that, unless that was part of a
        // transaction, has an idempotency record or dependencies of its own, or has left the backlog.
        let is_entangled = |version| {
            let entry = core.backlog.get(version);
            entry.is_none_or(|entry| !entry.is_alone() || !entry.depends_on().is_empty())
        };

        match checked_against {
            None => self.overwritten_record(core, key).into_iter().collect(),
            Some(Dependency::Version(version)) if !is_entangled(version) => [].into(),
            Some(checked) => self.missing_somewhere(core, &[checked]),
        }
    }

    /// The dependency that keeps an unconditional write of `key` from overtaking an idempotent one that can still be lost. If only the
    /// later write survived this leader, a retry of the earlier one would be stored again, on top of it.
    pub(super) fn overwritten_record(&self, core: &Core, key: &str) -> Option<Dependency> {
        if core.backlog.last_idempotent() == 0 {
            return None;
        }

        // A power cut takes what is only in memory.
        let stable = self.stable(core).min(self.kept(core));
        // Spares the lookup of the key while no idempotent request is in flight.
        if core.backlog.last_idempotent() <= stable {
            return None;
        }

        let version = self.store.get(key)?.version;
        let replaced = core.backlog.get(version)?;
        let dependency = match *replaced.depends_on() {
            [] if replaced.is_alone() => return None,
            // Not the replaced write itself, or all later writes of a busy key would wait for one another.
            [inherited] if replaced.is_alone() => inherited,
            _ => Dependency::Version(version),
        };

        let (Dependency::Version(needed) | Dependency::Absence(needed)) = dependency;
        (needed > stable).then_some(dependency)
    }

    /// Those dependencies that some follower is not known to hold.
    pub(crate) fn missing_somewhere(&self, core: &Core, all: &[Dependency]) -> Box<[Dependency]> {
        let is_everywhere = |dependency: &Dependency| {
            self.members(core).iter().all(|member| dependency.is_within(member.held()))
        };
        all.iter().copied().filter(|dependency| !is_everywhere(dependency)).collect()
    }
}
