//! The contents of the directory of `quorate cluster`: its members' ports. Written when a cluster is ready, read before the
//! next one is started there, so that a start that cannot work is refused at once.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LocalCluster, Ports};
use crate::mode::Mode;

/// The file in the folder.
fn file(mode: Mode) -> &'static str {
    match mode {
        Mode::Raft => "cluster.json",
        Mode::Quorum => "quorum-cluster.json",
    }
}

fn afresh(folder: &Path) -> String {
    format!("To begin afresh, delete {}, or use --temporary or another --data", folder.display())
}

/// The members of a folder.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holding {
    /// The port of each.
    pub(super) ports: Vec<u16>,
}

/// Reads what the folder holds; `None` if no cluster has been ready there. Fails if that cannot be read.
pub(super) fn read(folder: &Path, mode: Mode) -> Result<Option<Holding>, String> {
    let other = if mode == Mode::Raft { Mode::Quorum } else { Mode::Raft };
    if folder.join(file(other)).exists() {
        return Err(format!(
            "{} holds a cluster of --mode {other}: say that. {}",
            folder.display(),
            afresh(folder)
        ));
    }
    let path = folder.join(file(mode));
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
    };
    let holding = serde_json::from_slice(&text);
    holding.map(Some).map_err(|error| {
        format!("{} cannot be parsed ({error}): remove it if the directory is right", path.display())
    })
}

/// Records what this cluster keeps in the folder.
pub(super) fn write(folder: &Path, mode: Mode, cluster: &LocalCluster) -> Result<(), String> {
    let port = |url: &crate::wire::PeerUrl| url.authority().rsplit_once(':')?.1.parse().ok();
    let ports: Vec<u16> =
        std::iter::once(&cluster.leader).chain(&cluster.followers).filter_map(port).collect();
    let holding = Holding { ports };
    let path = folder.join(file(mode));
    let text = serde_json::to_vec(&holding).map_err(|error| error.to_string())?;
    std::fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

impl Holding {
    /// Refuses to start fewer members than the folder holds, or its members at other ports.
    pub(super) fn check(&self, folder: &Path, mode: Mode, nodes: usize, ports: &Ports) -> Result<(), String> {
        let afresh = afresh(folder);
        let folder = folder.display();
        if nodes < self.ports.len() && mode == Mode::Quorum {
            return Err(format!(
                "--followers {}: {folder} holds {}, and the missing ones may have the only copies of a write: leave --followers out. {afresh}",
                nodes - 1,
                self.ports.len() - 1
            ));
        }
        if nodes < self.ports.len() {
            return Err(format!(
                "--nodes {nodes}: {folder} holds {} members, and with fewer of them there may be no majority: leave --nodes \
                 out. {afresh}",
                self.ports.len()
            ));
        }
        if let Ports::From(base) = ports
            && !self.ports.iter().copied().eq((*base..=u16::MAX).take(self.ports.len()))
        {
            let held: Vec<String> = self.ports.iter().map(u16::to_string).collect();
            return Err(format!(
                "--base-port {base}: the members in {folder} know each other at the ports {}: leave --base-port out. {afresh}",
                held.join(", ")
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_ports_or_fewer_members_than_recorded_are_refused() {
        let held = Holding { ports: vec![9000, 9001, 9002] };
        let check = |nodes, ports| held.check(Path::new("d"), Mode::Raft, nodes, &ports);
        assert_eq!(check(3, Ports::From(9000)), Ok(()));
        assert_eq!(check(3, Ports::Held(held.ports.clone())), Ok(()));
        assert_eq!(check(5, Ports::From(9000)), Ok(()), "more may join");
        for (nodes, base_port, expected) in [(2, 9000, "3 members"), (3, 9100, "9000, 9001")] {
            let refused = check(nodes, Ports::From(base_port)).unwrap_err();
            assert!(refused.contains(expected), "{refused}");
        }
    }

    #[test]
    fn a_damaged_cluster_record_is_named() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path(), Mode::Raft), Ok(None));
        std::fs::write(folder.path().join(file(Mode::Raft)), "{").unwrap();
        assert!(read(folder.path(), Mode::Raft).unwrap_err().contains(file(Mode::Raft)));
    }
}
