//! `quorate promote`: becomes a leader in place of one that is gone. A leader has no data, so its settings are all that it needs.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::api::{Health, LeaderSettings, Security};

use super::status::first_health;
use crate::cli::output::{printable, remark, shell_word};
use crate::cli::process::child::own_program;
use crate::cli::remote::Target;
use crate::cli::{CliError, print};
use crate::config::{env_value, variables};
use crate::mode::recovery_quorum;
use crate::wire::{Epoch, HttpClient, PeerUrl};

/// The time that the old leader and the other followers have to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A follower that has heard from the old leader within this time shows that it still runs, even if it cannot be reached from here.
const SILENCE_MIN_MS: u64 = 1_000;
/// The settings in a follower's environment that name the follower itself. `DATA_DIR` stays, for the
/// leader's file: a container may have no other place to write to.
const OF_FOLLOWER: [&str; 5] = ["NODE_ID", "SERVER_ID", "PORT", "ADVERTISE", "ADVERTISE_CLIENT"];

#[derive(Args)]
pub(crate) struct PromoteArgs {
    /// The new leader's port [default: PORT, or 5000]
    #[arg(long)]
    port: Option<u16>,
    /// The address at which others reach the new leader, as ADVERTISE
    #[arg(long, value_name = "HOST:PORT", value_parser = PeerUrl::parse_node)]
    advertise: Option<PeerUrl>,
    /// Print the settings for the new leader, and do not start it
    #[arg(long)]
    print: bool,
    #[command(flatten)]
    target: Target,
}

/// The responses of the follower of `--url`, and of the nodes that it leads to, with their URLs.
struct Survey {
    first: Health,
    others: Vec<(String, Health)>,
}

pub(crate) async fn promote(mut args: PromoteArgs) -> Result<(), CliError> {
    args.target = args.target.of_operator();
    let (_, _, health) = first_health(&args.target).await?;
    if health.mode != "quorum" {
        return Err(CliError::Usage("in raft mode the members elect a new leader themselves".into()));
    }
    if health.is_leader() {
        return Err(still_runs("--url is a leader, and it responds"));
    }
    let survey = Survey::begin_at(health, &args.target).await?;
    let Some((_, known)) = survey.newest() else {
        let message = "this follower does not know its cluster: it is blank; ask another one";
        return Err(CliError::Failed(message.into()));
    };
    survey.check_gone()?;
    survey.warn_if_too_few(known);
    let health = &survey.first;
    let mut settings = vec![("ROLE", "leader".to_owned())];
    let inherited = [
        ("FOLLOWERS", known.followers.join(",")),
        ("WRITE_QUORUM", known.write_quorum.to_string()),
        ("MAX_TAIL", known.max_tail.to_string()),
        ("DURABILITY", known.durability.clone()),
    ];
    // A follower's environment says nothing about its leader: it may hold anything that a follower ignores.
    let is_beside_follower = env_value("ROLE").is_some_and(|role| role.eq_ignore_ascii_case("follower"));
    let own = |name| env_value(name).filter(|_| !is_beside_follower);
    settings.extend(inherited.map(|(name, value)| (name, own(name).unwrap_or(value))));
    settings.extend(own("CLUSTER_NAME").or(health.cluster_name.clone()).map(|name| ("CLUSTER_NAME", name)));
    settings.extend(args.port.map(|port| ("PORT", port.to_string())));
    settings.extend(args.advertise.map(|url| ("ADVERTISE", url.authority().to_owned())));
    let words: Vec<String> =
        settings.iter().map(|(name, value)| format!("{name}={}", shell_word(value))).collect();
    if args.print {
        return print(&format!("{}\n", words.join("\n")));
    }
    let has_auth_file =
        health.security.as_ref().is_some_and(|security| security.digests.contains_key("AUTH_FILE"));
    if let Some(Security { expires_in_days, .. }) = &health.security {
        let mut needed =
            expires_in_days.keys().map(String::as_str).chain(has_auth_file.then_some("AUTH_FILE"));
        if let Some(missing) = needed.find(|name| env_value(name).is_none()) {
            let message = format!(
                "the follower has {}, and the new leader would lack it: set it; nothing was started",
                printable(missing)
            );
            return Err(CliError::Usage(message));
        }
    }
    remark(&format!("the old leader does not respond: starting a new one with {}", words.join(" ")));
    let mut serve = Command::new(own_program());
    for name in OF_FOLLOWER.into_iter().filter(|_| is_beside_follower).flat_map(variables) {
        serve.env_remove(name);
    }
    // Without AUTH_FILE, the only token there is, is the cluster's.
    if !has_auth_file {
        let (token, file) = (args.target.identity.token, args.target.identity.token_file);
        if token.is_some() || file.is_some() {
            serve
                .env("CLUSTER_TOKEN", token.unwrap_or_default())
                .env("CLUSTER_TOKEN_FILE", file.unwrap_or_default());
        }
    }
    let error = serve.arg("serve").envs(settings).exec();
    Err(CliError::Failed(format!("cannot start the leader: {error}")))
}

