//! The tasks of a follower with a disk, and its clean stop.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::disk::FollowerDisk;
use super::FollowerNode;
use crate::machine::ages_file::{AgesOf, SAVE_INTERVAL, SavedAges};
use crate::store::Downtime;
use crate::tasks::spawn_background_thread;

/// The time after which a failed checkpoint is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The time between two records of the ages in the journal, which unlike the file `ages` outlasts a power cut.
const AGES_EVERY: Duration = Duration::from_secs(2);

impl FollowerNode {
    /// Writes the journal and checkpoints, if this follower has a disk. Stops the node if the journal cannot be written.
    pub(crate) async fn keep_disk(&self) {
        let Some(disk) = &self.disk else { return };
        let record_ages = async {
            loop {
                sleep(AGES_EVERY).await;
                disk.record_ages(&self.core.lock().follower);
                disk.forget_removed_files().await;
            }
        };
        let save_ages = async {
            loop {
                sleep(SAVE_INTERVAL).await;
                self.save_ages(disk).await;
            }
        };
        let write_checkpoints = async {
            loop {
                sleep(self.limits.heartbeat_interval).await;
                if self.attempt_checkpoint(disk).await.is_err() {
                    sleep(RETRY_AFTER).await;
                }
            }
        };
        let reason = tokio::select! {
            biased;
            reason = disk.write_journal() => reason,
            never = record_ages => never,
            never = save_ages => never,
            never = write_checkpoints => never,
        };
        tracing::error!(
            "{reason}: the node stops, and the others continue; free or replace the disk, and start it again"
        );
        self.env.tasks.cancel();
    }

    /// Saves the ages with the wall time, while any key expires. A store that waits for a leader keeps its file,
    /// so that its downtime goes on.
    async fn save_ages(&self, disk: &FollowerDisk) {
        let saved = {
            let follower = &self.core.lock().follower;
            let Some((_, epoch, _)) = follower.complete() else { return };
            let Some(ages) = follower.ages(Instant::now()) else { return };
            SavedAges::new(AgesOf { cluster_id: None, epoch: Some(epoch) }, ages, (self.env.unix_ms)())
        };
        disk.ages.save(saved).await;
    }

    /// The time since the ages were saved, unless a leader has brought this node up to date since.
    pub(super) fn downtime(&self) -> Option<Downtime> {
        let stored_by = self.disk.as_ref()?.stored_by();
        let is_loaded = self.core.lock().follower.is_loaded();
        is_loaded.then(|| self.saved_ages.downtime(stored_by.get(), (self.env.unix_ms)()))
    }

    async fn attempt_checkpoint(&self, disk: &FollowerDisk) -> io::Result<()> {
        let _turn = disk.checkpoint_turn.lock().await;
        let result = self.checkpoint_if_due(disk).await;
        self.core.lock().follower.keep_tombstones(false);
        disk.note_attempt(&result);
        result
    }

    async fn checkpoint_if_due(&self, disk: &FollowerDisk) -> io::Result<()> {
        let cut = loop {
            let given_up = {
                let follower = &mut self.core.lock().follower;
                match follower.given_up().first().cloned() {
                    None => break disk.cut_if_due(follower),
                    Some(given_up) => given_up,
                }
            };
            disk.set_aside(given_up, &self.env).await?;
            let saved = self.core.lock().follower.given_up().remove(0);
            // Dropping a large store takes long.
            let _ = spawn_background_thread("old store", move || drop(saved));
        };
        match cut {
            Some(cut) => disk.checkpoint(cut, &self.env).await,
            None => Ok(()),
        }
    }

    /// Accepts nothing more, and syncs all that was acknowledged, so that the next start counts as intact.
    pub(crate) async fn close(&self) {
        let Some(disk) = self.disk.as_ref().filter(|_| !self.env.tasks.is_stopping()) else { return };
        disk.check().await;
        // Before the stop is recorded, because a start does not replay the rows that a checkpoint covers.
        if disk.damage().is_some()
            && let Err(error) = self.attempt_checkpoint(disk).await
        {
            tracing::error!(
                "the checkpoint could not be written again ({error}): the next start will fail without it"
            );
        }
        disk.record_stop(&self.core.lock().follower);
        self.save_ages(disk).await;
        if let Err(error) = self.machine.hash_check.save().await {
            tracing::error!("{error}: empty DATA_DIR before this node is started again");
        }
        match disk.sync_all().await {
            Ok(()) => disk.close(),
            Err(refusal) => tracing::error!("the stop is not clean: {}", refusal.message),
        }
    }
}
