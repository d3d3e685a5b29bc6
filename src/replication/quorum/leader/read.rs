//! Reads at the leader: its own copy, or a copy that enough followers hold.

use std::sync::atomic::Ordering;

use futures::FutureExt;
use tokio::time::Instant;

use super::wait::Waited;
use super::{Core, Leader};
use crate::input::QuorumSize;
use crate::reason::Unavailable;
use crate::replication::backup::Viewed;
use crate::replication::outcome::{Found, ReadError, ReadOptions, check_read_quorum};
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::read_quorum::{KnownNodes, read_quorum};
use crate::store::Version;
use crate::wire::{PeekReply, Refusal, RefusalReason, Success, follower_list_id};

impl Leader {
    /// Checks that the leader serves. While it does, that takes no lock.
    pub(crate) fn check_readable(&self) -> Result<(), Unavailable> {
        if self.is_serving.load(Ordering::Acquire) && !self.machine.hash_check.is_outvoted() {
            return Ok(());
        }
        self.check_serving(&self.core.lock())
    }

    /// Reads a key from the leader's store, whether the write was acknowledged or not.
    pub(crate) fn read_own_copy(&self, key: &str) -> Result<Found, ReadError> {
        self.check_readable().map_err(ReadError::Unavailable)?;
        Found::live(self.store.get(key)).ok_or(ReadError::KeyNotFound)
    }

    /// Opens a view of the store. It may show writes that no quorum holds yet, as a plain read may.
    pub(crate) fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        // Versions are assigned and applied under this lock.
        let core = self.core.lock();
        self.check_serving(&core)?;

        let view = self.store.open_view(prefix, core.version, preserved_bytes_max);
        Ok(Viewed::of_epoch(view, core.epoch))
    }

    /// Checks that the leader serves a watch that has just taken its place.
    pub(crate) fn admit_watch(&self) -> Result<(), Unavailable> {
        let core = self.core.lock();
        self.check_serving(&core)?;

        // Acknowledgements that came before there was a watch have not advanced it.
        self.advance_watches(&core);
        Ok(())
    }

    /// The version up to which the key history may be shown: as far as watches go.
    pub fn key_history_end(&self) -> Result<Version, Unavailable> {
        let core = self.core.lock();
        self.check_serving(&core)?;
        Ok(self.final_version(&core))
    }

    /// Reads a key with the guarantees asked for.
    pub(crate) async fn read(&self, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        let deadline = Instant::now() + self.settings.limits.read_timeout;
        self.check_serving(&self.core.lock()).map_err(ReadError::Unavailable)?;
        if let Some(min_version) = options.min_version {
            let check = |core: &Core| {
                self.check_serving(core).map_err(Waited::NotServing)?;
                Waited::unless(core.version >= min_version)
            };
            self.wait_until(check, deadline).await.map_err(|waited| match waited {
                Waited::Deadline { .. } => {
                    ReadError::NotCaughtUp { version: self.core.lock().version, min_version }
                }
                Waited::Overloaded(unavailable) | Waited::NotServing(unavailable) => {
                    ReadError::Unavailable(unavailable)
                }
            })?;
        }
        if let Some(asked) = options.quorum {
            let wanted = check_read_quorum(asked, self.follower_count() + 1)?;
            let history = self.core.lock().record.origin().history();
            let others = KnownNodes { history, leader: None, followers: self.membership.followers.clone() };
            let _place = self.waiting_reads.enter().map_err(ReadError::Unavailable)?;
            return read_quorum(&*self.env.transport, key, wanted, self.peek(key).boxed(), others, deadline)
                .await;
        }
        let Some(asked) = options.min_acks else {
            return self.read_own_copy(key);
        };
        let min_acks = self.check_min_acks(asked)?;
        // Read under the lock that asks for the confirmation: whoever confirms this round does so after the copy was
        // read.
        let (round, held, forgotten) = {
            let mut core = self.core.lock();
            (self.ask_confirmation(&mut core), self.store.get(key), self.store.forgotten_through())
        };
        let version = held.as_ref().map_or(0, |held| held.version);
        let dependency = Dependency::new(held.as_ref(), forgotten);
        match self.wait_settled(&[dependency], round, (min_acks, self.default_durability()), deadline).await {
            Ok(()) => Found::live(held).ok_or(ReadError::KeyNotFound),
            Err(Waited::Deadline { acks }) => Err(ReadError::NotEnoughAcks { version, acks, min_acks }),
            Err(Waited::Overloaded(unavailable) | Waited::NotServing(unavailable)) => {
                Err(ReadError::Unavailable(unavailable))
            }
        }
    }

    /// Waits until `asked` followers hold every write so far and have confirmed this leader, which covers a listing that was opened before.
    pub(crate) async fn confirm_listing(&self, asked: u64) -> Result<(), ReadError> {
        let deadline = Instant::now() + self.settings.limits.read_timeout;
        let min_acks = self.check_min_acks(asked)?;
        let (round, version) = {
            let mut core = self.core.lock();
            (self.ask_confirmation(&mut core), core.version)
        };
        // A listing shows which keys are absent too, and any delete may be the cause.
        let everything = [Dependency::Absence(version)];
        self.wait_settled(&everything, round, (min_acks, self.default_durability()), deadline).await.map_err(
            |waited| match waited {
                Waited::Deadline { acks } => ReadError::NotEnoughAcks { version, acks, min_acks },
                Waited::Overloaded(cause) | Waited::NotServing(cause) => ReadError::Unavailable(cause),
            },
        )
    }

    fn check_min_acks(&self, asked: u64) -> Result<usize, ReadError> {
        let count = self.follower_count();
        Some(QuorumSize(asked).of(count)).filter(|n| (1..=count).contains(n)).ok_or_else(|| {
            ReadError::Invalid(format!(
                "min_acks={asked}: it counts followers, so it must be from 1 to {count}"
            ))
        })
    }

    /// Returns what the leader holds for a key, once W followers have confirmed this leader. Otherwise a replaced
    /// leader that has not noticed it could pass for a node of the newest epoch.
    pub(crate) async fn peek(&self, key: &str) -> Result<PeekReply, Refusal> {
        let deadline = Instant::now() + self.settings.limits.read_timeout;
        let round = self.ask_confirmation(&mut self.core.lock());
        let waited = self.wait_held(&[], round, self.write_quorum(), deadline).await;
        if let Err(waited) = waited {
            let message = match waited {
                Waited::Deadline { .. } => "too few followers have confirmed this leader".to_owned(),
                Waited::Overloaded(unavailable) | Waited::NotServing(unavailable) => unavailable.message,
            };
            return Err(Refusal::new(RefusalReason::Unavailable, message));
        }
        // One lock for the key and the version: `applied_through` must not cover a write that `held` does not show.
        let core = self.core.lock();
        let held = self.store.get(key);
        Ok(PeekReply {
            status: Success::Success,
            node_id: self.env.node_id.clone(),
            incarnation: self.incarnation,
            data_epoch: core.epoch,
            history: core.record.origin().history(),
            follower_list: follower_list_id(&self.membership.followers),
            applied_through: core.version,
            version: held.as_ref().map(|held| held.version),
            value: held.and_then(|held| held.change.into_value()),
        })
    }
}
