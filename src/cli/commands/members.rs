//! `quorate members` and `quorate transfer`: who belongs to a raft cluster, and changes of that, followed to their end.
//!
//! A change is sent to the leader, wherever it was asked for. Progress goes to stderr. If the answer does not say what came
//! of it, the list of members does, as long as `--timeout` lasts; after that the outcome is unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cli::output::{printable, remark, table};
use crate::cli::remote::{Effect, NodeRequest, QueryParams, Target, ask, not_understood, refused};
use crate::cli::{CliError, print};
use crate::config::format_duration;
use crate::wire::{HttpClient, PeerUrl, Response};

/// `--timeout` of a change, if it is not given: a newcomer receives all of the data first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two looks at the list of members.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The longest wait for the list of one node while a change is followed: the next one may be quicker.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum Action {
    /// List the members, and their states unless all are up; this is the default
    List,
    /// Add a running node that belongs to no cluster yet, and wait until it votes or is a read replica
    Join {
        /// The address of the node, as the leader reaches it
        #[arg(id = "node_url", value_name = "NODE_URL", value_parser = PeerUrl::parse_node)]
        node: PeerUrl,
    },
    /// Remove a member permanently, if a majority of the others responds
    Remove {
        /// The member: its name or its storage id
        node: String,
    },
}

#[derive(Args)]
pub(crate) struct TransferArgs {
    /// The member that is to become the leader: its name or its storage id
    node: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Members {
    members: Vec<MemberFields>,
    term: u64,
}

impl Members {
    fn leader(&self) -> Option<&MemberFields> {
        self.members.iter().find(|member| member.is_leader)
    }
}

/// The response to a transfer.
#[derive(Deserialize)]
struct TransferBegun {
    term: u64,
}

#[derive(Deserialize, Clone, PartialEq)]
struct MemberFields {
    node_id: String,
    url: String,
    client_url: Option<String>,
    kind: String,
    #[serde(default)]
    replica: bool,
    is_leader: bool,
    storage_id: u64,
    /// Only in the list of members.
    state: Option<String>,
}

impl MemberFields {
    fn is(&self, name: &str) -> bool {
        self.node_id == name || self.storage_id.to_string() == name
    }

    fn votes(&self) -> bool {
        self.kind == "voter"
    }
}

pub(crate) async fn members(args: MembersArgs) -> Result<(), CliError> {
    let MembersArgs { action, target } = args;
    let target = if matches!(action, None | Some(Action::List)) { target } else { target.of_operator() };
    match action {
        None | Some(Action::List) => list(&target).await,
        Some(Action::Join { node }) => join(&MemberChange::new(target), &node).await,
        Some(Action::Remove { node }) => remove(&MemberChange::new(target), &node).await,
    }
}

async fn list(target: &Target) -> Result<(), CliError> {
    let answer = target.get("/cluster/members", QueryParams::default()).await?;
    target.finish(&answer, Effect::Read, |answer| {
        let Members { members, .. } = serde_json::from_slice(&answer.body)?;
        // Not a column: scripts take the last one for the URL.
        for member @ MemberFields { node_id, state, replica, .. } in &members {
            match state.as_deref() {
                None | Some("up") => {}
                // A learner has this state until it votes, also if it lacks no entry.
                Some("catching_up") if !member.votes() && !replica => {
                    remark(&format!("{node_id} waits for its vote: its /health says why"));
                }
                Some(state) => remark(&format!("{node_id} is {}", state.replace('_', " "))),
            }
        }
        let differs =
            |member: &MemberFields| member.client_url.as_ref().is_some_and(|url| *url != member.url);
        let has_client_urls = members.iter().any(differs);
        let head = ["NODE", "KIND", "LEADER", "STORAGE ID", "URL", "CLIENT URL"].map(String::from);
        let rows = members.into_iter().map(|member| {
            let leads = if member.is_leader { "yes" } else { "-" };
            let MemberFields { node_id, url, client_url, kind, replica, storage_id, .. } = member;
            let kind = if replica { "replica".to_owned() } else { kind };
            [node_id, kind, leads.into(), storage_id.to_string(), url, client_url.unwrap_or_default()]
        });
        let rows = std::iter::once(head).chain(rows);
        Ok(match has_client_urls {
            true => table(&rows.collect::<Vec<_>>()),
            false => table(&rows.map(|[a, b, c, d, e, _]| [a, b, c, d, e]).collect::<Vec<_>>()),
        })
    })
}

/// A change of the members on its way.
struct MemberChange {
    target: Target,
    timeout: Duration,
    deadline: Instant,
}

impl MemberChange {
    fn new(mut target: Target) -> MemberChange {
        let timeout = target.timeout.unwrap_or(CHANGE_TIMEOUT);
        target.timeout = Some(timeout);
        MemberChange { target, timeout, deadline: Instant::now() + timeout }
    }

