//! Carries the time that keys have left across restarts, snapshots and absences of a member.
//!
//! A member saves the [`Ages`] of its keys in the file `ages` of its directory, and asks the others for theirs. The first covers a restart
//! of all members, the second the time for which one was away. Losing either makes keys late and never early, so the file is not synced,
//! and one that cannot be used is ignored.
//!
//! ```text
//! {"format":1,"cluster_id":"…","ages":[[812,40250],[830,1000]]}      [version, milliseconds]
//! 1c291ca3                                                           the CRC-32 of the first line
//! ```

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::machine::expiry::Expirations;
use crate::machine::hash_check::PeekOrHash;
use crate::observe::REPEATED;
use crate::replication::outcome::MemberView;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::Cluster;
use crate::storage::Directory;
use crate::storage::disk::Disk;
use crate::store::{AgeReport, Ages, Checksum};
use crate::wire::PeerPath;

const FILE: &str = "ages";
const NEW_FILE: &str = "ages.new";
const FORMAT: u32 = 1;
/// A restart of all members adds this to the life of a key at most, beside the time for which they were down.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// The others are asked before one in that many saves.
const SAVES_PER_QUESTION: usize = 8;
/// The pause before a member that has started looks again whether it has caught up.
const START_PAUSE: Duration = Duration::from_millis(20);

/// The response to a peek that wants ages.
#[derive(Serialize, Deserialize)]
pub(crate) struct AgesReply {
    pub ages: AgeReport,
}

#[derive(Serialize, Deserialize)]
struct SavedAges {
    format: u32,
    cluster_id: Option<String>,
    ages: AgeReport,
}

/// Loads the saved ages, then exchanges and saves them while any key or idempotency record expires. Never ends.
pub(crate) async fn run(cluster: Arc<Cluster>, reader: Reader, expirations: Expirations, disk: Disk) {
    let directory = cluster.database.directory();
    let (path, cluster_id) = (directory.path().join(FILE), cluster.peers.cluster_id());
    let started_at = Instant::now();
    let saved = disk.work(move || load(&path, cluster_id.as_deref())).await.unwrap_or_else(|error| {
        let path = directory.path().join(FILE);
        tracing::warn!("{} is ignored: {error}; TTLs may start over, no data is lost", path.display());
        AgeReport::default()
    });
    // Ages count only for versions that this member has applied: a power cut may have taken back later ones.
    while !cluster.peers.is_current() {
        sleep(START_PAUSE).await;
    }
    expirations.learn(&Ages::of(&saved, started_at), reader.applied().version, true).await;
    // A member that has joined needs the ages of deletes and of forgotten records, even if nothing is left to expire.
    let is_new = |saves| saves <= 2 * SAVES_PER_QUESTION && expirations.newest_aged() > 0;
    let (mut saves, mut saved_through) = (0, 0);
    loop {
        let is_due = !expirations.is_empty() || is_new(saves) || expirations.newest_aged() > saved_through;
        let is_due = is_due && directory.lost().is_none();
        if is_due && saves % SAVES_PER_QUESTION == 0 {
            ask_all(&cluster, &reader, &expirations).await;
        }
        _ = cluster.has_ages.set(());

        if is_due {
            (saves, saved_through) = (saves + 1, expirations.newest_aged());
            let ages = expirations.ages().report(Instant::now());
            let saved = SavedAges { format: FORMAT, cluster_id: cluster.peers.cluster_id(), ages };
            let directory = directory.clone();
            if let Err(error) = disk.work(move || save(&directory, &saved)).await {
                tracing::warn!(target: REPEATED, "the file {FILE} cannot be written: {error}; a restart may extend TTLs");
            }
        }
        sleep(SAVE_INTERVAL).await;
    }
}

async fn ask_all(cluster: &Cluster, reader: &Reader, expirations: &Expirations) {
    let peers = &cluster.peers;
    let ask = async |to: MemberView| {
        let request = PeekOrHash { key: String::new(), state_hash: None, wants_ages: true };
        let reply = peers.send(to.storage_id, &to.url, PeerPath::RaftPeek, request, peers.rpc_timeout).await;
        // One that does not respond is asked again next time.
        let Ok(AgesReply { ages }) = reply else { return };
        // The others may have counted through an outage that a restarted leader knows nothing of, and in which no lease could be renewed.
        let follows = cluster.leader().is_some_and(|leader| !leader.is_self);
        expirations.learn(&Ages::of(&ages, Instant::now()), reader.applied().version, follows).await;
    };
    let others = cluster.members().into_iter().filter(|member| member.storage_id != peers.storage_id);
    join_all(others.map(ask)).await;
}

/// The second line of the file.
fn checksum_of(line: &str) -> String {
    let mut checksum = Checksum::default();
    checksum.add_bytes(line.as_bytes());
    format!("{:08x}\n", checksum.finish())
}

/// Blocks.
fn save(directory: &Directory, saved: &SavedAges) -> io::Result<()> {
    let line = serde_json::to_string(saved)?;
    directory.create(NEW_FILE)?.write_all(format!("{line}\n{}", checksum_of(&line)).as_bytes())?;
    directory.rename(NEW_FILE, FILE)
}

/// Nothing if there is no file, or if it is of another cluster, whose versions mean something else. Blocks.
fn load(path: &Path, cluster_id: Option<&str>) -> io::Result<AgeReport> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(AgeReport::default()),
        text => text?,
    };
    let (line, checksum) = text.split_once('\n').unwrap_or_default();
    if checksum != checksum_of(line) {
        return Err(io::Error::other("its checksum is wrong"));
    }
    match serde_json::from_str::<SavedAges>(line)? {
        saved if saved.format != FORMAT => Err(io::Error::other(format!("it has format {}", saved.format))),
        saved if saved.cluster_id.as_deref() != cluster_id => Ok(AgeReport::default()),
        saved => Ok(saved.ages),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::Folder;

    /// A flipped bit could make a key older than it is.
    #[test]
    fn format_1_is_read_only_if_it_is_intact_and_of_this_cluster() {
        let fixture = include_bytes!("../../../../tests/fixtures/formats/ages-1");
        let directory = Folder::new();
        let path = directory.path().join(FILE);
        assert!(load(&path, Some("c")).unwrap().is_empty());
        let ages: AgeReport = serde_json::from_str("[[812,40250],[830,1000]]").unwrap();
        save(
            &directory.directory(),
            &SavedAges { format: 1, cluster_id: Some("c".into()), ages: ages.clone() },
        )
        .unwrap();
        assert_eq!(fs::read(&path).unwrap(), fixture);
        assert_eq!(load(&path, Some("c")).unwrap(), ages);
        assert!(load(&path, Some("other")).unwrap().is_empty());
        for bit in 0..fixture.len() * 8 {
            let mut flipped = *fixture;
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, flipped).unwrap();
            assert!(load(&path, Some("c")).is_err(), "bit {bit}");
        }
    }
}
