//! The nodes that a command talks to, the time that it waits for them, and the meaning of their answers for its exit code.
//!
//! Several nodes are asked in turn, but only after a node that has certainly stored nothing: no connection, another
//! leader, `unavailable`, or no answer to a request that changes nothing. No redirect is followed silently. This file
//! knows the statuses and errors of the HTTP contract, but no types of the server.
//! A request with an `Idempotency-Key` also moves on after an unknown outcome.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde::{Deserialize, Serialize};

use super::CliError;
use super::output::{print, printable, remark};
use crate::config::parse_duration;
use crate::wire::{HttpClient, HttpResponse, PeerUrl, RequestError};

/// `--timeout` if it is not given.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Times that a request follows the word of a node that another one leads: the leadership may move meanwhile.
const LEADER_HOPS_MAX: usize = 3;
/// The longest `--timeout`.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The node to talk to, and the form of its answers. Part of the arguments of every client command.
#[derive(Args, Clone)]
pub(super) struct Target {
    /// The node to ask. Several, separated by commas, are tried in turn until one can do it
    #[arg(
        id = "url",
        long = "url",
        value_name = "URL",
        env = "QUORATE_URL",
        global = true,
        default_value = "http://127.0.0.1:8000",
        value_delimiter = ',',
        value_parser = PeerUrl::parse
    )]
    pub(super) urls: Vec<PeerUrl>,
    /// Print the node's answer as JSON, as it came
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Wait this long for the answer of a node, such as 500ms or 1m; a whole number alone is seconds [default: 10s; 60s for changes of members]
    #[arg(long, value_name = "DURATION", global = true, value_parser = parse_timeout)]
    pub(super) timeout: Option<Duration>,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text))? {
        Duration::ZERO => Err("it must be above 0".into()),
        timeout if timeout > TIMEOUT_MAX => Err("it must be at most 24h".into()),
        timeout => Ok(timeout),
    }
}

/// The cluster's token, for commands that change the cluster.
#[derive(Args, Clone)]
pub(super) struct Token {
    /// The cluster's token, if it has one
    #[arg(
        id = "token",
        long = "token",
        value_name = "TOKEN",
        env = "CLUSTER_TOKEN",
        hide_env_values = true,
        global = true
    )]
    value: Option<String>,
}

impl Token {
    /// The token; an empty variable is none.
    pub(super) fn get(&self) -> Option<&str> {
        self.value.as_deref().filter(|token| !token.is_empty())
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
        /// Its `Idempotency-Key`: then it may be sent again.
        retry_key: Option<String>,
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
        Ok(NodeRequest::Post { path, query, body: body.into(), retry_key: None })
    }

    /// The same request by this name.
    pub(super) fn named(mut self, name: Option<String>) -> NodeRequest<'a> {
        if let NodeRequest::Post { retry_key, .. } = &mut self {
            *retry_key = name;
        }
        self
    }

    /// Returns true if it is done once, however often it is sent.
    fn may_be_repeated(&self) -> bool {
        matches!(self, NodeRequest::Post { retry_key: Some(_), .. })
    }

    pub(super) fn effect(&self) -> Effect {
        match self {
            NodeRequest::Get { .. } => Effect::Read,
            NodeRequest::Post { .. } | NodeRequest::Delete { .. } => Effect::Change,
        }
    }

    /// Sends it to one node.
    pub(super) async fn send(
        &self,
        client: &HttpClient,
        url: &PeerUrl,
    ) -> Result<HttpResponse, RequestError> {
        match self {
            NodeRequest::Get { path, query } => client.get(&format!("{url}{path}"), &query.pairs()).await,
            NodeRequest::Post { path, query, body, retry_key } => {
                let url = format!("{url}{path}");
                client.post_named(&url, &query.pairs(), body.clone(), retry_key.as_deref()).await
            }
            NodeRequest::Delete { path } => client.delete(url.as_str(), path).await,
        }
    }
}

impl Target {
    /// A client with this command's time-out.
    pub(super) fn client(&self, token: Option<&str>) -> Result<HttpClient, CliError> {
        HttpClient::new(self.timeout.unwrap_or(TIMEOUT_DEFAULT), token).map_err(CliError::Usage)
    }

    /// Asks this node first from now on, and those last that came before it: they could not do it.
    pub(super) fn prefer(&mut self, url: &PeerUrl) {
        match self.urls.iter().position(|known| known == url) {
            Some(place) => self.urls.rotate_left(place),
            None => self.urls.insert(0, url.clone()),
        }
    }

    /// Sends a request to the first node that can do it, and returns that node with its answer, whatever that says.
    pub(super) async fn send(
        &self,
        token: Option<&str>,
        request: &NodeRequest<'_>,
    ) -> Result<(PeerUrl, HttpResponse), CliError> {
        let client = self.client(token)?;
        let effect = request.effect();
        // Of several nodes that could not do it, one that answered says more than one that was not there.
        let mut answered = None;
        let mut failure = CliError::Usage("--url names no node".into());
        // If one of them may have done it, a refusal of the next one says only that it was not done there.
        let mut unknown = None;
        for (nth, url) in self.urls.iter().enumerate() {
            let reason = match request.send(&client, url).await {
                Ok(answer) if unknown.is_some() && !covers_earlier_attempts(&answer) => {
                    format!("{url} has responded with {} {}", answer.status, printable(&error_code(&answer)))
                }
                Ok(answer) if has_stored_nothing(&answer) && self.urls.len() > 1 => {
                    let reason = refused(&answer, effect).message().to_owned();
                    answered = Some((url.clone(), answer));
                    reason
                }
                Ok(answer) => return Ok((url.clone(), answer)),
                Err(error) => {
                    failure = not_answered(url, &error, effect);
                    if matches!(failure, CliError::UnknownOutcome(_)) {
                        if !request.may_be_repeated() {
                            return Err(failure);
                        }
                        unknown = Some(failure.clone());
                    }
                    format!("{url}: {error}")
                }
            };
            if let Some(next) = self.urls.get(nth + 1) {
                remark(&format!("{reason}; trying {next}"));
            }
        }
        match unknown {
            Some(unknown) => Err(unknown),
            None => answered.ok_or(failure),
        }
    }

