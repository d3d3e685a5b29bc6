//! Clusters with Consul's API, and requests to it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::files::Folder;
use super::processes::{Cluster, Process};
use super::raw::{Raw, exchange};

/// Three nodes of either mode, with disks.
pub(crate) struct Consul {
    pub(crate) cluster: Cluster,
    /// Dropped after the nodes.
    _folder: Folder,
}

impl Consul {
    /// Runs a test in each mode.
    pub(crate) fn in_both_modes(settings: &[(&str, &str)], test: impl Fn(&mut Consul)) {
        ["quorum", "raft"].into_iter().for_each(|mode| test(&mut Consul::start(mode, settings)));
    }

    pub(crate) fn start(mode: &str, settings: &[(&str, &str)]) -> Consul {
        let (folder, settings) = (Folder::new(), [&[("CONSUL_API", "1")], settings].concat());
        let mut cluster = match mode {
            "raft" => Cluster::members(3, folder.path(), &settings),
            _ => Cluster::with_disks(2, 1, folder.path(), &settings),
        };
        cluster.nodes.iter_mut().for_each(Process::start);
        let consul = Consul { cluster, _folder: folder };
        consul.leader();
        consul
    }

    pub(crate) fn leader(&self) -> usize {
        self.cluster.leader_of_all()
    }

    pub(crate) fn follower(&self) -> &Process {
        &self.cluster.nodes[(self.leader() + 1) % 3]
    }
}

/// `line` is the method and the target.
pub(crate) fn ask(node: &Process, line: &str, body: &str) -> Raw {
    exchange(node.addr(), line, "", body)
}

/// The body of a request that succeeds.
#[track_caller]
pub(crate) fn done(node: &Process, line: &str, body: &str) -> Value {
    let response = ask(node, line, body);
    assert_eq!(response.status, 200, "{line}: {response:?}");
    response.json()
}

/// Creates a session, and returns its ID.
pub(crate) fn session(node: &Process, fields: &str) -> String {
    done(node, "PUT /v1/session/create", fields)["ID"].as_str().unwrap().to_owned()
}

pub(crate) fn index_of(response: &Raw) -> u64 {
    response.header("x-consul-index").unwrap_or_else(|| panic!("{response:?}")).parse().unwrap()
}

/// The value of an entry.
pub(crate) fn text_of(entry: &Value) -> String {
    String::from_utf8(STANDARD.decode(entry["Value"].as_str().unwrap_or_default()).unwrap()).unwrap()
}
