//! A cluster of processes in quorum mode whose followers have disks.

use std::path::PathBuf;

use super::files::Folder;
use super::forgetful_disk::ForgetfulDisk;
use super::processes::{Cluster, Process};

/// A cluster whose followers have disks.
pub(crate) struct Durable {
    pub(crate) cluster: Cluster,
    /// Dropped after the nodes.
    pub(crate) folder: Folder,
}

impl Durable {
    pub(crate) fn new(followers: usize, write_quorum: usize, settings: &[(&str, &str)]) -> Durable {
        let folder = Folder::new();
        Durable { cluster: Cluster::with_disks(followers, write_quorum, folder.path(), settings), folder }
    }

    /// With the default directories and durability. None of them is started.
    pub(crate) fn by_default(followers: usize, write_quorum: usize) -> Durable {
        let mut durable = Durable::new(followers, write_quorum, &[("DATA_DIR", ""), ("DURABILITY", "")]);
        for node in &mut durable.cluster.nodes {
            node.working_directory = durable.folder.path().to_owned();
        }
        durable
    }

    pub(crate) fn started(followers: usize, write_quorum: usize, settings: &[(&str, &str)]) -> Durable {
        let mut durable = Durable::new(followers, write_quorum, settings);
        durable.start_all();
        durable
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        self.cluster.all()
    }

    pub(crate) fn leader(&self) -> &Process {
        &self.cluster.nodes[0]
    }

    pub(crate) fn directory(&self, follower: usize) -> PathBuf {
        self.folder.path().join(format!("f{follower}"))
    }

    /// Puts the followers on disks that forget what is not synced.
    pub(crate) fn forgetful(&mut self) -> Vec<ForgetfulDisk> {
        let followers = 1..self.cluster.nodes.len();
        let under = |nth| {
            let directory = self.directory(nth);
            ForgetfulDisk::under(&mut self.cluster.nodes[nth], &directory, &format!("notes{nth}"))
        };
        followers.map(under).collect()
    }

    pub(crate) fn start_all(&mut self) {
        self.cluster.nodes.iter_mut().rev().for_each(Process::start);
        self.cluster.wait_whole(0);
    }

    pub(crate) fn stop_all(&mut self) {
        self.cluster.nodes.iter().for_each(Process::terminate);
        self.cluster.nodes.iter_mut().for_each(|node| assert!(node.exit().success()));
    }

    pub(crate) fn kill_all(&mut self) {
        self.cluster.kill(&self.all());
    }
}
