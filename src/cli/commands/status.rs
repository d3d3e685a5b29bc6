//! `quorate status`: the state of nodes, as a table.
//!
//! The leader knows its followers and how far they lag. Each follower is asked as well, because a node that the leader
//! reports as down may be running but cut off.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::api::{Health, Recovery, Writes};
use tokio::time::timeout;

use crate::cli::output::{printable, shown_key, table, without};
use crate::cli::remote::{BaseUrl, Effect, NodeRequest, Target, as_line, ask, not_understood, parse};
use crate::cli::{CliError, print};
use crate::wire::{HttpClient, Response};

/// The wait for nodes that may well be silent: those that their leader counts as down, and those listed after
/// one that has no leader.
const DOUBTFUL_WAIT: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn status(args: StatusArgs) -> Result<(), CliError> {
    let client = args.target.client()?;
    let (mut url, mut answer, mut health) =
        best_informed(&args.target, first_health(&args.target).await?).await;
    // A follower knows where its leader is. If that one does not answer, the follower's own view is shown.
    if let Some(leader) = health.leader.clone() {
        match reach(&client, health.leader_client_url.as_deref(), &leader, Health::is_leader).await {
            Ok(led) => (url, answer, health) = led,
            Err(error) => {
                let reason = error.message().lines().next().unwrap_or_default();
                // What to do about a mismatch stays true without the leader.
                let own = health.message.take().filter(|_| !health.mismatches().is_empty());
                let own = own.map(|own| format!("; {own}")).unwrap_or_default();
                health.message = Some(format!("its leader does not respond: {reason}{own}"));
            }
        }
    }
    if args.target.json {
        return print(&as_line(&answer));
    }
    let asked = health.followers.iter().map(async |follower| {
        let is_it = |found: &Health| Some(&found.node_id) == follower.node_id.as_ref();
        let reached = reach(&client, follower.client_url.as_deref(), &follower.url, is_it);
        let wait = if follower.state == "down" { DOUBTFUL_WAIT } else { Duration::MAX };
        timeout(wait, reached).await.ok()?.ok().map(|(url, _, own)| (url, own))
    });
    let own = join_all(asked).await;
    let all = std::iter::once(&health).chain(own.iter().flatten().map(|(_, own)| own));
    let name =
        health.cluster_name.as_ref().map(|name| format!("\nthe cluster's name is {}\n", shown_key(name)));
    print(&(describe(&url, &health, &own) + &name.unwrap_or_default() + &versions(all)))
}

/// The `first` node that has responded. If it knows of no leader, as an empty one does, then a listed node that
/// does, or else one that has been a member: only that can tell what the cluster lacks.
pub(super) async fn best_informed(target: &Target, first: Reached) -> Reached {
    let knows_leader = |health: &Health| health.is_leader() || health.leader.is_some();
    if knows_leader(&first.2) {
        return first;
    }

    // Those before it have failed already.
    let later = target.each_node().into_iter().skip_while(|node| !node.urls.contains(&first.0)).skip(1);
    let others = join_all(later.map(async |node| timeout(DOUBTFUL_WAIT, first_health(&node)).await)).await;
    let rank = |(.., health): &Reached| (knows_leader(health), health.status != "recovering", health.term);
    let better = |best, other| if rank(&other) > rank(&best) { other } else { best };
    others.into_iter().flatten().flatten().fold(first, better)
}

