//! A cluster of processes in raft mode.

use std::ops::{Deref, DerefMut};

use serde_json::Value;

use super::files::Folder;
use super::forgetful_disk::ForgetfulDisk;
use super::processes::{Cluster, Process, STEADY_TIMEOUTS, until};

/// Members, and a folder for their data that goes with them.
pub(crate) struct Members {
    cluster: Cluster,
    /// One a member, if they have such disks.
    pub(crate) disks: Vec<ForgetfulDisk>,
    /// Dropped after the nodes.
    folder: Folder,
}

impl Members {
    pub(crate) fn new(count: usize, settings: &[(&str, &str)]) -> Members {
        let folder = Folder::new();
        Members { cluster: Cluster::members(count, folder.path(), settings), folder, disks: Vec::new() }
    }

    /// With disks that forget what was not synced, once the power is cut.
    pub(crate) fn on_forgetful_disks(count: usize, settings: &[(&str, &str)]) -> Members {
        let mut members = Members::new(count, settings);
        let Members { cluster, folder, disks } = &mut members;
        for (nth, node) in cluster.nodes.iter_mut().enumerate() {
            let journal = format!("journal-of-n{nth}");
            disks.push(ForgetfulDisk::under(node, &folder.file(&format!("n{nth}")), &journal));
        }
        members
    }

    /// With the program's own timeouts, for a test that is about them or bears any election.
    pub(crate) fn with_default_timeouts(mut self) -> Members {
        for node in &mut self.nodes {
            STEADY_TIMEOUTS.iter().for_each(|(name, value)| node.unset_if(name, value));
        }
        self
    }

    /// Started, and all of them voters.
    pub(crate) fn started(count: usize, settings: &[(&str, &str)]) -> Members {
        Members::new(count, settings).start()
    }

    /// Starts them all, and waits until all of them vote.
    pub(crate) fn start(mut self) -> Members {
        self.nodes.iter_mut().for_each(Process::start);
        self.wait_voters(self.nodes.len());
        self
    }

    /// Where the data of all of them is.
    pub(crate) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    /// These have ended, and their disks had no power any more.
    pub(crate) fn cut_power(&self, nodes: &[usize], rng: &mut fastrand::Rng) {
        for node in nodes {
            let takes_all = rng.bool();
            self.disks[*node].cut_power((!takes_all).then_some(&mut *rng));
        }
    }

    /// Waits until every running node knows that many voters and a leader.
    pub(crate) fn wait_voters(&self, count: usize) {
        for node in self.nodes.iter().filter(|node| node.is_started()) {
            until("all members vote", || {
                let body = node.get("/cluster/members")?.body;
                let members = body["members"].as_array().ok_or_else(|| body.to_string())?;
                let voters = members.iter().filter(|member| member["kind"] == "voter").count();
                if voters == count && members.len() == count { Ok(()) } else { Err(body.to_string()) }
            });
            node.wait_ready();
        }
    }

    /// The node that all running ones take for their leader.
    pub(crate) fn leader(&self) -> usize {
        self.leader_of(&self.all())
    }

    /// The node that the running ones of `nodes` take for their leader.
    pub(crate) fn leader_of(&self, nodes: &[usize]) -> usize {
        until("one leader", || {
            let running = nodes.iter().map(|node| &self.nodes[*node]).filter(|node| node.is_started());
            let leaders: Result<Vec<Value>, String> =
                running.map(|node| Ok(node.get("/health")?.body["leader_id"].clone())).collect();
            let leaders = leaders?;
            let name = leaders[0].as_str().filter(|_| leaders.iter().all(|leader| *leader == leaders[0]));
            let nth = name.and_then(|name| name[1..].parse::<usize>().ok());
            nth.filter(|nth| self.nodes[*nth].is_started()).ok_or_else(|| format!("{leaders:?}"))
        })
    }
}

impl Deref for Members {
    type Target = Cluster;
    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}
