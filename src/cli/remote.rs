//! The nodes that a command talks to, the time that it waits for them, and the meaning of their answers for its exit code.
//!
//! A command makes one round through the nodes, by the rules of `quorate_client::raw::Nodes`. It makes more only
//! to find out whether a change with an idempotency key was made.

mod identity;
mod local;

use std::sync::Arc;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use quorate_client::raw::{Attempts, Nodes, Response};
pub(super) use quorate_client::raw::{BaseUrl, Effect, NodeRequest, QueryParams, Retry};
use quorate_client::{Cause, Client, Error, Hint};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::Instant;

use super::CliError;
use super::output::{print, printable, remark, shell_word};
use crate::config::{env_value, parse_duration};
use crate::wire::{Credentials, HttpClient};
pub(super) use identity::Identity;

/// `--timeout` if it is not given.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The longest `--timeout`.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The variable that `quorate lock` sets for the commands below it. Only its presence counts.
pub(super) const UNDER_LOCK: &str = "QUORATE_LOCK_FENCES";

/// The node to talk to, and the form of its answers. Part of the arguments of every client command.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) urls: Vec<BaseUrl>,
    pub(super) json: bool,
    pub(super) timeout: Option<Duration>,
    /// A node has responded, so the URLs are right, and whatever a gateway responds from now on is an outage.
    has_reached_node: bool,
    pub(super) identity: Identity,
}

// A `Target` as it is typed. What a URL means depends on the other options.
#[derive(Args)]
struct TargetArgs {
    /// The node's URL, or several separated by commas. It may have a path, behind a proxy. The next node is asked if one fails,
    /// or is silent for 250ms. Its response to a plain read counts at once if it is known to be up to date, and otherwise after 2s.
    /// A URL without a scheme means http, or https with --ca or --cert. The default URL falls back to http if its node has no TLS
    #[arg(
        id = "url",
        long = "url",
        value_name = "URL",
        env = "QUORATE_URL",
        global = true,
        default_value = local::ADDRESS,
        value_delimiter = ',',
        value_parser = |text: &str| BaseUrl::parse(text).map(|_| text.to_owned())
    )]
    urls: Vec<String>,
    /// Print the node's JSON response unchanged
    #[arg(long, global = true)]
    json: bool,
    /// Wait this long for a response, such as 500ms or 1m; a whole number alone is seconds. If the outcome
    /// of a change with an idempotency key is unknown, repeat it for as long again [default: 10s; 60s for changes of members]
    #[arg(long, value_name = "DURATION", global = true, value_parser = parse_timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    identity: Identity,
}

impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Target, clap::Error> {
        let TargetArgs { urls, json, timeout, identity } = TargetArgs::from_arg_matches(matches)?;
        let expects_tls = identity.expects_tls();
        let is_default = matches.value_source("url") == Some(ValueSource::DefaultValue);
        let urls = if is_default && expects_tls { local::urls() } else { urls };
        let urls = urls.iter().map(|url| BaseUrl::parse_for(url, expects_tls)).collect::<Result<_, _>>();
        let urls = urls.map_err(|problem| clap::Error::raw(clap::error::ErrorKind::InvalidValue, problem))?;
        Ok(Target { urls, json, timeout, has_reached_node: false, identity })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Target::from_arg_matches(matches).map(|target| *self = target)
    }
}

impl Args for Target {
    fn augment_args(command: Command) -> Command {
        TargetArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        TargetArgs::augment_args_for_update(command)
    }
}

pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text))? {
        Duration::ZERO => Err("it must be above 0".into()),
        timeout if timeout > TIMEOUT_MAX => Err("it must be at most 24h".into()),
        timeout => Ok(timeout),
    }
}

/// Returns true if this command runs under `quorate lock`, where a read that names no guarantee is linearizable.
pub(super) fn is_under_lock() -> bool {
    env_value(UNDER_LOCK).is_some()
}

impl Target {
    /// A client with this command's time-out.
    pub(super) fn client(&self) -> Result<HttpClient, CliError> {
        HttpClient::with(self.timeout.unwrap_or(TIMEOUT_DEFAULT), self.credentials()?)
            .map_err(CliError::Usage)
    }

    /// The nodes, for as long as a command talks to them: certificates that are rotated meanwhile are read again.
    pub(super) fn nodes(&self) -> Result<Nodes, CliError> {
        self.nodes_with(self.credentials()?)
    }

    /// The nodes, given credentials that were read already. Each result has its own connections.
    pub(super) fn nodes_with(&self, credentials: Credentials) -> Result<Nodes, CliError> {
        let target = self.clone();
        // Read once at the start, because a file may be a pipe.
        let first = parking_lot::Mutex::new(Some(credentials.clone()));
        let reload = move || {
            first
                .lock()
                .take()
                .map_or_else(|| target.credentials(), Ok)
                .map_err(|error| error.message().to_owned())
        };
        let transport = credentials.transport(self.timeout.unwrap_or(TIMEOUT_DEFAULT), reload);
        Ok(Nodes::new(
            transport.map_err(CliError::Usage)?.watching(self.identity.tls_files()),
            self.urls.clone(),
            self.has_reached_node,
            Arc::new(remark),
        )
        .for_command(is_under_lock()))
    }

