//! `quorate status` and `quorate health`: the state of nodes, as a table or as an exit code.
//!
//! The leader knows its followers and how far they lag. Each follower is asked as well, because a node that the leader
//! reports as down may be running but cut off. It knows the fields of `/health`, but no types of the server.

use std::collections::BTreeMap;

use clap::Args;
use futures::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::cli::output::{printable, table};
use crate::cli::target::{
    BaseUrl, Effect, NodeRequest, QueryParams, Target, as_line, check_details, is_success, not_understood,
    refused,
};
use crate::cli::{CliError, print};
use crate::wire::{HttpClient, HttpResponse};

/// Arguments of `status`.
#[derive(Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    target: Target,
}

/// The fields of `/health` that the table needs. All may be missing: an older or younger node is still shown.
#[derive(Deserialize, Default)]
#[serde(default)]
struct HealthFields {
    status: Option<String>,
    node_id: Option<String>,
    role: Option<String>,
    version: Option<u64>,
    epoch: Option<String>,
    term: Option<u64>,
    leader_id: Option<String>,
    commit_index: Option<u64>,
    last_applied: Option<u64>,
    write_quorum: Option<u64>,
    leader: Option<String>,
    leader_client_url: Option<String>,
    writes: Option<WritesFields>,
    message: Option<String>,
    followers: Vec<FollowerFields>,
    recovery: Option<RecoveryFields>,
    build: Option<BuildFields>,
    state_hash: StateHashFields,
    /// The address at which it has responded.
    #[serde(skip)]
    reached_at: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct WritesFields {
    headline: String,
    detail: String,
    advice: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct StateHashFields {
    mismatches: Vec<MismatchFields>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct MismatchFields {
    node_id: String,
    url: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct BuildFields {
    version: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct FollowerFields {
    node_id: Option<String>,
    url: String,
    client_url: Option<String>,
    replica: bool,
    state: Option<String>,
    lag: Option<u64>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RecoveryFields {
    epoch: String,
    /// Absent in older nodes, which always spoke of a loss.
    overdue: Option<bool>,
    message: String,
}

pub(crate) async fn status(args: StatusArgs) -> Result<(), CliError> {
    let client = args.target.client()?;
    let (mut url, mut answer) = args.target.send(&NodeRequest::get("/health")).await?;
    if !is_success(&answer) {
        return Err(refused(&answer, Effect::Read));
    }
    check_details(&answer)?;
    let mut health: HealthFields = parse(&answer)?;
    // A follower knows where its leader is. If that one does not answer, the follower's own view is shown.
    if let Some(leader) = health.leader.clone() {
        let is_leader = |found: &HealthFields| found.role.as_deref() == Some("leader");
        match reach(&client, health.leader_client_url.as_deref(), &leader, is_leader).await {
            Ok(led) => (url, answer, health) = led,
            Err(error) => {
                let reason = error.message().lines().next().unwrap_or_default();
                // What to do about a mismatch stays true without the leader.
                let own = health.message.take().filter(|_| !health.state_hash.mismatches.is_empty());
                let own = own.map(|own| format!("; {own}")).unwrap_or_default();
                health.message = Some(format!("its leader does not answer: {reason}{own}"));
            }
        }
    }
    if args.target.json {
        return print(&as_line(&answer));
    }
    let asked = health.followers.iter().map(async |follower| {
        let is_it = |found: &HealthFields| found.node_id == follower.node_id;
        let (url, _, own) = reach(&client, follower.client_url.as_deref(), &follower.url, is_it).await?;
        Ok::<_, CliError>(HealthFields { reached_at: Some(url.to_string()), ..own })
    });
    let own: Vec<Option<HealthFields>> = join_all(asked).await.into_iter().map(Result::ok).collect();
    print(&(describe(&url, &health, &own) + &versions(std::iter::once(&health).chain(own.iter().flatten()))))
}

/// A line for each version of the program, with the nodes that run it.
fn versions<'a>(nodes: impl Iterator<Item = &'a HealthFields>) -> String {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        // The only version that does not name itself.
        let version = node.build.as_ref().map_or("0.1.0", |build| &build.version);
        names.entry(version).or_default().push(node.node_id.as_deref().unwrap_or("-"));
    }
    names.iter().fold("\n".to_owned(), |text, (version, names)| {
        format!("{text}quorate {version} runs on {}\n", names.join(", "))
    })
}

/// The address at which a node has responded, its response, and the fields of that.
type Reached<Fields> = (BaseUrl, HttpResponse, Fields);

/// Asks a node at its address for clients, and else at the one among the nodes. In a container the first may lead nowhere, or to another
/// node, which `is_it` tells.
pub(super) async fn reach<Fields: DeserializeOwned>(
    client: &HttpClient,
    client_url: Option<&str>,
    url: &str,
    is_it: impl Fn(&Fields) -> bool,
) -> Result<Reached<Fields>, CliError> {
    if let Some(client_url) = client_url.filter(|client_url| *client_url != url)
        && let Ok(reached) = fetch::<Fields>(client, client_url).await
        && is_it(&reached.2)
    {
        return Ok(reached);
    }
    fetch(client, url).await
}

async fn fetch<Fields: DeserializeOwned>(
    client: &HttpClient,
    url: &str,
) -> Result<Reached<Fields>, CliError> {
    let url = BaseUrl::parse(&client.credentials().url(url)).map_err(CliError::Failed)?;
    let answer = NodeRequest::get("/health").send(client, &url).await?;
    if !is_success(&answer) {
        return Err(refused(&answer, Effect::Read));
    }
    let health = parse(&answer)?;
    Ok((url, answer, health))
}

pub(super) fn parse<Fields: DeserializeOwned>(answer: &HttpResponse) -> Result<Fields, CliError> {
    serde_json::from_slice(&answer.body).map_err(|error| not_understood(answer, &error, Effect::Read))
}

/// The table, and below it what a person should know. `own` is what each follower says, if it answers.
fn describe(url: &BaseUrl, health: &HealthFields, own: &[Option<HealthFields>]) -> String {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    let number = |number: Option<u64>| number.map_or_else(|| "-".into(), |number| number.to_string());
    // Names may repeat, and the asked node may be known under another address than the one that was used.
    let mismatches = &health.state_hash.mismatches;
    let is_followers = |url: &String| health.followers.iter().any(|follower| follower.url == *url);
    let differs = mismatches
        .iter()
        .any(|node| Some(&node.node_id) == health.node_id.as_ref() && !is_followers(&node.url));
    let mut rows = vec![["NODE", "ROLE", "STATE", "VERSION", "LAG", "URL"].map(String::from)];
    rows.push([
        or_dash(&health.node_id),
        or_dash(&health.role),
        or_dash(&health.status) + if differs { ", differs" } else { "" },
        number(health.version),
        "-".into(),
        url.to_string(),
    ]);
    // A node that does not respond is shown with the kind of address that works here.
    let is_among_nodes = health.followers.iter().zip(own).any(|(follower, own)| {
        let reached_at = own.as_ref().and_then(|own| own.reached_at.as_ref());
        reached_at == Some(&follower.url) && reached_at != follower.client_url.as_ref()
    });
    for (follower, own) in health.followers.iter().zip(own) {
        let reached_at = own.as_ref().and_then(|own| own.reached_at.clone());
        let address = reached_at.or_else(|| follower.client_url.clone().filter(|_| !is_among_nodes));
        let state = match own {
            _ if mismatches.iter().any(|node| node.url == follower.url) => {
                format!("{}, differs", or_dash(&follower.state))
            }
            Some(own) if own.status.as_deref().is_some_and(|status| status != "healthy") => {
                format!("{}, {}", or_dash(&follower.state), or_dash(&own.status))
            }
            Some(_) => or_dash(&follower.state),
            None => format!("{}, no answer", or_dash(&follower.state)),
        };
        let own_id = own.as_ref().and_then(|own| own.node_id.clone());
        rows.push([
            or_dash(&own_id.or_else(|| follower.node_id.clone())),
            match follower.replica {
                true => "replica".into(),
                false => own.as_ref().and_then(|own| own.role.clone()).unwrap_or_else(|| "follower".into()),
            },
            state,
            number(own.as_ref().and_then(|own| own.version)),
            number(follower.lag),
            address.unwrap_or_else(|| follower.url.clone()),
        ]);
    }
    let mut text = table(&rows);
    if let Some(WritesFields { headline, detail, advice }) = &health.writes {
        text.push('\n');
        text.extend([headline, detail].into_iter().chain(advice).map(|line| printable(line) + "\n"));
    }
    if let Some(quorum) = health.write_quorum {
        let epoch = health.epoch.as_ref().map(|epoch| format!("; epoch {epoch}")).unwrap_or_default();
        // A raft member that does not lead knows the quorum, and not how far the others are.
        if health.term.is_none() || !health.followers.is_empty() {
            text.push_str(&format!(
                "\na write is acknowledged by {quorum} of {} followers{epoch}\n",
                health.followers.iter().filter(|follower| !follower.replica).count()
            ));
        }
    }
    if let Some(term) = health.term {
        text.push_str(&format!(
            "\nterm {term}, leader {}; the log is committed up to index {}, applied up to {}\n",
            or_dash(&health.leader_id),
            number(health.commit_index),
            number(health.last_applied)
        ));
    }
    if let Some(message) = &health.message {
        text.push_str(&format!("\n{}: {message}\n", or_dash(&health.node_id)));
    }
    // A leader that starts knows of no mismatch, and may wait for the very follower that does.
    for own in
        own.iter().flatten().filter(|own| mismatches.is_empty() && !own.state_hash.mismatches.is_empty())
    {
        text.extend(own.message.iter().map(|message| format!("\n{}: {message}\n", or_dash(&own.node_id))));
    }
    if let Some(RecoveryFields { epoch, overdue, message }) = &health.recovery {
        // The node's own message says it too, with a few words before it.
        if !health.message.as_ref().is_some_and(|said| said.ends_with(message.as_str())) {
            text.push_str(&format!("\n{message}\n"));
        }
        if overdue.unwrap_or(true) {
            text.push_str(&format!(
                "if they will never come back: quorate recover --accept-loss {epoch} --url {url}\n"
            ));
        }
    }
    text
}

/// Arguments of `health`.
#[derive(Args)]
pub(crate) struct HealthArgs {
    /// Check whether the node can do its job now, not only whether it works
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn health(args: HealthArgs) -> Result<(), CliError> {
    let path = if args.ready { "/ready" } else { "/health" };
    let answer = args.target.get(path, QueryParams::default()).await?;
    args.target.finish(&answer, Effect::Read, |answer| {
        let health: HealthFields = serde_json::from_slice(&answer.body)?;
        let state = if args.ready { "ready" } else { health.status.as_deref().unwrap_or("healthy") };
        Ok(format!("{state}\n"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_shows_all_nodes_and_what_a_leader_waits_for() {
        let health: HealthFields = serde_json::from_str(
            r#"{"status":"recovering","role":"leader","node_id":"leader","version":7,"epoch":"9-0000000000000001",
                "write_quorum":2,"message":"waits for http://b:2","followers":[
                {"node_id":"f1","url":"http://a:1","state":"up","acked_version":7,"lag":0},
                {"node_id":null,"url":"http://b:2","state":"down","acked_version":0,"lag":7}],
                "recovery":{"epoch":"8-0000000000000001","missing":["http://b:2"],"message":"waits for http://b:2"}}"#,
        )
        .unwrap();
        let own = [
            Some(HealthFields {
                node_id: Some("f1".into()),
                version: Some(7),
                status: Some("healthy".into()),
                ..HealthFields::default()
            }),
            None,
        ];
        let text = describe(&BaseUrl::parse("l:1").unwrap(), &health, &own);
        assert_eq!(
            text,
            "NODE    ROLE      STATE            VERSION  LAG  URL\n\
             leader  leader    recovering       7        -    http://l:1\n\
             f1      follower  up               7        0    http://a:1\n\
             -       follower  down, no answer  -        7    http://b:2\n\
             \na write is acknowledged by 2 of 2 followers; epoch 9-0000000000000001\n\
             \nleader: waits for http://b:2\n\
             if they will never come back: quorate recover --accept-loss 8-0000000000000001 --url http://l:1\n"
        );
    }

    #[test]
    fn in_raft_mode_the_table_is_followed_by_term_leader_and_index() {
        let health: HealthFields = serde_json::from_str(
            r#"{"status":"healthy","role":"leader","node_id":"n0","version":7,"term":3,"leader":"http://a:1",
                "leader_id":"n0","commit_index":12,"last_applied":11,"write_quorum":1,"followers":[
                {"node_id":"n1","url":"http://b:2","state":"up","acked_version":9,"lag":3}]}"#,
        )
        .unwrap();
        let own = [Some(HealthFields {
            version: Some(6),
            status: Some("healthy".into()),
            ..HealthFields::default()
        })];
        let text = describe(&BaseUrl::parse("a:1").unwrap(), &health, &own);
        assert_eq!(
            text,
            "NODE  ROLE      STATE    VERSION  LAG  URL\n\
             n0    leader    healthy  7        -    http://a:1\n\
             n1    follower  up       6        3    http://b:2\n\
             \na write is acknowledged by 1 of 1 followers\n\
             \nterm 3, leader n0; the log is committed up to index 12, applied up to 11\n"
        );
        let alone = HealthFields { followers: Vec::new(), leader_id: None, ..health };
        let text = describe(&BaseUrl::parse("a:1").unwrap(), &alone, &[]);
        assert!(!text.contains("acknowledged") && text.contains("term 3, leader -;"), "{text}");
    }
}
