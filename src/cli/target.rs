//! The nodes that a command talks to, the time that it waits for them, and the meaning of their answers for its exit code.
//!
//! Several nodes are asked in turn, but only after a node that has certainly stored nothing: no connection, another
//! leader, `unavailable`, or no answer to a request that changes nothing. No redirect is followed silently. This file
//! knows the statuses and errors of the HTTP contract, but no types of the server.
//! A request that is safe to repeat also moves on after an unknown outcome.
//!
//! A response that is not a node's own counts as none. A gateway that redirects or rejects (3xx, 4xx) has not forwarded the request;
//! after any other response of its own, the outcome of a change is unknown.

mod base_url;
mod identity;

use std::time::Duration;

use bytes::Bytes;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use serde::{Deserialize, Serialize};

use super::CliError;
use super::output::{print, printable, remark};
use crate::config::parse_duration;
use crate::wire::{Credentials, HttpClient, HttpResponse, RequestError};
pub(super) use base_url::BaseUrl;
pub(super) use identity::Identity;

/// `--timeout` if it is not given.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Times that a request follows the word of a node that another one leads: the leadership may move meanwhile.
const LEADER_HOPS_MAX: usize = 3;
/// The longest `--timeout`.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The advice after an unknown outcome.
const MAY_BE_MADE: &str =
    "The change may have been made, or may still be made: check before you send it again.";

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
    /// The node to ask, with a path if a proxy serves it below one. Several, separated by commas, are tried in turn until one can do it. With --ca or --cert, https is the default
    #[arg(
        id = "url",
        long = "url",
        value_name = "URL",
        env = "QUORATE_URL",
        global = true,
        default_value = "http://127.0.0.1:8000",
        value_delimiter = ',',
        value_parser = |text: &str| BaseUrl::parse(text).map(|_| text.to_owned())
    )]
    urls: Vec<String>,
    /// Print the node's answer as JSON, as it came
    #[arg(long, global = true)]
    json: bool,
    /// Wait this long for the answer of a node, such as 500ms or 1m; a whole number alone is seconds [default: 10s; 60s for changes of members]
    #[arg(long, value_name = "DURATION", global = true, value_parser = parse_timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    identity: Identity,
}

impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Target, clap::Error> {
        let TargetArgs { urls, json, timeout, identity } = TargetArgs::from_arg_matches(matches)?;
        let urls =
            urls.iter().map(|url| BaseUrl::parse_for(url, identity.expects_tls())).collect::<Result<_, _>>();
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

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text))? {
        Duration::ZERO => Err("it must be above 0".into()),
        timeout if timeout > TIMEOUT_MAX => Err("it must be at most 24h".into()),
        timeout => Ok(timeout),
    }
}

/// The effect that a request may have: without an answer to a change, nobody knows if it was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Read,
    Change,
}

/// Query parameters, those that were given.
#[derive(Default)]
pub(super) struct QueryParams(Vec<(&'static str, String)>);

impl QueryParams {
    pub(super) fn with(mut self, name: &'static str, value: Option<impl ToString>) -> QueryParams {
        self.0.extend(value.map(|value| (name, value.to_string())));
        self
    }

    fn pairs(&self) -> Vec<(&str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }
}

/// Whether a change may be sent again after an unknown outcome.
pub(super) enum Retry {
    Never,
    /// It has this value as its `Idempotency-Key`.
    Named(String),
    /// A repeat does no harm, or it is a compare-and-swap, whose sender finds out by itself whether an earlier attempt was applied.
    Conditional,
}

/// A request to any of the nodes.
pub(super) enum NodeRequest<'a> {
    Get {
        path: &'a str,
        query: QueryParams,
    },
    Post {
        path: &'a str,
        query: QueryParams,
        body: Bytes,
        retry: Retry,
    },
    /// The segments of the path are escaped when it is sent.
    Delete {
        path: &'a [&'a str],
    },
}