impl Survey {
    /// Asks all nodes that the newest settings name, until they name no others: a follower that was down knows an old list.
    async fn begin_at(first: Health, target: &Target) -> Result<Survey, CliError> {
        let client = HttpClient::with(PROBE_TIMEOUT, target.credentials()?).map_err(CliError::Failed)?;
        let ask = async |url: String| {
            let response = client.get(&format!("{url}/health"), &[]).await.ok()?;
            Some((url, serde_json::from_slice::<Health>(&response.body).ok()?))
        };
        let (mut survey, mut asked) = (Survey { first, others: Vec::new() }, BTreeSet::new());
        while let Some((follower, known)) = survey.newest() {
            let leader = follower.leader.iter().chain(&follower.leader_client_url);
            let named = leader.chain(&known.followers).chain(&known.client_urls).cloned();
            let named = named.chain(target.urls.iter().map(ToString::to_string));
            let urls: Vec<String> = named.filter(|url| asked.insert(url.clone())).collect();
            if urls.is_empty() {
                break;
            }
            survey.others.extend(join_all(urls.into_iter().map(&ask)).await.into_iter().flatten());
        }
        Ok(survey)
    }

    fn all(&self) -> impl Iterator<Item = (&str, &Health)> {
        self.others.iter().map(|(url, health)| (url.as_str(), health)).chain([("", &self.first)])
    }

    /// The followers that know settings of the first one's cluster. An old address may lead to another cluster by now.
    fn informed(&self) -> impl Iterator<Item = (&str, &Health, &LeaderSettings)> {
        let own = self.first.leader_settings.as_ref().and_then(|known| known.cluster.as_ref());
        self.all().filter_map(|(url, health)| Some((url, health, health.leader_settings.as_ref()?))).filter(
            move |(.., known)| own.zip(known.cluster.as_ref()).is_none_or(|(own, other)| own == other),
        )
    }

    fn newest(&self) -> Option<(&Health, &LeaderSettings)> {
        let informed = self.informed().map(|(_, health, known)| (health, known));
        informed.max_by_key(|(_, known)| (known.epoch.parse::<Epoch>().ok(), known.revision))
    }

    /// Fails if the old leader responds, or if any follower hears from a leader.
    fn check_gone(&self) -> Result<(), CliError> {
        if let Some((url, _)) =
            self.others.iter().find(|(_, health)| health.mode == "quorum" && health.is_leader())
        {
            return Err(still_runs(&format!("the leader at {} responds", printable(url))));
        }
        match self.all().find_map(|(_, health)| health.last_contact_ms.filter(|ms| *ms < SILENCE_MIN_MS)) {
            Some(ms) => Err(still_runs(&format!("a follower has heard from its leader {ms} ms ago"))),
            None => Ok(()),
        }
    }

    /// A later leader has served only after a commit quorum of these followers had its settings, so one of any recovery quorum knows them.
    fn warn_if_too_few(&self, known: &LeaderSettings) {
        let responds = |url: &String| self.informed().any(|(other, ..)| other == url);
        let followers = known.followers.iter().enumerate();
        let count = followers
            .filter(|(nth, url)| responds(url) || known.client_urls.get(*nth).is_some_and(responds))
            .count();
        if count < recovery_quorum(known.followers.len(), known.write_quorum) {
            remark(&format!(
                "only {count} of {} followers have responded with settings, and the others may know newer ones: check them, or start \
                 those followers first",
                known.followers.len()
            ));
        }
    }
}

fn still_runs(evidence: &str) -> CliError {
    CliError::Failed(format!(
        "{evidence}: nothing was started. Two leaders at once may lose writes; stop the old one, or try again in a moment"
    ))
}