    /// Its token and certificates.
    pub(super) fn credentials(&self) -> Result<Credentials, CliError> {
        self.identity.credentials(self.urls.iter().all(BaseUrl::is_https))
    }

    /// The options with which a command in a new shell reaches the same cluster. They have no token.
    pub(super) fn as_options(&self) -> String {
        let urls = Vec::from_iter(self.urls.iter().map(BaseUrl::as_str)).join(",");
        let mut options = format!("--url {}", shell_word(&urls));
        for (option, path) in self.identity.files() {
            options += &format!(" {option} {}", shell_word(&path.to_string_lossy()));
        }
        options
    }

    /// The same options for a command that changes the cluster, which `CLUSTER_TOKEN` allows too.
    pub(super) fn of_operator(mut self) -> Target {
        self.identity.is_operator = true;
        self
    }

    /// The same options for each node alone. While a cluster changes to TLS, a node is listed with both schemes.
    pub(super) fn each_node(&self) -> Vec<Target> {
        let address = |url: &BaseUrl| url.as_str().split_once("://").map(|(_, address)| address.to_owned());
        let mut nodes: Vec<Target> = Vec::new();
        for url in &self.urls {
            match nodes.iter_mut().find(|node| node.urls.iter().any(|known| address(known) == address(url))) {
                Some(node) => node.urls.push(url.clone()),
                None => nodes.push(Target { urls: vec![url.clone()], ..self.clone() }),
            }
        }
        nodes
    }

    /// Asks this node first from now on, and those last that came before it: they could not do it.
    pub(super) fn prefer(&mut self, url: &BaseUrl) {
        self.has_reached_node = true;
        match self.urls.iter().position(|known| known == url) {
            Some(place) => self.urls.rotate_left(place),
            None => self.urls.insert(0, url.clone()),
        }
    }

    /// Sends a request to the first node that can do it, and returns that node with its answer, whatever that says.
    pub(super) async fn send(&self, request: &NodeRequest<'_>) -> Result<(BaseUrl, Response), CliError> {
        self.settle(request, async |nodes, attempts| nodes.send(request, attempts).await).await
    }

    /// Sends a request that only the leader can answer; goes on to the leader that another node names.
    pub(super) async fn send_to_leader(
        &self,
        request: &NodeRequest<'_>,
    ) -> Result<(BaseUrl, Response), CliError> {
        self.settle(request, async |nodes, attempts| nodes.send_to_leader(request, attempts).await).await
    }

    /// Makes a round. If that leaves the outcome of an idempotent change unknown, repeats it for another timeout.
    async fn settle(
        &self,
        request: &NodeRequest<'_>,
        round: impl AsyncFnOnce(&Nodes, &mut Attempts) -> Result<(BaseUrl, Response), Error>,
    ) -> Result<(BaseUrl, Response), CliError> {
        let nodes = self.nodes()?;
        let mut attempts = Attempts::default();
        let sent = round(&nodes, &mut attempts).await;
        let Some(key) = request.retry_key() else { return Ok(sent?) };
        match sent.clone().and_then(|(_, response)| response.parse::<IgnoredAny>(Effect::Change)) {
            Err(unknown @ Error::OutcomeUnknown { .. }) => attempts.note(&unknown),
            _ => return Ok(sent?),
        }

        let timeout = self.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let client = Client::of(nodes.quiet(true), timeout);
        let repeated = client.resume(attempts, Instant::now() + timeout, || request.clone()).await;
        if repeated.is_err() {
            remark(&format!("to repeat the command safely, give it --retry-key {}", shell_word(key)));
        }
        Ok(repeated.or(sent)?)
    }

    /// Reads from the first node that answers.
    pub(super) async fn get(&self, path: &str, query: QueryParams) -> Result<Response, CliError> {
        Ok(self.send(&NodeRequest::Get { path, query }).await?.1)
    }

    /// Prints what `show` makes of a successful answer, and returns the error that another one means. With `--json` the
    /// answer is printed in both cases.
    pub(super) fn finish(
        &self,
        answer: &Response,
        effect: Effect,
        show: impl FnOnce(&Response) -> Result<String, serde_json::Error>,
    ) -> Result<(), CliError> {
        let failure = (!answer.is_success()).then(|| refused(answer, effect));
        let text = match failure {
            Some(failure) if self.json => {
                print(&as_line(answer))?;
                return Err(failure.without_message());
            }
            Some(failure) => return Err(failure),
            None if self.json => as_line(answer),
            None => show(answer).map_err(|error| not_understood(answer, &error, effect))?,
        };
        let printed = print(&text);
        printed.map_err(|error| match effect {
            Effect::Read => error,
            Effect::Change => error.map(|message| format!("the change was made, but {message}")),
        })
    }
}

/// Sends a request to one URL. Returns the node's own response, whatever that says.
pub(super) async fn ask(
    client: &HttpClient,
    url: &BaseUrl,
    request: &NodeRequest<'_>,
) -> Result<Response, CliError> {
    Ok(request.send(&client.transport, url).await?)
}