impl<'a> NodeRequest<'a> {
    pub(super) fn get(path: &'a str) -> NodeRequest<'a> {
        NodeRequest::Get { path, query: QueryParams::default() }
    }

    pub(super) fn post(
        path: &'a str,
        query: QueryParams,
        body: &impl Serialize,
    ) -> Result<NodeRequest<'a>, CliError> {
        let body = serde_json::to_vec(body).map_err(|error| CliError::Failed(error.to_string()))?;
        Ok(NodeRequest::Post { path, query, body: body.into(), retry: Retry::Never })
    }

    /// The same request by this name.
    pub(super) fn named(self, name: Option<String>) -> NodeRequest<'a> {
        self.retried(name.map_or(Retry::Never, |name| Retry::Named(header_value(name))))
    }

    pub(super) fn retried(mut self, how: Retry) -> NodeRequest<'a> {
        if let NodeRequest::Post { retry, .. } = &mut self {
            *retry = how;
        }
        self
    }

    /// Returns true if it is done once, however often it is sent.
    fn may_be_repeated(&self) -> bool {
        matches!(self, NodeRequest::Post { retry: Retry::Named(_) | Retry::Conditional, .. })
    }

    fn retry_key(&self) -> Option<&str> {
        match self {
            NodeRequest::Post { retry: Retry::Named(name), .. } => Some(name),
            _ => None,
        }
    }

    pub(super) fn effect(&self) -> Effect {
        match self {
            NodeRequest::Get { .. } => Effect::Read,
            NodeRequest::Post { .. } | NodeRequest::Delete { .. } => Effect::Change,
        }
    }

    /// Sends it to one URL. Returns the node's own response, whatever that says.
    pub(super) async fn send(&self, client: &HttpClient, url: &BaseUrl) -> Result<HttpResponse, CliError> {
        let sent = match self {
            NodeRequest::Get { path, query } => client.get(&format!("{url}{path}"), &query.pairs()).await,
            NodeRequest::Post { path, query, body, .. } => {
                let url = format!("{url}{path}");
                client.post_named(&url, &query.pairs(), body.clone(), self.retry_key()).await
            }
            NodeRequest::Delete { path } => client.delete(url.as_str(), path).await,
        };
        let answer = sent.map_err(|error| not_answered(url, &error, self.effect()))?;
        check_origin(url, answer, self.effect())
    }
}

/// `--retry-key` as the value of the header. Only a name with a space inside needs quotes; any other one is sent as it is, because
/// escapes would make it another key.
fn header_value(name: String) -> String {
    let text = name.trim();
    let is_quoted = text.starts_with('"') && text.ends_with('"');
    if is_quoted || !text.contains(' ') {
        return name;
    }
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', r#"\""#))
}

impl Target {
    /// A client with this command's time-out.
    pub(super) fn client(&self) -> Result<HttpClient, CliError> {
        HttpClient::with(self.timeout.unwrap_or(TIMEOUT_DEFAULT), self.credentials()?)
            .map_err(CliError::Usage)
    }

    /// Its token and certificates.
    pub(super) fn credentials(&self) -> Result<Credentials, CliError> {
        self.identity.credentials(self.urls.iter().all(BaseUrl::is_https))
    }

    /// The same options for a command that changes the cluster, which `CLUSTER_TOKEN` allows too.
    pub(super) fn of_operator(mut self) -> Target {
        self.identity.is_operator = true;
        self
    }

    /// Asks this node first from now on, and those last that came before it: they could not do it.
    pub(super) fn prefer(&mut self, url: &BaseUrl) {
        self.has_reached_node = true;
        match self.urls.iter().position(|known| known == url) {
            Some(place) => self.urls.rotate_left(place),
            None => self.urls.insert(0, url.clone()),
        }
    }

    /// The same options, for this URL alone.
    pub(super) fn only(&self, url: BaseUrl) -> Target {
        Target { urls: vec![url], ..self.clone() }
    }

    /// Sends a request to the first node that can do it, and returns that node with its answer, whatever that says.
    pub(super) async fn send(&self, request: &NodeRequest<'_>) -> Result<(BaseUrl, HttpResponse), CliError> {
        self.send_in_turn(&self.client()?, request, &mut None).await
    }

    /// Sends a request that only the leader can answer; goes on to the leader that another node names, and says so.
    pub(super) async fn send_to_leader(
        &self,
        request: &NodeRequest<'_>,
    ) -> Result<(BaseUrl, HttpResponse), CliError> {
        self.send_to_leader_noting(request, &mut None).await
    }

