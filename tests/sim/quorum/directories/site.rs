//! Machines on one simulated network, at which any directory can be mounted, and leaders for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate::address::PeerUrl;
use quorate::config::{LeaderConfig, Limits, MemoryConfig};
use quorate::mode::Durability;
use quorate::observe::Observer;
use quorate::replication::Replication;
use quorate::replication::quorum::{DiskSettings, Environment, FollowerNode, LeaderSettings};
use quorate::replication::raft::{Disk, SimulatedDisk};
use quorate::replication::status::{Condition, ModeStatus};
use quorate::tasks::Tasks;
use quorate::timer::TokioTimers;
use quorate::wire::Faults;
use tokio::time::Instant;

use crate::disk;
use crate::folder::Folder;
use crate::network::{Network, Weather};
use crate::seeds::Outcome;

pub const HEARTBEAT: Duration = Duration::from_millis(50);
pub const RECOVERY_WAIT: Duration = Duration::from_millis(100);

/// Names a data directory.
pub type Directory = u64;

pub struct Leader {
    pub quorum: Replication,
    pub followers: Vec<PeerUrl>,
    pub write_quorum: usize,
    tasks: Tasks,
}

impl Leader {
    pub async fn kill(&self) {
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
    }
}

pub struct Site {
    pub rng: fastrand::Rng,
    pub network: Network<Replication>,
    /// The time that a transaction takes at the followers that start from now on.
    pub disk_latency: Duration,
    running: BTreeMap<PeerUrl, (Directory, Tasks)>,
    directories: Directory,
    folder: Folder,
    tasks: Tasks,
    started: Instant,
    verbose: bool,
    trace: Vec<String>,
}

pub fn address(name: &str) -> PeerUrl {
    PeerUrl::parse(&format!("{name}:5000")).expect("a fine address")
}

fn limits() -> Limits {
    Limits { heartbeat_interval: HEARTBEAT, ..Limits::default() }
}

impl Site {
    pub fn new(seed: u64, verbose: bool) -> Site {
        let (tasks, mut rng) = (Tasks::new(), fastrand::Rng::with_seed(seed));
        let network = Network::new(seed, tasks.clone());
        network.set_weather(Weather { delayed: rng.u32(..50), doubled: rng.u32(..50), ..Weather::default() });
        let (running, trace, folder) = (BTreeMap::new(), Vec::new(), Folder::new());
        Site {
            rng,
            network,
            disk_latency: Duration::from_millis(2),
            running,
            directories: 0,
            folder,
            tasks,
            started: Instant::now(),
            verbose,
            trace,
        }
    }

    pub fn trace(&mut self, line: &str) {
        let line = format!("{} {line}", self.started.elapsed().as_millis());
        if self.verbose {
            println!("{line}");
        }
        self.trace.push(line);
    }

    /// Counts a kind of event, and traces it.
    pub fn note(&mut self, what: &'static str) {
        self.network.count(what);
        self.trace(what);
    }

    pub fn empty_directory(&mut self) -> Directory {
        self.directories += 1;
        self.directories
    }

    fn environment(&mut self, url: &PeerUrl, tasks: &Tasks) -> Environment {
        let started = self.started;
        Environment {
            node_id: url.to_string(),
            advertise: url.clone(),
            transport: self.network.transport(url, &self.tasks),
            timers: Arc::new(TokioTimers),
            tasks: tasks.clone(),
            seed: self.rng.u64(..),
            unix_ms: Arc::new(move || 1_000_000 + started.elapsed().as_millis() as u64),
            observer: Observer::default(),
            faults: Faults::default(),
        }
    }

    /// Starts a follower.
    pub async fn mount(&mut self, url: &PeerUrl, directory: Directory) {
        self.trace(&format!("start {url} on directory {directory}"));
        let tasks = Tasks::new();
        let env = self.environment(url, &tasks);
        let disk_latency: Duration = self.disk_latency;
        let latency = Arc::new(move || disk_latency);
        let disk = Disk::Simulated(SimulatedDisk { latency, tasks: tasks.clone() });
        let settings = DiskSettings::new(self.folder.path().join(directory.to_string()), 1 << 30, disk);
        disk::power_on(&settings.directory, env.seed, &tasks);
        self.network.put(
            url,
            FollowerNode::start_with_disk(limits(), settings, None, env)
                .await
                .map(Replication::Follower)
                .expect("it opens"),
        );
        assert!(self.running.insert(url.clone(), (directory, tasks)).is_none(), "{url} runs twice");
    }

    /// Stops a follower, cleanly or not.
    pub async fn unmount(&mut self, url: &PeerUrl) -> Directory {
        self.trace(&format!("stop {url}"));
        let (directory, tasks) = self.running.remove(url).expect("it runs");
        let node = self.network.node(url).expect("it runs");
        self.network.remove(url);
        if self.rng.bool() {
            node.close().await;
        }
        disk::cut_power(&self.folder.path().join(directory.to_string()));
        tasks.join(Duration::ZERO).await;
        directory
    }

    pub fn mounted(&self, url: &PeerUrl) -> Option<Directory> {
        self.running.get(url).map(|(directory, _)| *directory)
    }

    pub fn start_leader(&mut self, name: &str, mut followers: Vec<PeerUrl>, write_quorum: usize) -> Leader {
        followers.sort();
        let names: Vec<&str> = followers.iter().map(PeerUrl::as_str).collect();
        self.trace(&format!("start {name} of {names:?} at W={write_quorum}"));
        let tasks = Tasks::new();
        let env = self.environment(&address(name), &tasks);
        let leader = LeaderConfig {
            followers: followers.clone(),
            write_quorum,
            min_delay: Duration::ZERO,
            max_delay: Duration::ZERO,
            recovery_wait: RECOVERY_WAIT,
        };
        let settings = LeaderSettings { leader, limits: limits(), restore: None, file: None };
        Leader {
            quorum: Replication::Leader(quorate::replication::quorum::Leader::start(
                settings,
                Durability::Disk,
                MemoryConfig::UNLIMITED,
                None,
                env,
            )),
            followers,
            write_quorum,
            tasks,
        }
    }

    /// Returns true if it serves, and all its followers are complete by its word and by theirs.
    pub fn is_whole(&self, leader: &Leader) -> bool {
        let status = leader.quorum.status();
        let ModeStatus::Leader { epoch, .. } = status.mode else { panic!("asked a leader") };
        let is_current = |url| {
            self.network.node(url).is_some_and(|node| {
                matches!(node.status().mode, ModeStatus::Follower { data_epoch, .. } if data_epoch == Some(epoch))
            })
        };
        status.condition == Condition::Healthy && leader.followers.iter().all(is_current)
    }

    pub async fn stop(mut self) -> Outcome {
        for url in Vec::from_iter(self.running.keys().cloned()) {
            self.unmount(&url).await;
        }
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
        Outcome { counts: self.network.counts(), trace: self.trace }
    }
}
