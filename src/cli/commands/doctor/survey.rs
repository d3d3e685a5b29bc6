//! Finds all nodes of a cluster through one of them, and collects what each reports.
//!
//! Only a leader knows the state of all nodes, so its status is preferred. Without a leader, a raft member still lists the members, and a
//! follower of quorum mode the `FOLLOWERS` of its last leader.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate_client::api::{Details, Health, Member, Status};

use crate::cli::CliError;
use crate::cli::commands::status::{best_informed, first_health, reach};
use crate::cli::remote::{self, BaseUrl, Effect, NodeRequest, Target, parse};
use crate::wire::{HttpClient, Response};

/// A cluster, as far as it could be asked.
pub(super) struct Survey {
    /// The leader's status, or else that of the node that was asked first.
    pub status: Status,
    pub nodes: Vec<Node>,
    /// The names of the nodes that have responded, at a given URL or a member's address, by the raft cluster that they belong to.
    pub clusters: BTreeMap<String, BTreeSet<String>>,
}

pub(super) struct Node {
    /// As the cluster lists it.
    pub member: Member,
    /// What it says itself, or why that is not known.
    pub own: Result<Responses, String>,
}

/// What one node has responded.
#[derive(Clone)]
pub(super) struct Responses {
    pub health: Health,
    pub details: Details,
    pub status: Option<Status>,
    pub metrics: Option<Metrics>,
}

/// The text of `/metrics`.
#[derive(Clone)]
pub(super) struct Metrics(String);

impl Metrics {
    /// The value of a metric without labels.
    pub(super) fn gauge(&self, name: &str) -> Option<f64> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

impl Node {
    pub(super) fn name(&self) -> &str {
        let own = self.own.as_ref().ok().map(|own| &own.health.node_id);
        own.or(self.member.node_id.as_ref()).unwrap_or(&self.member.url)
    }
}

impl Responses {
    /// `response` is the one that `health` was read from.
    async fn complete(
        client: &HttpClient,
        url: &BaseUrl,
        response: &Response,
        health: Health,
    ) -> Result<Responses, CliError> {
        let details = parse(response, Effect::Read)?;

        let (status, metrics) = (format!("{url}/api/status"), format!("{url}/metrics"));
        let (status, metrics) = futures::join!(get(client, &status), get(client, &metrics));
        Ok(Responses {
            health,
            details,
            status: status.and_then(|status| parse(&status, Effect::Read).ok()),
            metrics: metrics.map(|metrics| Metrics(String::from_utf8_lossy(&metrics.body).into_owned())),
        })
    }

    /// The node as it lists itself.
    pub(super) fn member(&self) -> Option<&Member> {
        let is_it = |member: &&Member| member.node_id.as_ref() == Some(&self.health.node_id);
        self.status.as_ref()?.nodes.iter().find(is_it)
    }
}

impl Survey {
    /// Fails only if none of the given URLs leads to a node that tells its status.
    pub(super) async fn take(target: &Target) -> Result<Survey, CliError> {
        let client = target.client()?;
        let first = first_health(target).await?;
        let first_url = first.0.clone();
        let (url, response, health) = best_informed(target, first).await;
        let own: Status =
            parse(&remote::ask(&client, &url, &NodeRequest::get("/api/status")).await?, Effect::Read)?;
        // Through this node, because the leader's own addresses may lead nowhere from here.
        let relayed = match own.is_leaders() {
            true => None,
            false => get(&client, &format!("{url}/api/nodes/leader/api/status")).await,
        };
        let status = relayed
            .and_then(|relayed| parse(&relayed, Effect::Read).ok())
            .filter(Status::is_leaders)
            .unwrap_or(own);

        // The URLs before the one that responded have failed already.
        let later =
            target.urls.iter().skip_while(|given| **given != first_url).filter(|given| **given != url);
        let later = later.map(|url| ask(&client, None, url.as_str(), None));
        let (first, later) =
            futures::join!(Responses::complete(&client, &url, &response, health), join_all(later));
        let given: Vec<Responses> = std::iter::once(first?).chain(later.into_iter().flatten()).collect();

        let survey = Survey::of(&client, status, &given).await;
        // The first node may be cut off from a leader that can be reached from here.
        let rank = |status: &Status| (status.is_leaders(), status.term);
        // A follower does not know a leader that still waits for it.
        let unlisted = given.iter().filter(|_| !survey.is_raft() && !survey.status.is_leaders());
        let responses = survey.responses().map(|(_, own)| own).chain(unlisted);
        let statuses = responses.filter_map(|own| own.status.as_ref());
        let newer = statuses.filter(|status| status.is_leaders() && rank(status) > rank(&survey.status));
        match newer.max_by_key(|status| status.term).cloned() {
            Some(status) => Ok(Survey::of(&client, status, &given).await),
            None => Ok(survey),
        }
    }