    /// The same, and notes in `unknown` the last attempt that may have been applied without a response.
    pub(super) async fn send_to_leader_noting(
        &self,
        request: &NodeRequest<'_>,
        unknown: &mut Option<CliError>,
    ) -> Result<(BaseUrl, HttpResponse), CliError> {
        let client = self.client()?;
        let (mut url, mut answer) = self.send_in_turn(&client, request, unknown).await?;
        for _ in 0..LEADER_HOPS_MAX {
            let leaders: Vec<BaseUrl> =
                leader_named_by(&answer, &client).filter(|leader| *leader != url).collect();
            let Some(mut leader) = leaders.first() else { break };
            remark(&format!("{url} is not the leader; asking {leader}"));
            let mut sent = self.attempt(&client, leader, request, unknown).await;
            // Among the nodes, as in a container, the address for clients may lead nowhere.
            if let (Err(CliError::NoConnection(_)), Some(other)) = (&sent, leaders.get(1)) {
                remark(&format!("{leader} cannot be reached; trying {other}"));
                sent = self.attempt(&client, other, request, unknown).await;
                leader = other;
            }
            (url, answer) = (leader.clone(), sent?);
        }
        Ok((url, answer))
    }

    async fn send_in_turn(
        &self,
        client: &HttpClient,
        request: &NodeRequest<'_>,
        unknown: &mut Option<CliError>,
    ) -> Result<(BaseUrl, HttpResponse), CliError> {
        // Of several nodes that could not do it, one that answered says more than one that was not there.
        let mut answered = None;
        let mut failures = Vec::new();
        // If one of them may have done it, a refusal of the next one says only that it was not done there.
        let is_open = |unknown: &Option<CliError>| unknown.is_some() && request.retry_key().is_some();
        for (nth, url) in self.urls.iter().enumerate() {
            let reason = match self.attempt(client, url, request, unknown).await {
                Ok(answer) if is_open(unknown) && !covers_earlier_attempts(&answer) => {
                    format!("{url} has responded with {} {}", answer.status, printable(&error_code(&answer)))
                }
                Ok(answer) if has_stored_nothing(&answer) && self.urls.len() > 1 => {
                    let reason = refused(&answer, request.effect()).message().to_owned();
                    answered = Some((url.clone(), answer));
                    reason
                }
                Ok(answer) => return Ok((url.clone(), answer)),
                Err(failure) => {
                    if matches!(failure, CliError::UnknownOutcome(_)) {
                        if !request.may_be_repeated() {
                            return Err(failure);
                        }
                        answered.take_if(|_| is_open(unknown));
                    }
                    let reason = failure.message().lines().next().unwrap_or_default().to_owned();
                    failures.push(failure);
                    reason
                }
            };
            if let Some(next) = self.urls.get(nth + 1) {
                remark(&format!("{reason}; trying {next}"));
            }
        }
        answered.ok_or_else(|| most_telling(failures))
    }

    async fn attempt(
        &self,
        client: &HttpClient,
        url: &BaseUrl,
        request: &NodeRequest<'_>,
        unknown: &mut Option<CliError>,
    ) -> Result<HttpResponse, CliError> {
        request.send(client, url).await.and_then(|answer| self.check_scheme(answer)).map_err(|error| {
            match error {
                CliError::UnknownOutcome(_) => unknown.insert(error).clone(),
                CliError::Failed(message) | CliError::Usage(message) if self.has_reached_node => {
                    CliError::Unavailable(message)
                }
                error => error,
            }
        })
    }

    /// While a cluster moves to TLS, each node has two URLs, and the wrong one counts as not connected.
    pub(super) fn check_scheme(&self, answer: HttpResponse) -> Result<HttpResponse, CliError> {
        match answer.status == 400
            && error_code(&answer) == "tls_required"
            && self.urls.iter().any(BaseUrl::is_https)
        {
            true => Err(CliError::NoConnection(refused(&answer, Effect::Read).message().to_owned())),
            false => Ok(answer),
        }
    }