/// A line for each version of the program, with the nodes that run it.
fn versions<'a>(nodes: impl Iterator<Item = &'a Health>) -> String {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes {
        // Without a token it tells only its status.
        if let Some(build) = &node.build {
            names.entry(&build.version).or_default().push(or_dash(&node.node_id));
        }
    }
    names.iter().fold("\n".to_owned(), |text, (version, names)| {
        format!("{text}quorate {version} runs on {}\n", names.join(", "))
    })
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// The address at which a node has responded, its response, and the fields of that.
pub(super) type Reached = (BaseUrl, Response, Health);

/// The health of the first node that responds. Fails if it tells no details.
pub(super) async fn first_health(target: &Target) -> Result<Reached, CliError> {
    let (url, answer) = target.send(&NodeRequest::get("/health")).await?;
    match parse::<Health>(&answer, Effect::Read)? {
        health if !health.node_id.is_empty() => Ok((url, answer, health)),
        health if !health.status.is_empty() => Err(CliError::Failed(
            "the node reports only its status without a token: give --token, or set QUORATE_TOKEN".into(),
        )),
        _ => Err(not_understood(&answer, &serde::de::Error::missing_field("status"), Effect::Read)),
    }
}

/// Asks a node at its address for clients, and else at the one among the nodes. In a container the first may lead nowhere, or to another
/// node, which `is_it` tells.
pub(super) async fn reach(
    client: &HttpClient,
    client_url: Option<&str>,
    url: &str,
    is_it: impl Fn(&Health) -> bool,
) -> Result<Reached, CliError> {
    if let Some(client_url) = client_url.filter(|client_url| *client_url != url)
        && let Ok(reached) = fetch(client, client_url).await
        && is_it(&reached.2)
    {
        return Ok(reached);
    }
    fetch(client, url).await
}

async fn fetch(client: &HttpClient, url: &str) -> Result<Reached, CliError> {
    let url = BaseUrl::parse(&client.credentials().url(url)).map_err(CliError::Failed)?;
    let answer = ask(client, &url, &NodeRequest::get("/health")).await?;
    let health = parse(&answer, Effect::Read)?;
    Ok((url, answer, health))
}

/// The table, and below it what a person should know. `own` is where each follower responds and what it says, if it does.
fn describe(url: &BaseUrl, health: &Health, own: &[Option<(BaseUrl, Health)>]) -> String {
    let number = |number: Option<u64>| number.map_or_else(|| "-".into(), |number| number.to_string());
    // Names may repeat, and the asked node may be known under another address than the one that was used.
    let mismatches = health.mismatches();
    let is_followers = |url: &String| health.followers.iter().any(|follower| follower.url == *url);
    let differs = mismatches.iter().any(|node| node.node_id == health.node_id && !is_followers(&node.url));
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
        let reached_at = own.as_ref().map(|(url, _)| url.as_str());
        reached_at == Some(&follower.url) && reached_at != follower.client_url.as_deref()
    });
    for (follower, own) in health.followers.iter().zip(own) {
        let (reached_at, own) = own.as_ref().map(|(url, own)| (url.to_string(), own)).unzip();
        let address = reached_at.or_else(|| follower.client_url.clone().filter(|_| !is_among_nodes));
        let state = match own {
            _ if mismatches.iter().any(|node| node.url == follower.url) => {
                format!("{}, differs", or_dash(&follower.state))
            }
            Some(own) if !matches!(own.status.as_str(), "healthy" | "") => {
                format!("{}, {}", or_dash(&follower.state), or_dash(&own.status))
            }
            Some(_) => or_dash(&follower.state),
            None => format!("{}, no response", or_dash(&follower.state)),
        };
        // Without a token it tells only its status.
        let own = own.filter(|own| !own.node_id.is_empty());
        rows.push([
            or_dash(own.map(|own| &*own.node_id).or(follower.node_id.as_deref()).unwrap_or_default()),
            match follower.replica {
                true => "replica".into(),
                false => own.map_or("follower", |own| &own.role).into(),
            },
            state,
            number(own.and_then(|own| own.version)),
            number(follower.lag),
            address.unwrap_or_else(|| follower.url.clone()),
        ]);
    }
    let mut text = table(&rows);
    if let Some(Writes { headline, detail, advice, .. }) = &health.writes {
        text.push('\n');
        text.extend([headline, detail].into_iter().chain(advice).map(|line| printable(line) + "\n"));
    }
    // In raft mode the verdict has already said it, in members.
    if health.term.is_none()
        && let Some(quorum) = health.write_quorum
    {
        // The epoch of a leader that waits is not the one that a forced recovery names.
        let epoch = health.epoch.as_ref().filter(|_| health.recovery.is_none());
        let epoch = epoch.map(|epoch| format!("; epoch {epoch}")).unwrap_or_default();
        text.push_str(&format!(
            "\na write is acknowledged by {quorum} of {} followers{epoch}\n",
            health.counted_followers().count()
        ));
    }
    if let Some(term) = health.term {
        text.push_str(&format!(
            "\nterm {term}, leader {}; the log is committed up to index {}, applied up to {}\n",
            health.leader_id.as_deref().unwrap_or("-"),
            number(health.commit_index),
            number(health.last_applied)
        ));
    }
    let said = health.writes.iter().flat_map(|writes| writes.advice.iter().chain([&writes.detail]));
    if let Some(message) = health.message.as_deref().and_then(|message| without(message, said)) {
        text.push_str(&format!("\n{}: {message}\n", or_dash(&health.node_id)));
    }
    // A leader that starts knows of no mismatch, and may wait for the very follower that does.
    for (_, own) in
        own.iter().flatten().filter(|(_, own)| mismatches.is_empty() && !own.mismatches().is_empty())
    {
        text.extend(own.message.iter().map(|message| format!("\n{}: {message}\n", or_dash(&own.node_id))));
    }
    if let Some(Recovery { epoch, message }) = &health.recovery {
        // The node's own message says it too, with a few words before it.
        if !health.message.as_ref().is_some_and(|said| said.ends_with(message.as_str())) {
            text.push_str(&format!("\n{message}\n"));
        }
        let command = format!("quorate recover --accept-loss {epoch}");
        text = text.replace(&command, &format!("{command} --url {url}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower(url: &str, health: &str) -> Option<(BaseUrl, Health)> {
        Some((BaseUrl::parse(url).unwrap(), serde_json::from_str(health).unwrap()))
    }

    #[test]
    fn status_shows_all_nodes_and_what_a_leader_waits_for() {
        let health: Health = serde_json::from_str(
            r#"{"status":"recovering","role":"leader","node_id":"leader","version":7,"epoch":"9-0000000000000001",
                "write_quorum":2,"message":"waits: quorate recover --accept-loss 8-0000000000000001","followers":[
                {"node_id":"f1","url":"http://a:1","state":"up","acked_version":7,"lag":0},
                {"node_id":null,"url":"http://b:2","state":"down","acked_version":0,"lag":7}],
                "recovery":{"epoch":"8-0000000000000001","missing":["http://b:2"],
                "message":"quorate recover --accept-loss 8-0000000000000001"}}"#,
        )
        .unwrap();
        let own =
            [follower("a:1", r#"{"status":"healthy","role":"follower","node_id":"f1","version":7}"#), None];
        let text = describe(&BaseUrl::parse("l:1").unwrap(), &health, &own);
        assert_eq!(
            text,
            "NODE    ROLE      STATE              VERSION  LAG  URL\n\
             leader  leader    recovering         7        -    http://l:1\n\
             f1      follower  up                 7        0    http://a:1\n\
             -       follower  down, no response  -        7    http://b:2\n\
             \na write is acknowledged by 2 of 2 followers\n\
             \nleader: waits: quorate recover --accept-loss 8-0000000000000001 --url http://l:1\n"
        );
    }

    #[test]
    fn in_raft_mode_the_table_is_followed_by_term_leader_and_index() {
        let health: Health = serde_json::from_str(
            r#"{"status":"healthy","role":"leader","node_id":"n0","version":7,"term":3,"leader":"http://a:1",
                "leader_id":"n0","commit_index":12,"last_applied":11,"write_quorum":1,"followers":[
                {"node_id":"n1","url":"http://b:2","state":"up","acked_version":9,"lag":3}]}"#,
        )
        .unwrap();
        let own = [follower("b:2", r#"{"status":"healthy","role":"follower","node_id":"n1","version":6}"#)];
        let text = describe(&BaseUrl::parse("a:1").unwrap(), &health, &own);
        assert_eq!(
            text,
            "NODE  ROLE      STATE    VERSION  LAG  URL\n\
             n0    leader    healthy  7        -    http://a:1\n\
             n1    follower  up       6        3    http://b:2\n\
             \nterm 3, leader n0; the log is committed up to index 12, applied up to 11\n"
        );
        let alone = Health { followers: Vec::new(), leader_id: None, ..health };
        let text = describe(&BaseUrl::parse("a:1").unwrap(), &alone, &[]);
        assert!(text.contains("term 3, leader -;"), "{text}");
    }
}