/// The answer's body as a line.
pub(super) fn as_line(answer: &Response) -> String {
    format!("{}\n", String::from_utf8_lossy(&answer.body).trim_end())
}

/// The fields of a success, or the error that another response means.
pub(super) fn parse<T: DeserializeOwned>(answer: &Response, effect: Effect) -> Result<T, CliError> {
    Ok(answer.parse(effect)?)
}

/// The error for an answer that is no success, in the node's own words.
pub(super) fn refused(answer: &Response, effect: Effect) -> CliError {
    answer.error(effect).into()
}

/// A successful answer that is not one of the contract.
pub(super) fn not_understood(answer: &Response, error: &serde_json::Error, effect: Effect) -> CliError {
    answer.not_understood(error, effect).into()
}

impl From<Error> for CliError {
    fn from(error: Error) -> CliError {
        let Error::Rejected(rejection) = &error else {
            return CliError::UnknownOutcome(printable(error.message()));
        };
        let advice = match rejection.hint {
            None => "",
            Some(Hint::Address) => {
                "\nIs a node running there? `quorate cluster` starts a cluster on this machine; --url or QUORATE_URL names another node."
            }
            Some(Hint::Certificate) => {
                "\n--ca names the CA of the node's certificate, and --cert and --key your own."
            }
            Some(Hint::Scheme) => "\nUse http://, or give the node a TLS_CERT.",
            Some(Hint::Token) => {
                "\nHere: give --token, or set QUORATE_TOKEN; for commands that change the cluster you may also set CLUSTER_TOKEN"
            }
        };
        let problem = if rejection.hint == Some(Hint::Token) { error.first_line() } else { error.message() };
        let message = printable(problem) + advice;
        match rejection.cause {
            Cause::Invalid => CliError::Usage(message),
            Cause::KeyNotFound => CliError::NoSuchKey(message),
            Cause::Conflict => CliError::ConditionFailed(message),
            Cause::Unavailable | Cause::StoreFull => CliError::Unavailable(message),
            Cause::NoConnection => CliError::NoConnection(message),
            _ => CliError::Failed(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Response {
        Response::new(status, body.to_owned().into())
    }

    #[test]
    fn refusals_show_the_node_s_message_and_the_leader() {
        let body = r#"{"status":"error","error":"not_leader","message":"go away","leader":"http://a:1","node_id":"f"}"#;
        let expected = "not_leader: go away (the leader is http://a:1)";
        assert_eq!(refused(&answer(421, body), Effect::Change), CliError::Unavailable(expected.into()));
        let text = refused(&answer(418, "oops\u{1b}[2J\n"), Effect::Read);
        assert_eq!(text, CliError::Failed(r"status 418: oops\u001b[2J".into()));
    }

    #[test]
    fn a_status_says_what_is_known_about_a_change() {
        let node =
            |error: &str| format!(r#"{{"status":"error","error":"{error}","message":"m","node_id":"n"}}"#);
        type Kind = fn(String) -> CliError;
        for (status, error, read, change) in [
            (400, "invalid_request", CliError::Usage as Kind, CliError::Usage as Kind),
            (404, "key_not_found", CliError::NoSuchKey, CliError::NoSuchKey),
            (404, "not_found", CliError::Failed, CliError::Failed),
            (410, "purged", CliError::Failed, CliError::Failed),
            (412, "version_mismatch", CliError::ConditionFailed, CliError::ConditionFailed),
            (413, "too_large", CliError::Failed, CliError::Failed),
            (421, "not_leader", CliError::Unavailable, CliError::Unavailable),
            (500, "internal", CliError::Failed, CliError::UnknownOutcome),
            (503, "unavailable", CliError::Unavailable, CliError::Unavailable),
            (504, "quorum_timeout", CliError::Unavailable, CliError::UnknownOutcome),
        ] {
            let text = format!("{error}: m");
            assert_eq!(refused(&answer(status, &node(error)), Effect::Read), read(text.clone()), "{status}");
            assert_eq!(refused(&answer(status, &node(error)), Effect::Change), change(text), "{status}");
        }
    }

    /// Shows G8.
    #[test]
    fn an_error_of_a_gateway_leaves_the_outcome_unknown() {
        for (status, body) in [
            (503, "<html>"),
            (503, r#"{"error":"unavailable","message":"upstream"}"#),
            (502, "bad gateway"),
            (504, r#"{"error":"Gateway Timeout","message":"upstream"}"#),
        ] {
            let error = refused(&answer(status, body), Effect::Change);
            assert!(matches!(error, CliError::UnknownOutcome(_)), "{status} {body}: {error:?}");
        }
    }

    #[test]
    fn time_outs_are_durations_above_0() {
        assert_eq!(parse_timeout("5"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_timeout("500ms"), Ok(Duration::from_millis(500)));
        for wrong in ["0s", "0.5", "-1s", "25h", "soon"] {
            assert!(parse_timeout(wrong).is_err(), "{wrong} was taken");
        }
    }
}
