//! Explains a wait for followers that do respond, but whose settings or data do not fit the leader's. PURE.
//!
//! The rule counts them as silent. Its advice for those, to start them or to give them up, would lose the data
//! that they hold.

use std::collections::BTreeMap;

use super::claim::{Wait, list};
use super::cluster::Cluster;
use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::replication::status::advice::start_followers;
use crate::replication::status::diagnosis::diagnose_refusal;
use crate::wire::{Refusal, RefusalReason};

/// A follower's rejection of this leader that lasts until a setting changes.
#[derive(Clone, Debug)]
pub(crate) struct Mismatch {
    problem: String,
    /// That setting is `CLUSTER_NAME`.
    is_name: bool,
}

impl Mismatch {
    /// `None` if no setting is at fault.
    pub(crate) fn of(refusal: &Refusal, is_inquiry: bool) -> Option<Mismatch> {
        let is_name = match refusal.reason {
            // An inquiry names no cluster id, so only the name can differ.
            RefusalReason::WrongCluster if is_inquiry => true,
            RefusalReason::Unauthorized | RefusalReason::NotFollower | RefusalReason::InvalidRequest => false,
            _ => return None,
        };
        Some(Mismatch { problem: diagnose_refusal(refusal), is_name })
    }
}

/// Adds to `wait` why the followers that `cluster` bars, and those with `mismatches`, cannot be used.
pub(crate) fn explain(
    wait: Wait,
    followers: &[PeerUrl],
    cluster: Option<&Cluster>,
    mismatches: &BTreeMap<PeerUrl, Mismatch>,
) -> Wait {
    let barred = cluster.into_iter().flat_map(|cluster| &cluster.barred);
    let rejecting = mismatches.iter().map(|(url, mismatch)| (url, &mismatch.problem));
    let problems: BTreeMap<&PeerUrl, &String> = barred.chain(rejecting).collect();
    let mut causes: Vec<String> = {
        let mut alike: BTreeMap<&String, Vec<&PeerUrl>> = BTreeMap::new();
        problems.iter().for_each(|(url, problem)| alike.entry(problem).or_default().push(url));
        let cause = |(problem, urls): (&String, Vec<&PeerUrl>)| match urls[..] {
            [url] => format!("{url} {problem}"),
            _ => format!("each of {} {problem}", list(urls)),
        };
        alike.into_iter().map(cause).collect()
    };
    let is_name = |url: &PeerUrl| {
        let is_misnamed = cluster.is_some_and(|cluster| cluster.misnamed.contains(url));
        is_misnamed.then_some(true).or_else(|| Some(mismatches.get(url)?.is_name))
    };
    // One that was taken out of `FOLLOWERS` may be a stranger at an old address, and has to be given up.
    let kinds = Vec::from_iter(wait.missing.iter().filter(|url| followers.contains(url)).filter_map(is_name));
    if kinds.is_empty() {
        causes.push(wait.why.cause);
        return Wait { why: Obstacle::new(causes.join("; "), wait.why.advice), ..wait };
    }
    let setting = if kinds.contains(&false) { "settings" } else { "CLUSTER_NAME" };
    let accepting = cluster.map(|cluster| &cluster.answers);
    let remedy = match accepting.is_some_and(BTreeMap::is_empty) {
        true => format!("Restart the leader with its followers' {setting}"),
        false => format!("Give the leader and its followers the same {setting}"),
    };
    let responds =
        |url: &PeerUrl| problems.contains_key(url) || accepting.is_some_and(|all| all.contains_key(url));
    let start = match list(wait.missing.iter().filter(|url| !responds(url))) {
        silent if silent.is_empty() => silent,
        silent => format!(" {}", start_followers(&silent)),
    };
    let advice = format!(
        "{remedy}, or correct FOLLOWERS. A follower without a directory loses its data if it restarts.{start}"
    );
    Wait { why: Obstacle::new(causes.join("; "), advice), ..wait }
}