    /// Sends a request that only the leader can answer; goes on to the leader that another node names, and says so.
    pub(super) async fn send_to_leader(
        &self,
        token: Option<&str>,
        request: &NodeRequest<'_>,
    ) -> Result<(PeerUrl, HttpResponse), CliError> {
        let client = self.client(token)?;
        let (mut url, mut answer) = self.send(token, request).await?;
        for _ in 0..LEADER_HOPS_MAX {
            let Some(leader) = leader_named_by(&answer).filter(|leader| *leader != url) else { break };
            remark(&format!("{url} is not the leader; asking {leader}"));
            let sent = request.send(&client, &leader).await;
            answer = sent.map_err(|error| not_answered(&leader, &error, request.effect()))?;
            url = leader;
        }
        Ok((url, answer))
    }

    /// Reads from the first node that answers.
    pub(super) async fn get(&self, path: &str, query: QueryParams) -> Result<HttpResponse, CliError> {
        Ok(self.send(None, &NodeRequest::Get { path, query }).await?.1)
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
            None => show(answer).map_err(|error| not_understood(answer, &error))?,
        };
        let printed = print(&text);
        printed.map_err(|error| match effect {
            Effect::Read => error,
            Effect::Change => error.map(|message| format!("the change was made, but {message}")),
        })
    }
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
}

impl ErrorBody {
    fn of(answer: &HttpResponse) -> Option<ErrorBody> {
        serde_json::from_slice(&answer.body).ok()
    }
}

/// Returns true if the answer promises that nothing was stored and another node may be able to do it.
fn has_stored_nothing(answer: &HttpResponse) -> bool {
    let is_from_node = || ErrorBody::of(answer).is_some_and(|body| body.node_id.is_some());
    matches!(answer.status, 421 | 503) && is_from_node()
}

/// Returns true if the response holds for earlier attempts with the same `Idempotency-Key` too.
fn covers_earlier_attempts(answer: &HttpResponse) -> bool {
    is_success(answer) || matches!(answer.status, 404 | 412 | 422 | 504) && ErrorBody::of(answer).is_some()
}

/// The leader to which a node that does not lead sends the request.
fn leader_named_by(answer: &HttpResponse) -> Option<PeerUrl> {
    let body = ErrorBody::of(answer).filter(|_| answer.status == 421)?;
    PeerUrl::parse(&body.leader?).ok()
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
        None => format!("status {}: {}", answer.status, as_line(answer).trim_end()),
    };
    let text = printable(&text);
    match answer.status {
        400 => CliError::Usage(text),
        401 => CliError::Failed(format!("{text}\nHere: set CLUSTER_TOKEN, or give --token")),
        404 if code == "key_not_found" => CliError::NoSuchKey(text),
        412 => CliError::ConditionFailed(text),
        421 => CliError::Unavailable(text),
        501 if is_from_node => CliError::Failed(text),
        503 | 507 if is_from_node => CliError::Unavailable(text),
        503 | 504 if effect == Effect::Read => CliError::Unavailable(text),
        // Also of a gateway: what it has forwarded may have been carried out.
        500.. if effect == Effect::Change => CliError::UnknownOutcome(text),
        _ => CliError::Failed(text),
    }
}

/// The error for a node that has not answered.
pub(super) fn not_answered(url: &PeerUrl, error: &RequestError, effect: Effect) -> CliError {
    match (error, effect) {
        (RequestError::NotSent(reason), _) => CliError::NoConnection(format!(
            "cannot connect to {url}: {reason}\nIs a node running there? `quorate cluster` starts a cluster on this \
             machine; --url or QUORATE_URL names another node."
        )),
        (RequestError::NoResponse(reason), Effect::Read) => {
            CliError::NoConnection(format!("{url}: {reason}"))
        }
        (RequestError::NoResponse(reason), Effect::Change) => CliError::UnknownOutcome(format!(
            "{url}: {reason}\nThe change may have been made, or may still be made: check before you send it again."
        )),
    }
}

/// A successful answer that is not one of the contract.
pub(super) fn not_understood(answer: &HttpResponse, error: &serde_json::Error) -> CliError {
    let body: String = as_line(answer).chars().take(200).collect();
    CliError::Failed(printable(&format!(
        "the answer is not one of a quorate node ({error}): {}",
        body.trim_end()
    )))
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
    fn time_outs_are_durations_above_0() {
        assert_eq!(parse_timeout("5"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_timeout("500ms"), Ok(Duration::from_millis(500)));
        for wrong in ["0s", "0.5", "-1s", "25h", "soon"] {
            assert!(parse_timeout(wrong).is_err(), "{wrong} was taken");
        }
    }
}