    /// Reads from the first node that answers.
    pub(super) async fn get(&self, path: &str, query: QueryParams) -> Result<HttpResponse, CliError> {
        Ok(self.send(&NodeRequest::Get { path, query }).await?.1)
    }

    /// Prints what `show` makes of a successful answer, and returns the error that another one means. With `--json` the
    /// answer is printed in both cases.
    pub(super) fn finish(
        &self,
        answer: &HttpResponse,
        effect: Effect,
        show: impl FnOnce(&HttpResponse) -> Result<String, serde_json::Error>,
    ) -> Result<(), CliError> {
        let failure = (!is_success(answer)).then(|| refused(answer, effect));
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

/// The failure to report when no URL has led to a node: an unknown outcome before all else, then one that may pass.
fn most_telling(failures: Vec<CliError>) -> CliError {
    let rank = |failure: &CliError| match failure {
        CliError::UnknownOutcome(_) => 3,
        CliError::Unavailable(_) => 2,
        CliError::NoConnection(_) => 0,
        _ => 1,
    };
    failures.into_iter().max_by_key(rank).unwrap_or_else(|| CliError::Usage("--url names no node".into()))
}

/// Returns true if the answer has a status of success.
pub(super) fn is_success(answer: &HttpResponse) -> bool {
    (200..300).contains(&answer.status)
}

/// The answer's body as a line.
pub(super) fn as_line(answer: &HttpResponse) -> String {
    format!("{}\n", String::from_utf8_lossy(&answer.body).trim_end())
}

/// The error body of the contract.
#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    message: String,
    /// In every answer of a node; a gateway that answers by itself does not have it.
    node_id: Option<String>,
    leader: Option<String>,
    leader_peer: Option<String>,
}

impl ErrorBody {
    fn of(answer: &HttpResponse) -> Option<ErrorBody> {
        serde_json::from_slice(&answer.body).ok()
    }
}

/// Returns true if a node wrote the response: its errors name it, and its successes are JSON objects.
fn is_from_node(answer: &HttpResponse) -> bool {
    match is_success(answer) {
        true => answer.body.trim_ascii_start().starts_with(b"{"),
        false => ErrorBody::of(answer).is_some_and(|body| body.node_id.is_some()),
    }
}

/// Passes on a node's own response, and makes an error of any other.
pub(super) fn check_origin(
    url: &BaseUrl,
    answer: HttpResponse,
    effect: Effect,
) -> Result<HttpResponse, CliError> {
    if is_from_node(&answer) {
        return Ok(answer);
    }
    let error =
        refused(&answer, effect).map(|text| format!("{url}: the response is not a quorate node's: {text}"));
    Err(match error {
        CliError::UnknownOutcome(text) => CliError::UnknownOutcome(format!("{text}\n{MAY_BE_MADE}")),
        error => error,
    })
}

/// Returns true if the answer promises that nothing was stored and another node may be able to do it.
fn has_stored_nothing(answer: &HttpResponse) -> bool {
    matches!(answer.status, 421 | 503) && is_from_node(answer)
}

/// Returns true if a node's response holds for earlier attempts with the same `Idempotency-Key` too.
fn covers_earlier_attempts(answer: &HttpResponse) -> bool {
    is_success(answer) || matches!(answer.status, 404 | 412 | 422 | 504)
}

/// The addresses of the leader to which a node that does not lead sends the request, the one for clients first.
fn leader_named_by(answer: &HttpResponse, client: &HttpClient) -> impl Iterator<Item = BaseUrl> {
    let body = ErrorBody::of(answer).filter(|_| answer.status == 421);
    let urls = body.into_iter().flat_map(|body| [body.leader, body.leader_peer]);
    urls.filter_map(|url| BaseUrl::parse(&client.credentials().url(&url?)).ok())
}

/// The code of the error in an answer; empty if it has none.
pub(super) fn error_code(answer: &HttpResponse) -> String {
    ErrorBody::of(answer).map(|body| body.error).unwrap_or_default()
}

/// The error for an answer that is no success, in the node's own words.
pub(super) fn refused(answer: &HttpResponse, effect: Effect) -> CliError {
    let body = ErrorBody::of(answer);
    let is_from_node = body.as_ref().is_some_and(|body| body.node_id.is_some());
    let code = body.as_ref().map(|body| body.error.clone()).unwrap_or_default();
    let text = match body {
        Some(ErrorBody { error, message, leader: Some(leader), .. }) if !message.contains(&leader) => {
            format!("{error}: {message} (the leader is {leader})")
        }
        Some(ErrorBody { error, message, .. }) => format!("{error}: {message}"),
        None => format!("status {}: {}", answer.status, excerpt(answer)),
    };
    let text = printable(&text);
    match answer.status {
        400 => CliError::Usage(text),
        401 => CliError::Failed(format!(
            "{text}\nHere: give --token, or set QUORATE_TOKEN; for commands that change the cluster you may also set CLUSTER_TOKEN"
        )),
        404 if code == "key_not_found" => CliError::NoSuchKey(text),
        412 if is_from_node => CliError::ConditionFailed(text),
        421 => CliError::Unavailable(text),
        501 if is_from_node => CliError::Failed(text),
        503 | 507 if is_from_node => CliError::Unavailable(text),
        502..=504 if effect == Effect::Read => CliError::Unavailable(text),
        // Also of a gateway: what it has forwarded may have been carried out. 408 and 499 are time-outs of some.
        ..300 | 408 | 499.. if effect == Effect::Change => CliError::UnknownOutcome(text),
        _ => CliError::Failed(text),
    }
}

/// The error for a node that has not answered.
pub(super) fn not_answered(url: &BaseUrl, error: &RequestError, effect: Effect) -> CliError {
    match (error, effect) {
        (RequestError::NotSent(reason), _)
            if reason.to_ascii_lowercase().contains("certificate") || reason.contains("UnknownCA") =>
        {
            CliError::NoConnection(format!(
                "cannot connect to {url}: {reason}\n--ca names the CA of the node's certificate, and --cert and --key your own."
            ))
        }
        (RequestError::NotSent(reason), _) if reason.contains("InvalidContentType") => {
            CliError::NoConnection(format!(
                "cannot connect to {url}: it does not speak TLS\nUse http://, or give the node a TLS_CERT."
            ))
        }
        (RequestError::NotSent(reason), _) => CliError::NoConnection(format!(
            "cannot connect to {url}: {reason}\nIs a node running there? `quorate cluster` starts a cluster on this \
             machine; --url or QUORATE_URL names another node."
        )),
        (RequestError::NoResponse(reason), Effect::Read) => {
            CliError::NoConnection(format!("{url}: {reason}"))
        }
        (RequestError::NoResponse(reason), Effect::Change) => {
            CliError::UnknownOutcome(format!("{url}: {reason}\n{MAY_BE_MADE}"))
        }
    }
}

/// A successful answer that is not one of the contract.
pub(super) fn not_understood(answer: &HttpResponse, error: &serde_json::Error, effect: Effect) -> CliError {
    let text = printable(&format!("the answer is not one of a quorate node ({error}): {}", excerpt(answer)));
    match effect {
        Effect::Read => CliError::Failed(text),
        Effect::Change => CliError::UnknownOutcome(format!("{text}\n{MAY_BE_MADE}")),
    }
}

/// The start of a foreign body, such as a page of HTML, on one line.
fn excerpt(answer: &HttpResponse) -> String {
    let text = String::from_utf8_lossy(&answer.body);
    Vec::from_iter(text.split_whitespace()).join(" ").chars().take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> HttpResponse {
        HttpResponse { status, body: Bytes::copy_from_slice(body.as_bytes()) }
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
            assert!(!has_stored_nothing(&answer(status, body)));
        }
    }

    #[test]
    fn a_retry_key_is_quoted_only_if_it_has_a_space() {
        for name in ["order-7", " order-7 ", r#"a"b\c"#, r#""a\"b""#, r#""order 7""#, "\""] {
            assert_eq!(header_value(name.into()), name);
        }
        assert_eq!(header_value("order 7".into()), r#""order 7""#);
        assert_eq!(header_value(r#"a "b" \"#.into()), r#""a \"b\" \\""#);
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
