//! The settings of raft mode. Pure.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::check::{EXPECT_NODES_MAX, MINUTE, NodeRole, SHORTEST};
use super::raw::names::*;
use super::values::Check;
use super::{MemberConfig, Synchronous};
use crate::address::PeerUrl;
use crate::input::QuorumSize;
use crate::units::format_duration;

impl Check<'_> {
    /// The settings of raft mode; in quorum mode only their form is checked.
    pub(super) fn member(
        &mut self,
        role: Option<NodeRole>,
        data_dir: PathBuf,
        heartbeat: Duration,
    ) -> MemberConfig {
        let peers = self.given(&PEERS).map(|text| self.addresses(&PEERS, text, "member")).unwrap_or_default();
        let bootstrap = self.switch(&BOOTSTRAP);
        let expect_nodes =
            self.given(&EXPECT_NODES).map(|_| self.number(&EXPECT_NODES, 1..=EXPECT_NODES_MAX));
        let election_timeout_min = self.duration(&ELECTION_TIMEOUT_MIN, SHORTEST..=MINUTE);
        let election_timeout_max = self.duration(&ELECTION_TIMEOUT_MAX, SHORTEST..=MINUTE);
        let snapshot_every = self.number(&SNAPSHOT_EVERY, 10..=10_000_000);
        let snapshot_every_bytes = self.snapshot_every_bytes();
        let unsynced_max_bytes = self.size(&UNSYNCED_MAX_BYTES, 1 << 16..=64 << 30);
        let synchronous = match self.given(&SYNCHRONOUS).unwrap_or(SYNCHRONOUS.default) {
            "normal" => Synchronous::Normal,
            "off" => Synchronous::Off,
            other => {
                if other != "full" {
                    self.reject(&SYNCHRONOUS, "it must be full, normal or off");
                }
                Synchronous::Full
            }
        };
        if role == Some(NodeRole::Member) {
            let longest = format_duration(election_timeout_max);
            self.rule([&ELECTION_TIMEOUT_MIN, &ELECTION_TIMEOUT_MAX], election_timeout_min < election_timeout_max, || {
                let problem =
                    format!("it must be below ELECTION_TIMEOUT_MAX, which is {longest}: members must not all stand for election at once");
                (problem, format_duration(election_timeout_max / 2))
            });
            let shortest = format_duration(election_timeout_min);
            self.rule([&HEARTBEAT_INTERVAL, &ELECTION_TIMEOUT_MIN], heartbeat < election_timeout_min, || {
                let problem = format!(
                    "it must be below ELECTION_TIMEOUT_MIN, which is {shortest}, or members stand for election between two heartbeats"
                );
                (problem, format_duration(election_timeout_min / 3))
            });
        }
        // Its form has been checked already, for either mode.
        let write_quorum = self.given(&WRITE_QUORUM).and_then(|text| text.parse::<QuorumSize>().ok());
        MemberConfig {
            data_dir,
            peers,
            bootstrap,
            expect_nodes,
            write_quorum: write_quorum.map(|quorum| quorum.of(usize::MAX)),
            election_timeout_min,
            election_timeout_max,
            snapshot_every,
            snapshot_every_bytes,
            unsynced_max_bytes,
            synchronous,
        }
    }

    pub(super) fn snapshot_every_bytes(&mut self) -> u64 {
        self.size(&SNAPSHOT_EVERY_BYTES, 1 << 16..=1 << 40) as u64
    }

    /// A read replica only ever joins a raft cluster.
    pub(super) fn voter(&mut self, role: Option<NodeRole>, member: &MemberConfig) {
        if self.switch(&VOTER) || role.is_none() {
            return;
        }
        let (problem, example) = match () {
            () if role != Some(NodeRole::Member) => {
                ("read replicas need MODE=raft; in quorum mode, add a follower", "VOTER=1".to_owned())
            }
            () if self.given(&PEERS).is_none() => (
                "a read replica never forms a cluster: name members of one in PEERS",
                format!("PEERS={}", PEERS.example),
            ),
            () if member.bootstrap => {
                ("a read replica never forms a cluster", "VOTER=0 without BOOTSTRAP".to_owned())
            }
            () if self.given(&RESTORE_FROM).is_some() => (
                "a read replica gets its data from its cluster: restore on a voter",
                "VOTER=0 without RESTORE_FROM".to_owned(),
            ),
            () => return,
        };
        self.errors.push_with(&VOTER, self.given(&VOTER), problem, example);
    }

    /// `PEERS` must lead to all of the voters that `EXPECT_NODES` counts. It may name more nodes: only their responses show whether those
    /// are read replicas.
    pub(super) fn expected_nodes(
        &mut self,
        role: Option<NodeRole>,
        member: &MemberConfig,
        host: IpAddr,
        port: u16,
        advertise: Option<&PeerUrl>,
    ) {
        let Some(expected) = member.expect_nodes.filter(|_| role == Some(NodeRole::Member)) else { return };
        if self.errors.has(&EXPECT_NODES) || self.errors.has(&PEERS) || !self.switch(&VOTER) {
            return;
        }
        if member.bootstrap {
            let problem = "it says when to form a cluster, and BOOTSTRAP=1 as well: set one of them";
            let example = format!("EXPECT_NODES={expected} without BOOTSTRAP");
            self.errors.push_with(&EXPECT_NODES, self.given(&EXPECT_NODES), problem, example);
            return;
        }
        let bound = PeerUrl::parse(&std::net::SocketAddr::new(host, port).to_string()).ok();
        let own = advertise.cloned().or(bound);
        let named = member.peers.len() as u64;
        let has_own = own.as_ref().is_some_and(|own| member.peers.contains(own));
        let nodes = named + u64::from(!has_own);
        if expected > nodes && PeerUrl::shared_name(&member.peers, own.as_ref()).is_none() {
            let problem = format!(
                "PEERS names {named} nodes{}: it must be {nodes}, or PEERS must name all of the others",
                if has_own { ", this one included" } else { " besides this one" }
            );
            // Who asks for more nodes than are named has forgotten some. A smaller number would form a cluster of each group.
            let names: Vec<String> = (1..=expected).map(|n| format!("node{n}:5000")).collect();
            let example = format!("PEERS={}", names.join(","));
            self.errors.push_with(&EXPECT_NODES, self.given(&EXPECT_NODES), problem, example);
        }
    }
}
