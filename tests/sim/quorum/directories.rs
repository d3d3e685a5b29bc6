//! Directories that return. An operator changes `FOLLOWERS` and W, loses followers, starts others late and accepts losses. Every directory
//! that leaves is kept, and may come back at any address, in this cluster or in a test cluster. So may those of a neighbouring cluster.
//!
//! Writes happen while the cluster is whole, and each change keeps one follower, so no acknowledged write is ever gone. Then:
//!
//! - A leader serves without one only in a history that an operator has left by force, and overwrites no follower of the later one.
//! - No version is given twice, and no running leader is deposed.
//! - Replacing one of three or more followers, and taking a change back, need no accepted loss.

mod operated;
mod site;
mod starts;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::node::Node as _;
use quorate::address::PeerUrl;
use quorate::replication::outcome::Write;
use quorate::replication::status::ModeStatus;
use quorate::store::{Change, Value, Version};
use site::{Directory, HEARTBEAT, Leader, RECOVERY_WAIT, Site, address};
use tokio::time::sleep;

use crate::seeds::Outcome;

const STEPS: usize = 5;
const FOLLOWERS_MAX: usize = 5;
const ADDRESSES: usize = 7;
/// Longer than any message takes.
const SETTLED: Duration = Duration::from_millis(200);
/// Heartbeat intervals for which the operator looks at a leader that waits before doing something about it.
const PATIENCE: usize = 12;

pub const MUST_HAPPEN: [&str; 10] = [
    "late followers",
    "dead followers",
    "directories back at their address",
    "directories that stand in",
    "foreign directories",
    "losses accepted",
    "followers of another history",
    "histories chosen",
    "test clusters",
    "changes taken back",
];

/// Chance alone would rarely make the followers that were lost together return together, and first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Any,
    /// Those that leave are dead.
    Split,
    /// Those that left last return, and the others are late.
    Reunion,
}

struct Operator {
    site: Site,
    leader: Leader,
    neighbour: Leader,
    /// Directories that have left the cluster, with their last address.
    shelf: Vec<(PeerUrl, Directory)>,
    /// The directory that was last complete at an address.
    last_at: BTreeMap<PeerUrl, Directory>,
    /// The neighbour's directories in this cluster: the address here, and the one there.
    borrowed: Vec<(PeerUrl, PeerUrl)>,
    acknowledged: Vec<Version>,
    has_accepted_loss: bool,
}

/// Runs one seed to its end. Panics if anything that was promised did not hold.
pub async fn run(seed: u64, verbose: bool) -> Outcome {
    let mut site = Site::new(seed, verbose);
    let (own, others) = (addresses()[..site.rng.usize(2..=4)].to_vec(), ["n0", "n1"].map(address).to_vec());
    for url in own.iter().chain(&others) {
        let directory = site.empty_directory();
        site.mount(url, directory).await;
    }
    let write_quorum = draw_quorum(&mut site.rng, own.len());
    let mut operator = Operator {
        leader: site.start_leader("leader", own.clone(), write_quorum),
        neighbour: site.start_leader("neighbour", others, 1),
        site,
        shelf: Vec::new(),
        last_at: BTreeMap::new(),
        borrowed: Vec::new(),
        acknowledged: Vec::new(),
        has_accepted_loss: false,
    };
    operator.repair(&own, false).await;
    for _ in 0..STEPS {
        match operator.site.rng.u8(..8) {
            0 => operator.exchange_directory().await,
            1 => operator.take_a_change_back().await,
            2 | 3 if !operator.shelf.is_empty() => operator.try_a_test_cluster().await,
            4..=6 => {
                operator.change_followers(Shape::Split).await;
                operator.change_followers(Shape::Reunion).await;
            }
            _ => operator.change_followers(Shape::Any).await,
        }
    }
    operator.leader.kill().await;
    operator.neighbour.kill().await;
    operator.site.stop().await
}

fn addresses() -> Vec<PeerUrl> {
    (0..ADDRESSES).map(|nth| address(&format!("f{nth}"))).collect()
}

/// Most often all followers, so that a single one has every write.
fn draw_quorum(rng: &mut fastrand::Rng, followers: usize) -> usize {
    rng.usize(1..=followers * 2).min(followers)
}

impl Operator {
    /// The addresses outside of `FOLLOWERS` at which nothing runs, in any order.
    fn free_addresses(&mut self) -> Vec<PeerUrl> {
        let mut free = addresses();
        free.retain(|url| !self.leader.followers.contains(url) && self.site.mounted(url).is_none());
        self.site.rng.shuffle(&mut free);
        free
    }

    async fn shelve(&mut self, url: &PeerUrl) {
        let directory = self.site.unmount(url).await;
        self.shelf.push((url.clone(), directory));
    }

