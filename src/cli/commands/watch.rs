//! `quorate watch`: every change of some keys, a line each. Resumes by itself when its node is lost, silent or cut off.
//!
//! It asks for one answer at a time, each from the version of the last one on, so any node can give the next. Only the listing of
//! `--initial` comes from a stream.

mod initial;

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::CliError;
use crate::cli::output::{emit, remark, shown_json, shown_key};
use crate::cli::target::{
    BaseUrl, Effect, QueryParams, TIMEOUT_DEFAULT, Target, is_success, not_understood, refused,
};
use crate::units::format_duration;
use crate::wire::HttpResponse;

/// The status of a node that does not keep the changes any more.
const GONE: u16 = 410;
/// The pause before the nodes are asked again after none could answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest time for which a node is asked to wait for a change.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Arguments of `watch`.
#[derive(Args)]
// Here `--key` is a key of the store.
#[command(mut_arg("tls_key", |arg| arg.long("tls-key").alias(None)))]
pub(crate) struct WatchArgs {
    /// Only changes of this key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, conflicts_with = "prefix")]
    key: Option<String>,
    /// Only changes of keys that begin with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Begin with the changes after version V, if they are still kept, and not with those from now on
    #[arg(long, value_name = "V")]
    from: Option<u64>,
    /// Begin with a put for each existing key, in key order, and a line `synced` with the version that they show
    #[arg(long, conflicts_with = "from")]
    initial: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct WatchPage {
    events: Vec<Box<RawValue>>,
    version: u64,
}

#[derive(Deserialize)]
struct WatchedChange {
    event: String,
    /// `synced` has none.
    key: Option<String>,
    value: Option<Box<RawValue>>,
    version: u64,
}

impl WatchedChange {
    fn show(&self) -> String {
        let value = match &self.value {
            Some(value) => shown_json(value.get()),
            // Only the event says whether there is a value: null is one, too.
            None if self.event == "put" => "null".into(),
            None => "-".into(),
        };
        let key = self.key.as_deref().map_or_else(|| "-".into(), shown_key);
        format!("{}\t{}\t{key}\t{value}\n", self.version, shown_key(&self.event))
    }
}

/// The changes of some keys, from whichever node has them.
struct Changes<'a> {
    target: Target,
    key: Option<&'a str>,
    prefix: Option<&'a str>,
    /// All changes up to this version are delivered. `None` until a node has said which version is the present one.
    position: Option<u64>,
    /// The existing keys come before the first change.
    is_initial: bool,
}

impl Changes<'_> {
    /// The next changes; none if there were none for a while. Fails once no node could deliver them.
    async fn next(&mut self) -> Result<Vec<Box<RawValue>>, CliError> {
        let mut failure = CliError::Usage("--url names no node".into());
        let mut purged = None;
        let urls = self.target.urls.clone();
        for (nth, url) in urls.iter().enumerate() {
            failure = match self.poll(url).await.and_then(|answer| self.target.check_scheme(answer)) {
                Ok(answer) if is_success(&answer) => {
                    let page: WatchPage = serde_json::from_slice(&answer.body)
                        .map_err(|error| not_understood(&answer, &error, Effect::Read))?;
                    self.target.prefer(url);
                    // Only ever forward: this node may be behind the last one.
                    self.position = self.position.max(Some(page.version));
                    return Ok(page.events);
                }
                // One that was restarted has forgotten what another one still has.
                Ok(answer) if answer.status == GONE => purged.insert(refused(&answer, Effect::Read)).clone(),
                Ok(answer) if matches!(answer.status, 503 | 504) => {
                    CliError::Unavailable(format!("{url}: {}", refused(&answer, Effect::Read).message()))
                }
                Ok(answer) => return Err(refused(&answer, Effect::Read)),
                Err(error) if matches!(failure, CliError::Unavailable(_)) && nth + 1 == urls.len() => {
                    // One that has responded says more than one that was not there.
                    failure.map(|message| format!("{message}\n{}", error.message()))
                }
                Err(error) => error,
            };
            if let Some(next) = urls.get(nth + 1) {
                remark(&format!("{}; trying {next}", failure.message().lines().next().unwrap_or_default()));
            }
        }
        let Some(purged) = purged else { return Err(failure) };
        Err(purged.map(|message| {
            format!(
                "{message}\nThe changes after version {} cannot be delivered: `quorate data` prints what is there, and \
                 `quorate watch --initial` that and every later change",
                self.position.unwrap_or_default()
            )
        }))
    }

    async fn poll(&self, url: &BaseUrl) -> Result<HttpResponse, CliError> {
        let wait = match self.position {
            None if self.is_initial => {
                let timeout = self.target.timeout.unwrap_or(TIMEOUT_DEFAULT);
                return initial::list(url, &self.target.credentials()?, self.key, self.prefix, timeout).await;
            }
            // The response must come before the timeout of the request.
            Some(_) => (self.target.timeout.unwrap_or(TIMEOUT_DEFAULT) / 2).min(WAIT_MAX),
            // If the node were lost during this wait, the next one would begin later, and skip changes.
            None => Duration::ZERO,
        };
        let query = QueryParams::default()
            .with("key", self.key)
            .with("prefix", self.prefix)
            .with("from", self.position)
            .with("wait", Some(format_duration(wait)));
        self.target.only(url.clone()).get("/watch", query).await
    }
}

/// Waits until a key is deleted after `version`. Returns earlier if no node can tell.
pub(crate) async fn wait_for_delete(target: &Target, key: &str, version: u64) {
    let mut changes = Changes {
        target: target.clone(),
        key: Some(key),
        prefix: None,
        position: Some(version),
        is_initial: false,
    };
    let is_delete = |event: &RawValue| {
        serde_json::from_str::<WatchedChange>(event.get()).is_ok_and(|change| change.event == "delete")
    };
    while let Ok(events) = changes.next().await {
        if events.iter().any(|event| is_delete(event)) {
            return;
        }
    }
    tokio::time::sleep(RETRY_PAUSE).await;
}

pub(crate) async fn watch(args: WatchArgs) -> Result<(), CliError> {
    let WatchArgs { key, prefix, from, initial, target } = args;
    let is_json = target.json;
    let mut changes = Changes {
        target,
        key: key.as_deref(),
        prefix: prefix.as_deref(),
        position: from,
        is_initial: initial,
    };
    let mut is_waiting_for_nodes = false;
    loop {
        let events = match changes.next().await {
            Ok(events) => events,
            // At first it is more likely a mistake than a loss.
            Err(failure @ (CliError::Unavailable(_) | CliError::NoConnection(_)))
                if changes.position.is_some() =>
            {
                if !std::mem::replace(&mut is_waiting_for_nodes, true) {
                    remark(&format!("{}\nTrying again until a node answers", failure.message()));
                }
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        is_waiting_for_nodes = false;
        let mut text = String::new();
        for event in &events {
            if is_json {
                text.push_str(&shown_json(event.get()));
                text.push('\n');
            } else {
                let change = serde_json::from_str::<WatchedChange>(event.get());
                let unreadable =
                    |error| CliError::Failed(format!("the event is not one of a quorate node: {error}"));
                text.push_str(&change.map_err(unreadable)?.show());
            }
        }
        if emit(&text)?.is_break() {
            return Ok(());
        }
    }
}
