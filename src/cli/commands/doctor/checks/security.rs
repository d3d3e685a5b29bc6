//! Certificates that expire, and access that is left open.

use std::net::IpAddr;

use super::config::difference;
use super::gather;
use crate::address::ClientUrl;
use crate::cli::commands::doctor::report::{Check, Finding, Level};
use crate::cli::commands::doctor::survey::{Node, Survey};

/// A certificate with fewer whole days left is a warning.
const WARN_BELOW_DAYS: i64 = 14;
/// With fewer it is bad: it may not outlast a weekend.
const BAD_BELOW_DAYS: i64 = 3;

pub(super) fn certificates(survey: &Survey) -> Check {
    let (files, mut findings) = gather(survey, |own| Ok(own.health.security.as_ref()));
    for (node, security) in &files {
        for (setting, days) in &security.expires_in_days {
            let level = match *days {
                ..BAD_BELOW_DAYS => Level::Bad,
                BAD_BELOW_DAYS..WARN_BELOW_DAYS => Level::Warn,
                _ => Level::Ok,
            };
            let advice = "Replace the files, which needs no restart: docs/security.md#rotate.";
            findings.push(Finding::new(level, expiry(setting, *days), advice).at(node.name()));
        }
        let advice = "Repair the file: docs/security.md#if-a-new-file-has-no-effect.";
        findings.extend(
            security
                .problems
                .iter()
                .map(|problem| Finding::new(Level::Warn, problem, advice).at(node.name())),
        );
    }
    findings.extend(
        ["PEER_TLS_CA", "TLS_CLIENT_CA"].iter().filter_map(|setting| differing(survey, setting, Level::Warn)),
    );
    let all = files
        .iter()
        .flat_map(|(node, security)| security.expires_in_days.iter().map(move |file| (node, file)));
    let summary = match all.min_by_key(|(_, (_, days))| **days) {
        Some((node, (setting, days))) => {
            format!("{} ({}), and none sooner", expiry(setting, *days), node.name())
        }
        None => "no node has a certificate".to_owned(),
    };
    Check::new("certificates", Some(summary), findings)
}

/// A finding if the nodes have different contents of this setting's file in force.
fn differing(survey: &Survey, setting: &str, level: Level) -> Option<Finding> {
    let digests = survey.responses().filter_map(|(node, own)| {
        Some((own.health.security.as_ref()?.digests.get(setting)?.as_str(), node.name()))
    });
    let detail = difference(&format!("the digest of {setting}"), digests)?;
    Some(Finding::new(
        level,
        detail,
        "Copy the newest file to all nodes, and mount its directory, not the file.",
    ))
}

fn expiry(setting: &str, days: i64) -> String {
    match days {
        ..0 => format!("{setting} has expired"),
        0 => format!("{setting} expires within a day"),
        1 => format!("{setting} expires in 1 day"),
        _ => format!("{setting} expires in {days} days"),
    }
}

/// Returns true for a node that its peers reach by a network and its clients by loopback, as in the compose files. A container must
/// listen on all of its addresses, and cannot see where its port is published, so `ADVERTISE_CLIENT` is the only evidence.
fn is_published_locally(node: &Node) -> bool {
    let is_loopback = |url: &str| {
        ClientUrl::parse(url).is_ok_and(|url| {
            let host = url.host().trim_matches(['[', ']']);
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        })
    };

    // Without a leader, a follower cannot tell which of the leader's FOLLOWERS it is, and lists itself apart.
    let own = node.own.as_ref().ok().and_then(|own| own.member());
    let mut client_urls =
        [Some(&node.member), own].into_iter().filter_map(|member| member?.client_url.as_deref());
    client_urls.any(is_loopback) && !is_loopback(&node.member.url)
}

pub(super) fn access(survey: &Survey) -> Check {
    let (nodes, mut findings) = gather(survey, |own| Ok(Some(&own.details.access)));
    for (node, access) in &nodes {
        let is_local = access.listens_on.ip().to_canonical().is_loopback();
        let open = match () {
            () if is_local => "anybody on its machine can read and delete every key",
            () if is_published_locally(node) => {
                "anybody who reaches its port can read and delete every key (it is advertised on loopback: publish it only there)"
            }
            () => "anybody on the network can read and delete every key",
        };
        let gaps = [
            (access.authenticates_clients, open, "AUTH_FILE"),
            (access.client_tls, "clients talk in clear text", "TLS_CERT"),
            (access.peer_tls, "nodes may talk in clear text", "PEER_TLS=require"),
        ];
        let (risks, settings): (Vec<&str>, Vec<&str>) = gaps
            .iter()
            .filter(|(is_closed, ..)| !is_closed)
            .map(|(_, risk, setting)| (*risk, *setting))
            .unzip();
        let level = match () {
            () if risks.is_empty() => Level::Ok,
            () if is_local || is_published_locally(node) || access.authenticates_clients => Level::Warn,
            () => Level::Bad,
        };
        let advice = format!("Set {}: docs/security.md.", settings.join(", "));
        findings.push(Finding::new(level, risks.join(", "), advice).at(node.name()));
    }
    for (node, own) in survey.responses() {
        if let Some(count @ 2..) = own.health.security.as_ref().map(|security| security.cluster_tokens) {
            let advice = "Finish the rotation, and remove the old one: docs/security.md#rotate.";
            let detail = format!("it accepts {count} cluster tokens");
            findings.push(Finding::new(Level::Warn, detail, advice).at(node.name()));
        }
    }
    // A token that was revoked may still work somewhere.
    findings.extend(differing(survey, "AUTH_FILE", Level::Bad));
    let summary =
        (!nodes.is_empty()).then(|| "clients need credentials and TLS, and nodes mutual TLS".to_owned());
    Check::new("access", summary, findings)
}
