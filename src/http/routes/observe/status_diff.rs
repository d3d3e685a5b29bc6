//! The events named `event` of `/api/events`: the differences between two states of a node.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

use crate::http::Api;
use crate::reason::Unavailable;
use crate::replication::status::{ClusterView, NodeState, NodeView, Role};
use crate::wire::Fault;

/// Something that has happened.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Happening {
    kind: &'static str,
    node_id: Option<String>,
    message: String,
    unix_ms: u64,
}

/// The state of the cluster as a node knows it at one moment.
pub(crate) struct Observed {
    /// Its cluster.
    pub status: ClusterView,
    /// The faults of a leader's messages that were set by hand, by the name of the other node.
    faults: Vec<(String, Fault)>,
    /// Why it would refuse a write.
    refusal: Option<Unavailable>,
}

impl Observed {
    /// The state that the node knows now.
    pub(crate) fn now(api: &Api) -> Observed {
        let status = api.status();
        let faults = if status.role == Role::Leader { api.faults_of(&status) } else { Vec::new() };
        Observed { status, faults, refusal: api.replication.takes_writes().err() }
    }

    /// The changes since `before`.
    pub(crate) fn since(&self, before: &Observed) -> Vec<Happening> {
        let mut happened = Vec::new();
        let mut add = |kind, node_id, message| {
            let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let unix_ms = u64::try_from(since_1970.as_millis()).unwrap_or_default();
            happened.push(Happening { kind, node_id, message, unix_ms });
        };
        compare_clusters(&before.status, &self.status, &mut add);
        compare_faults(&before.faults, &self.faults, &mut add);
        let reason = |observed: &Observed| observed.refusal.as_ref().map(|refusal| refusal.reason);
        if reason(before) != reason(self) {
            match &self.refusal {
                Some(Unavailable { reason, message }) => {
                    add("refusing", None, format!("writes are rejected ({reason}): {message}"));
                }
                None => add("accepting", None, "writes are accepted again".to_owned()),
            }
        }
        happened
    }
}

/// Takes the kind of an event, the node that it is about, and the message.
type Add<'a> = dyn FnMut(&'static str, Option<String>, String) + 'a;

fn compare_clusters(before: &ClusterView, now: &ClusterView, add: &mut Add<'_>) {
    if before.leader != now.leader || before.role != now.role {
        let message = match &now.leader {
            Some(leader) => format!("{leader} leads"),
            None => "no leader is known".to_owned(),
        };
        add("leader", None, message);
    }
    if before.write_quorum != now.write_quorum {
        let quorum = now.write_quorum.map_or("unknown".to_owned(), |quorum| quorum.to_string());
        add("config", None, format!("the write quorum is {quorum} now"));
    }
    for node in &now.nodes {
        let name = |node: &NodeView| node.name().to_owned();
        let Some(old) = before.nodes.iter().find(|old| old.url == node.url) else {
            add("up", Some(name(node)), format!("{} is a member now", name(node)));
            continue;
        };
        if old.state == node.state {
            continue;
        }
        let because = node.problem.as_ref().map_or(String::new(), |problem| format!(": it {problem}"));
        let (kind, what) = match node.state {
            NodeState::Up => ("up", "is up"),
            NodeState::CatchingUp => ("resync", "is being brought up to date"),
            NodeState::Down => ("down", "is down"),
            NodeState::Unknown => continue,
        };
        add(kind, Some(name(node)), format!("{} {what}{because}", name(node)));
    }
    for old in before.nodes.iter().filter(|old| now.nodes.iter().all(|node| node.url != old.url)) {
        add("down", old.node_id.clone(), format!("{} is no longer a member", old.url));
    }
}

fn compare_faults(before: &[(String, Fault)], now: &[(String, Fault)], add: &mut Add<'_>) {
    for (name, fault) in now.iter().filter(|set| !before.contains(set)) {
        add("fault", Some(name.clone()), format!("messages to {name} {fault}"));
    }
    for (name, _) in before.iter().filter(|(name, _)| now.iter().all(|(other, _)| other != name)) {
        add("healed", Some(name.clone()), format!("messages to {name} are sent as usual again"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::status::led;

    #[test]
    fn each_change_of_a_node_is_told() {
        use NodeState::{CatchingUp, Down, Up};
        let told = |before: NodeState, now: NodeState| {
            let mut happened = Vec::new();
            let mut add = |kind, _, message| happened.push((kind, message));
            compare_clusters(&led(1, &[Up, before]), &led(1, &[Up, now]), &mut add);
            happened
        };
        assert_eq!(told(Up, Down), [("down", "http://node2:1 is down".to_owned())]);
        assert_eq!(
            told(Down, CatchingUp),
            [("resync", "http://node2:1 is being brought up to date".to_owned())]
        );
        assert_eq!(told(CatchingUp, Up), [("up", "http://node2:1 is up".to_owned())]);
        assert_eq!(told(Up, Up), []);
    }
}
