//! The settings of raft mode. Pure.

use std::net::IpAddr;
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
        node_id: &str,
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
        let data_dir = self.given(&DATA_DIR).map_or_else(|| format!("./data/{node_id}"), str::to_owned);
        // Its form has been checked already, for either mode.
        let write_quorum = self.given(&WRITE_QUORUM).and_then(|text| text.parse::<QuorumSize>().ok());
        MemberConfig {
            data_dir: data_dir.into(),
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

    /// `EXPECT_NODES` counts this node and all that `PEERS` names: with fewer there could be two groups of that size, and two
    /// clusters.
    pub(super) fn expected_nodes(
        &mut self,
        role: Option<NodeRole>,
        member: &MemberConfig,
        host: IpAddr,
        port: u16,
        advertise: Option<&PeerUrl>,
    ) {
        let Some(expected) = member.expect_nodes.filter(|_| role == Some(NodeRole::Member)) else { return };
        if self.errors.has(&EXPECT_NODES) || self.errors.has(&PEERS) {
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
        // PEERS may name this node by another name: that shows when the nodes see each other.
        let fits = expected == named + u64::from(!has_own) || (expected == named && named > 0);
        if !fits {
            let nodes = named + u64::from(!has_own);
            let problem = format!(
                "PEERS names {named} nodes{}: it must be {nodes}, or PEERS must name all of the others",
                if has_own { ", this one included" } else { " beside this one" }
            );
            // Who asks for more nodes than are named has forgotten some. A smaller number would form a cluster of each group.
            let example = match expected > nodes {
                true => {
                    let names: Vec<String> = (1..=expected).map(|n| format!("node{n}:5000")).collect();
                    format!("PEERS={}", names.join(","))
                }
                false => format!("EXPECT_NODES={nodes}"),
            };
            self.errors.push_with(&EXPECT_NODES, self.given(&EXPECT_NODES), problem, example);
        }
    }
}
