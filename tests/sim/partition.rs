//! Partial and one-way partitions: which calls between which nodes fail.

use std::collections::BTreeMap;

use quorate::address::PeerUrl;
use quorate::wire::Cut;

use crate::network::{Addressee, Network};

/// The cut calls, by caller and callee. Calls in the other direction are not affected.
#[derive(Debug, Default)]
pub struct Partition(BTreeMap<(usize, usize), Cut>);

impl Partition {
    /// Cuts the calls among `nodes` nodes at random, in either direction, except between those that stay `connected`.
    pub fn draw(
        rng: &mut fastrand::Rng,
        nodes: usize,
        connected: impl Fn(usize, usize) -> bool,
    ) -> Partition {
        let mut partition = Partition::default();
        for (a, b) in pairs(nodes).filter(|(a, b)| !connected(*a, *b)) {
            let cuts = [Cut::None, Cut::To, Cut::From, Cut::Both];
            partition.cut_calls(a, b, cuts[rng.usize(..cuts.len())]);
            partition.cut_calls(b, a, cuts[rng.usize(..cuts.len())]);
        }
        partition
    }

    /// Cuts all links among `nodes` nodes, except between those that stay `connected`.
    pub fn keeping(nodes: usize, connected: impl Fn(usize, usize) -> bool) -> Partition {
        let mut partition = Partition::default();
        pairs(nodes).filter(|(a, b)| !connected(*a, *b)).for_each(|(a, b)| partition.cut_link(a, b));
        partition
    }

    pub fn cut_calls(&mut self, caller: usize, callee: usize, cut: Cut) {
        self.0.insert((caller, callee), cut);
    }

    /// Loses all that `from` sends to `to`: requests and responses.
    pub fn cut_packets(&mut self, from: usize, to: usize) {
        self.cut_calls(from, to, Cut::To);
        self.cut_calls(to, from, Cut::From);
    }

    pub fn cut_link(&mut self, a: usize, b: usize) {
        self.cut_calls(a, b, Cut::Both);
        self.cut_calls(b, a, Cut::Both);
    }

    /// Whether each of the two can call the other.
    pub fn connects(&self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].iter().all(|call| self.0.get(call).is_none_or(|cut| *cut == Cut::None))
    }

    /// Lasts until the network is mended. `urls` has the address of each node.
    pub fn begin<Node: Addressee>(&self, network: &Network<Node>, urls: &[PeerUrl]) {
        self.0.iter().for_each(|((from, to), cut)| network.cut_calls(&urls[*from], &urls[*to], *cut));
    }
}

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).flat_map(move |a| (a + 1..nodes).map(move |b| (a, b)))
}