    /// Starts a follower on any directory: most often on one that was at this address.
    async fn mount_any(&mut self, url: &PeerUrl) {
        let lent = self.neighbour.followers.iter().find(|url| self.site.mounted(url).is_some()).cloned();
        let directory = match (self.site.rng.u8(..8), lent, self.last_left(url)) {
            (0, Some(lent), _) => {
                self.site.note("foreign directories");
                self.borrowed.push((url.clone(), lent.clone()));
                self.site.unmount(&lent).await
            }
            (1..=5, _, Some(nth)) => self.unshelve(nth, url),
            (5 | 6, ..) if !self.shelf.is_empty() => {
                let nth = self.site.rng.usize(..self.shelf.len());
                self.unshelve(nth, url)
            }
            _ => self.site.empty_directory(),
        };
        self.site.mount(url, directory).await;
    }

    /// The place on the shelf of the directory that has left this address last.
    fn last_left(&self, url: &PeerUrl) -> Option<usize> {
        self.shelf.iter().rposition(|(home, _)| home == url)
    }

    fn unshelve(&mut self, nth: usize, url: &PeerUrl) -> Directory {
        let (home, directory) = self.shelf.remove(nth);
        let is_back = home == *url && self.last_at.get(url) == Some(&directory);

        self.site.note(if is_back {
            "directories back at their address"
        } else {
            "directories that stand in"
        });
        directory
    }

    /// Restarts a follower on an empty directory, and returns the old one.
    async fn make_blank(&mut self, url: &PeerUrl) -> Directory {
        let (old, empty) = (self.site.unmount(url).await, self.site.empty_directory());
        self.site.mount(url, empty).await;
        old
    }

    async fn restart_leader(&mut self, followers: Vec<PeerUrl>, write_quorum: usize) {
        self.leader.kill().await;
        self.leader = self.site.start_leader("leader", followers, write_quorum);
    }

    /// Restarts the leader with other followers and another W. Of those that leave some are dead, and those that stay may be late.
    async fn change_followers(&mut self, shape: Shape) {
        self.leader.kill().await;
        let mut holders = self.leader.followers.clone();
        self.site.rng.shuffle(&mut holders);
        let staying = match shape {
            Shape::Reunion => holders.len(),
            Shape::Split if self.site.rng.u8(..4) > 0 => 1,
            _ => self.site.rng.usize(1..holders.len().max(2)),
        };
        let leaving = holders.split_off(staying);
        let mut joining = self.free_addresses();
        let wanted = if shape == Shape::Reunion {
            joining.sort_by_key(|url| Reverse(self.last_left(url)));
            3
        } else {
            self.site.rng.usize(usize::from(staying == 1)..=2)
        };
        joining.truncate(wanted.min(FOLLOWERS_MAX - staying));
        let mut dead = 0;
        for url in &leaving {
            if shape == Shape::Split || self.site.rng.bool() {
                self.site.note("dead followers");
                self.shelve(url).await;
                dead += 1;
            }
        }
        let (mut late, are_all_late) = (Vec::new(), shape == Shape::Reunion || self.site.rng.bool());
        for url in &holders {
            if are_all_late || self.site.rng.u8(..3) == 0 {
                late.push((url, self.site.unmount(url).await));
            }
        }
        for url in &joining {
            match self.last_left(url).filter(|_| shape == Shape::Reunion) {
                Some(nth) => {
                    let directory = self.unshelve(nth, url);
                    self.site.mount(url, directory).await;
                }
                None => self.mount_any(url).await,
            }
        }
        let mut may_need_loss =
            dead > 1 || dead >= self.leader.write_quorum || dead * 2 >= self.leader.followers.len();
        let followers = [holders.clone(), joining].concat();
        let write_quorum = match shape {
            Shape::Reunion => self.site.rng.usize(1..=followers.len().min(2)),
            _ => draw_quorum(&mut self.site.rng, followers.len()),
        };
        self.restart_leader(followers.clone(), write_quorum).await;
        if self.site.rng.u8(..5) == 0 {
            sleep(Duration::from_millis(self.site.rng.u64(..160))).await;
            self.restart_leader(followers, write_quorum).await;
            // That epoch may have left a record, with followers that a later start misses.
            may_need_loss = true;
        }
        if !late.is_empty() {
            self.site.note("late followers");
            sleep(RECOVERY_WAIT + SETTLED).await;
            self.check_leader();
        }
        for (url, directory) in late {
            self.site.mount(url, directory).await;
        }
        self.repair(&holders, may_need_loss).await;
        for url in &leaving {
            if self.site.mounted(url).is_some() {
                self.shelve(url).await;
            }
        }
    }

    /// Gives a follower another directory while the leader runs.
    async fn exchange_directory(&mut self) {
        let mut holders = self.leader.followers.clone();
        let url = holders.swap_remove(self.site.rng.usize(..holders.len()));
        self.shelve(&url).await;
        self.mount_any(&url).await;
        self.repair(&holders, false).await;
    }

    /// Tries a list with a follower that never starts and is needed, and then the old list again.
    async fn take_a_change_back(&mut self) {
        self.site.note("changes taken back");
        let (followers, write_quorum) = (self.leader.followers.clone(), self.leader.write_quorum);
        let absent = &self.free_addresses()[..2];
        self.restart_leader([&followers[..1], absent].concat(), 2).await;
        sleep(RECOVERY_WAIT + SETTLED).await;
        self.restart_leader(followers.clone(), write_quorum).await;
        self.repair(&followers, false).await;
    }

