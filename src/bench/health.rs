//! What a benchmark reads from `GET /health`. A node that is degraded is asked all the same.

use quorate_client::api::{Delays, Health};
use serde::Serialize;

use crate::wire::{HttpClient, PeerUrl};

/// Asks a node. The error names it.
pub(super) async fn fetch(client: &HttpClient, node: &PeerUrl) -> Result<Health, String> {
    let url = format!("{node}/health");
    let answer = client.get(&url, &[]).await.map_err(|error| format!("{url}: {error}"))?;
    if answer.status != 200 {
        return Err(format!("{url} responded with status {}", answer.status));
    }
    serde_json::from_slice(&answer.body).map_err(|error| format!("{url}: not understood: {error}"))
}

/// A leader's followers, each at its address for clients if it responds there. In a container that address may lead nowhere, or to
/// another node.
pub(super) async fn followers(client: &HttpClient, leader: &Health) -> Result<Vec<PeerUrl>, String> {
    let mut urls = Vec::new();
    for follower in leader.counted_followers() {
        let mut url = PeerUrl::parse(&follower.url)?;
        if let Some(Ok(client_url)) = follower.client_url.as_deref().map(PeerUrl::parse_node)
            && client_url != url
            && fetch(client, &client_url).await.is_ok_and(|found| Some(found.node_id) == follower.node_id)
        {
            url = client_url;
        }
        urls.push(url);
    }
    Ok(urls)
}

/// Returns true if this is a leader that has that many followers, all of them up.
pub(super) fn has_all_up(health: &Health, count: usize) -> bool {
    health.is_leader()
        && health.counted_followers().count() == count
        && health.counted_followers().all(|follower| follower.state == "up")
}

/// The delays injected during one run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Injected {
    /// Their number: one per follower and write.
    pub count: u64,
    /// The mean of what was drawn.
    pub asked_mean_us: f64,
    /// The mean of what the entries really waited.
    pub injected_mean_us: f64,
    /// Of all since the leader started: quantiles cannot be subtracted.
    pub injected_p50_us_since_start: Option<f64>,
    /// Of all since the leader started.
    pub injected_p99_us_since_start: Option<f64>,
}

impl Injected {
    /// Of several runs, in their order.
    pub(super) fn sum(runs: &[Injected]) -> Option<Injected> {
        let count = runs.iter().map(|run| run.count).sum();
        let mean = |of: fn(&Injected) -> f64| {
            runs.iter().map(|run| of(run) * run.count as f64).sum::<f64>() / count as f64
        };
        let (asked_mean_us, injected_mean_us) =
            (mean(|run| run.asked_mean_us), mean(|run| run.injected_mean_us));
        Some(Injected { count, asked_mean_us, injected_mean_us, ..*runs.last()? })
    }
}

/// The delays that were injected between two looks. `None` if there were none, or the leader started again in between.
pub(super) fn injected(before: Option<Delays>, after: Option<Delays>) -> Option<Injected> {
    let (before, after) = (before?, after?);
    let count = after.count.checked_sub(before.count).filter(|count| *count > 0)?;
    let mean = |of: fn(&Delays) -> Option<f64>| {
        let total = |delays: &Delays| match delays.count {
            0 => Some(0.0),
            count => of(delays).map(|mean| mean * count as f64),
        };
        Some((total(&after)? - total(&before)?) / count as f64)
    };
    Some(Injected {
        count,
        asked_mean_us: mean(|delays| delays.asked_mean_us)?,
        injected_mean_us: mean(|delays| delays.injected_mean_us)?,
        injected_p50_us_since_start: after.injected_p50_us,
        injected_p99_us_since_start: after.injected_p99_us,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(text: &str) -> Health {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn delays_of_a_run_are_the_difference_of_two_looks() {
        let look = |count: u64, asked: f64, injected: f64| {
            health(&format!(
                r#"{{"delays":{{"count":{count},"asked_mean_us":{asked},"injected_mean_us":{injected},
                "injected_p50_us":550,"injected_p99_us":990}}}}"#
            ))
            .delays
        };
        let seen = injected(look(100, 500.0, 510.0), look(300, 540.0, 560.0)).unwrap();
        assert_eq!((seen.count, seen.asked_mean_us, seen.injected_mean_us), (200, 560.0, 585.0));
        assert_eq!(seen.injected_p99_us_since_start, Some(990.0));
        assert_eq!(injected(look(300, 1.0, 1.0), look(300, 1.0, 1.0)), None);
        assert_eq!(injected(look(300, 1.0, 1.0), look(100, 1.0, 1.0)), None, "it started again");
        assert_eq!(injected(None, look(100, 1.0, 1.0)), None);
        let none_yet = health(r#"{"delays":{"count":0,"asked_mean_us":null}}"#).delays;
        assert_eq!(injected(none_yet, look(10, 2.0, 3.0)).unwrap().injected_mean_us, 3.0);

        let other = Injected { count: 600, asked_mean_us: 520.0, injected_mean_us: 545.0, ..seen };
        let sum = Injected::sum(&[other, seen]).unwrap();
        assert_eq!((sum.count, sum.asked_mean_us, sum.injected_mean_us), (800, 530.0, 555.0));
        assert_eq!(Injected::sum(&[]), None);
    }

    #[test]
    fn a_leader_is_complete_with_all_its_followers_up() {
        let leader = |states: &str| health(&format!(r#"{{"role":"leader","followers":[{states}]}}"#));
        let (up, learner) = (r#"{"state":"up"}"#, r#"{"state":"catching_up"}"#);
        assert!(has_all_up(&leader(&format!("{up},{up}")), 2));
        assert!(!has_all_up(&leader(&format!("{up},{up}")), 3));
        assert!(!has_all_up(&leader(&format!("{up},{learner}")), 2));
        assert!(!has_all_up(&health(r#"{"role":"follower","followers":[]}"#), 0));
    }
}