    /// Asks the nodes that `status` lists. `given` are those at the URLs of the command, the first of which is never left out.
    async fn of(client: &HttpClient, status: Status, given: &[Responses]) -> Survey {
        let first = &given[0];
        let members = members(&status, &first.health);
        let visits = members.iter().map(async |member| {
            // Default names repeat on several machines.
            let is_unique = members.iter().filter(|other| other.node_id == member.node_id).count() == 1;
            let is_it = |own: &&Responses| match &member.node_id {
                Some(name) => is_unique && *name == own.health.node_id,
                None => own.member().is_some_and(|own| own.url == member.url),
            };
            let own = match given.iter().find(is_it) {
                Some(own) => Ok(own.clone()),
                None => {
                    ask(client, member.client_url.as_deref(), &member.url, member.node_id.as_deref()).await
                }
            };
            Node { member: member.clone(), own }
        });
        let mut nodes = join_all(visits).await;
        if !nodes.iter().any(|node| node.name() == first.health.node_id) {
            nodes.push(Node { member: first.member().cloned().unwrap_or_default(), own: Ok(first.clone()) });
        }
        let mut clusters: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for Responses { health, .. } in nodes.iter().filter_map(|node| node.own.as_ref().ok()).chain(given) {
            if let Some(cluster_id) = &health.cluster_id {
                clusters.entry(cluster_id.clone()).or_default().insert(health.node_id.clone());
            }
        }
        Survey { status, nodes, clusters }
    }

    pub(super) fn is_raft(&self) -> bool {
        self.status.term.is_some()
    }

    /// The nodes that have responded.
    pub(super) fn responses(&self) -> impl Iterator<Item = (&Node, &Responses)> {
        self.nodes.iter().filter_map(|node| Some((node, node.own.as_ref().ok()?)))
    }

    /// What the leader has responded.
    pub(super) fn leader(&self) -> Option<&Responses> {
        let leads =
            |(node, own): &(&Node, &Responses)| node.member.role == "leader" && own.health.is_leader();
        self.responses().find(leads).map(|(_, own)| own)
    }
}

/// All nodes that a status and the health of the first node name.
fn members(status: &Status, first: &Health) -> Vec<Member> {
    let Some(settings) = first.leader_settings.as_ref().filter(|_| !status.is_leaders()) else {
        return status.nodes.clone();
    };
    let followers = settings.followers.iter().enumerate().map(|(nth, url)| Member {
        url: url.clone(),
        client_url: settings.client_urls.get(nth).cloned(),
        role: "follower".into(),
        ..Member::default()
    });
    status.nodes.iter().filter(|member| member.role == "leader").cloned().chain(followers).collect()
}

/// Asks the node of this name, or whichever is at these addresses. The error is a reason for people.
async fn ask(
    client: &HttpClient,
    client_url: Option<&str>,
    url: &str,
    name: Option<&str>,
) -> Result<Responses, String> {
    let is_it = |health: &Health| name.is_none_or(|name| name == health.node_id);
    let first_line = |error: CliError| error.message().lines().next().unwrap_or_default().to_owned();
    match reach(client, client_url, url, is_it).await.map_err(first_line)? {
        (url, _, health) if health.node_id.is_empty() => Err(format!("{url} reports no details")),
        (url, response, health) if is_it(&health) => {
            Responses::complete(client, &url, &response, health).await.map_err(first_line)
        }
        (url, _, health) => Err(format!("{} responds at {url}", health.node_id)),
    }
}

async fn get(client: &HttpClient, url: &str) -> Option<Response> {
    client.get(url, &[]).await.ok().filter(Response::is_success)
}