    /// Starts another leader beside this one, with a directory that has left and an empty one.
    async fn try_a_test_cluster(&mut self) {
        self.site.note("test clusters");
        let (home, directory) = self.shelf.swap_remove(self.site.rng.usize(..self.shelf.len()));
        let is_at_home = self.free_addresses().contains(&home) && self.site.rng.bool();
        let urls = [if is_at_home { home.clone() } else { address("t0") }, address("t1")];
        let empty = self.site.empty_directory();
        self.site.mount(&urls[0], directory).await;
        self.site.mount(&urls[1], empty).await;
        let write_quorum = self.site.rng.usize(1..=2);
        let test = self.site.start_leader("test", urls.to_vec(), write_quorum);
        sleep(RECOVERY_WAIT + SETTLED).await;
        test.kill().await;
        sleep(SETTLED).await;
        let ModeStatus::Leader { epoch: own, .. } = test.quorum.status().mode else { panic!("a leader") };
        let follower = self.site.network.node(&urls[0]).expect("it runs").status().mode;
        // One that has promised is that cluster's now.
        if !matches!(follower, ModeStatus::Follower { epoch, .. } if epoch == own) {
            self.shelf.push((home, directory));
        }
        for url in &urls {
            self.site.unmount(url).await;
        }
        self.repair(&self.leader.followers.clone(), false).await;
    }

    /// Returns true if the leader serves with every acknowledged write.
    fn check_leader(&self) -> bool {
        let Ok(page) = self.leader.quorum.page("", None, usize::MAX) else { return false };
        let mut held: Vec<Version> = page.iter().map(|entry| entry.version).collect();
        held.sort_unstable();
        let is_current = held == self.acknowledged;
        assert!(is_current || self.has_accepted_loss, "it serves {held:?} of {:?}", self.acknowledged);
        is_current
    }

    /// Does what the leader asks for until the cluster is whole, and then writes. `holders` have every write.
    async fn repair(&mut self, holders: &[PeerUrl], mut may_need_loss: bool) {
        for round in 1.. {
            sleep(HEARTBEAT).await;
            self.check_leader();
            if self.site.is_whole(&self.leader) {
                break;
            }
            let status = self.leader.quorum.status();
            let message = status.message.unwrap_or_default();
            assert!(round < PATIENCE * 10 && !message.contains("has taken over"), "not whole: {message}");
            let ModeStatus::Leader { recovery, .. } = status.mode else { panic!("a leader") };
            if message.contains("holds data of history") {
                assert!(self.has_accepted_loss, "{message}");
                self.site.note("followers of another history");
                self.restart_leader(self.leader.followers.clone(), self.leader.write_quorum).await;
            } else if round % PATIENCE != 0 {
                continue;
            } else if !self.borrowed.is_empty() {
                for (here, there) in std::mem::take(&mut self.borrowed) {
                    let directory = self.make_blank(&here).await;
                    self.site.mount(&there, directory).await;
                }
            } else if message.contains("different clusters or histories") {
                assert!(self.has_accepted_loss, "{message}");
                self.site.note("histories chosen");
                for url in self.leader.followers.clone().iter().filter(|url| !holders.contains(url)) {
                    self.make_blank(url).await;
                }
                may_need_loss = true;
            } else if let Some(recovery) = recovery.filter(|recovery| recovery.is_overdue) {
                assert!(may_need_loss, "nothing is at risk: {message}");
                self.site.note("losses accepted");
                self.leader.quorum.as_leader().accept_loss(recovery.epoch).expect("it has asked for that");
                self.has_accepted_loss = true;
            }
            self.site.trace(&message);
        }
        assert!(self.check_leader(), "acknowledged writes were overwritten");

        for url in &self.leader.followers {
            self.last_at.insert(url.clone(), self.site.mounted(url).expect("it is whole"));
        }
        self.write().await;
        for round in 0.. {
            if self.site.is_whole(&self.neighbour) {
                break;
            }
            assert!(round < PATIENCE * 10, "the neighbour: {:?}", self.neighbour.quorum.status().message);
            sleep(HEARTBEAT).await;
        }
    }

    /// Writes a new key to all followers, and gives them the time to hear that the epoch serves.
    async fn write(&mut self) {
        let write = Write {
            key: format!("k{}", self.acknowledged.len()).into(),
            change: Change::put(Value::from_json_text("0")),
            quorum: Some(self.leader.followers.len() as u64),
            if_version: None,
            is_traced: false,
        };
        let version = self.leader.quorum.write(write).await.expect("a whole cluster takes a write").version;
        assert!(self.acknowledged.last() < Some(&version), "version {version} after {:?}", self.acknowledged);
        self.acknowledged.push(version);
        sleep(SETTLED).await;
    }
}