    async fn send(&self, request: &NodeRequest<'_>) -> Result<Response, CliError> {
        Ok(self.target.send_to_leader(request).await?.1)
    }

    /// The members as one of the nodes knows them now. While they change, no answer is no reason to give up.
    async fn look(&self) -> Option<Members> {
        let client =
            HttpClient::with(self.timeout.min(POLL_TIMEOUT), self.target.credentials().ok()?).ok()?;
        for url in &self.target.urls {
            if let Ok(answer) = ask(&client, url, &NodeRequest::get("/cluster/members")).await
                && let Ok(members) = serde_json::from_slice(&answer.body)
            {
                return Some(members);
            }
        }
        None
    }

    /// Waits until `is_done` holds for the members, and returns them. Each time that `tell` says something new, it is shown.
    async fn watch(
        &self,
        is_done: impl Fn(&Members) -> bool,
        tell: impl Fn(&[MemberFields]) -> Option<String>,
    ) -> Members {
        let mut printed = None;
        loop {
            if let Some(list) = self.look().await {
                let news = tell(&list.members);
                if news.is_some() && news != printed {
                    remark(news.as_deref().unwrap_or_default());
                    printed = news;
                }
                if is_done(&list) {
                    return list;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the end of a change: the answer as it is, or what was done.
    fn finish(&self, answer: &Response, done: &str) -> Result<(), CliError> {
        self.target.finish(answer, Effect::Change, |_| Ok(printable(&format!("{done}\n"))))
    }

    /// Waits until the members show the result of a change whose own answer does not say it, and prints that.
    async fn settle(
        &self,
        unknown: CliError,
        done: impl Fn(&[MemberFields]) -> Option<String>,
    ) -> Result<(), CliError> {
        let reason = unknown.message().lines().next().unwrap_or_default();
        remark(&format!("{reason}; checking the members"));
        match timeout_at(self.deadline, self.watch(|list| done(&list.members).is_some(), |_| None)).await {
            Ok(list) => print(&printable(&format!("{}\n", done(&list.members).unwrap_or_default()))),
            Err(_) => Err(unknown),
        }
    }
}

/// The error that an answer means; a member that is not there is a kind of its own.
fn failure_of(answer: &Response) -> CliError {
    match refused(answer, Effect::Change) {
        CliError::Failed(message) if answer.code() == "not_found" => CliError::NoSuchKey(message),
        other => other,
    }
}

async fn join(change: &MemberChange, node: &PeerUrl) -> Result<(), CliError> {
    let body = BTreeMap::from([("url", node.as_str())]);
    let request = NodeRequest::post("/cluster/members", QueryParams::default(), &body)?;
    remark(&format!("asking the leader to add {node}"));
    let of = |members: &[MemberFields]| members.iter().find(|member| member.url == node.as_str()).cloned();
    let tell = |members: &[MemberFields]| {
        of(members).map(|member| match member.votes() {
            true => format!("{} votes", member.node_id),
            false if member.replica => format!("{} is a read replica and receives the log", member.node_id),
            false => format!("{} is a learner and receives the log", member.node_id),
        })
    };
    let sent = tokio::select! {
        sent = change.send(&request) => sent,
        _ = change.watch(|_| false, tell) => return Ok(()),
    };
    let unknown = match sent {
        Ok(answer) if answer.is_success() => {
            #[derive(Deserialize)]
            struct Added {
                member: MemberFields,
            }
            let Added { member } = serde_json::from_slice(&answer.body)
                .map_err(|error| not_understood(&answer, &error, Effect::Change))?;
            let what = if member.replica { "a read replica" } else { "a member and votes" };
            let done = format!("{} is {what} (storage id {})", member.node_id, member.storage_id);
            return change.finish(&answer, &done);
        }
        Ok(answer) => failure_of(&answer),
        Err(error) => error,
    };
    match unknown {
        unknown @ CliError::UnknownOutcome(_) => {
            let done = |members: &[MemberFields]| match of(members)? {
                member if member.replica => Some(format!("{node} is a read replica")),
                member => member.votes().then(|| format!("{node} is a member and votes")),
            };
            change.settle(unknown, done).await
        }
        failure => Err(failure),
    }
}

async fn remove(change: &MemberChange, node: &str) -> Result<(), CliError> {
    let path = ["cluster", "members", node];
    remark(&format!("asking the leader to remove {node}"));
    let done = format!("{node} is no longer a member: stop it, if it still runs");
    let unknown = match change.send(&NodeRequest::Delete { path: &path }).await {
        Ok(answer) if answer.is_success() => return change.finish(&answer, &done),
        Ok(answer) => failure_of(&answer),
        Err(error) => error,
    };
    match unknown {
        unknown @ CliError::UnknownOutcome(_) => {
            let is_gone = |members: &[MemberFields]| !members.iter().any(|member| member.is(node));
            change.settle(unknown, |members| is_gone(members).then(|| done.clone())).await
        }
        failure => Err(failure),
    }
}

pub(crate) async fn transfer(args: TransferArgs) -> Result<(), CliError> {
    let TransferArgs { node, target } = args;
    let change = MemberChange::new(target.of_operator());
    let body = BTreeMap::from([("to", &node)]);
    remark(&format!("asking the leader to transfer leadership to {node}"));
    let request = NodeRequest::post("/cluster/leader", QueryParams::default(), &body)?;
    let answer = match change.send(&request).await {
        Ok(answer) if answer.is_success() => Some(answer),
        Ok(answer) => match failure_of(&answer) {
            CliError::UnknownOutcome(_) => None,
            failure => return Err(failure),
        },
        Err(CliError::UnknownOutcome(_)) => None,
        Err(failure) => return Err(failure),
    };

    // The response comes when the transfer begins. It is over once the target leads, or any member in a later term.
    let begun = answer.as_ref().and_then(|answer| serde_json::from_slice::<TransferBegun>(&answer.body).ok());
    let is_over = |list: &Members| {
        let is_later = begun.as_ref().is_some_and(|begun| list.term > begun.term);
        list.leader().is_some_and(|leader| leader.is(&node) || is_later)
    };
    let tell = |members: &[MemberFields]| match members.iter().find(|member| member.is_leader) {
        None => Some("no leader is known yet".into()),
        Some(leader) if leader.is(&node) => None,
        Some(leader) => Some(format!("{} leads", leader.node_id)),
    };
    let Ok(list) = timeout_at(change.deadline, change.watch(is_over, tell)).await else {
        return Err(CliError::UnknownOutcome(printable(&format!(
            "{node} is not the leader after {}: it may still become it, or another member may; see `quorate members`",
            format_duration(change.timeout)
        ))));
    };

    if let Some(winner) = list.leader().filter(|leader| !leader.is(&node)) {
        // Scripts know this exit code for every transfer that has begun and not succeeded.
        return Err(CliError::UnknownOutcome(printable(&format!(
            "{node} did not take over, and {} was elected; see `quorate members`, and try again",
            winner.node_id
        ))));
    }
    match answer {
        Some(answer) => change.finish(&answer, &format!("{node} is the leader")),
        None => print(&printable(&format!("{node} is the leader\n"))),
    }
}
