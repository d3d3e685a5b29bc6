//! Errors as clients see them: `{"status":"error","error":"<code>","message":…,"node_id":…, …}`.
//!
//! Owns the table of error codes, and all status codes other than 200. The types in `replication::outcome` decide what
//! a code promises about a write; here each one gets its status and its words.

use axum::Extension;
use axum::http::header::{CONNECTION, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value};

use super::response::{mark_replayed, serialized, typed};
use crate::reason::{Reason, Unavailable, WriteStored};
use crate::replication::history::LogError;
use crate::replication::outcome::{MemberError, ReadError, WriteFailure};
use crate::store::{LeaseId, Purged};
use crate::wire::{ClientUrls, Refusal, RefusalReason};

macro_rules! codes {
    ($($name:ident, $status:ident, $word:literal;)*) => {
        /// The kind of an error, in a word for programs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Code {
            $($name,)*
        }

        impl Code {
            /// The words of all of them.
            pub(crate) const WORDS: &[&str] = &[$($word,)*];

            /// The status code and the word.
            fn facts(self) -> (StatusCode, &'static str) {
                match self { $(Code::$name => (StatusCode::$status, $word),)* }
            }
        }
    };
}

codes! {
    InvalidRequest, BAD_REQUEST, "invalid_request";
    Unauthorized, UNAUTHORIZED, "unauthorized";
    KeyNotFound, NOT_FOUND, "key_not_found";
    LeaseNotFound, NOT_FOUND, "lease_not_found";
    // A code of its own, so that no client takes an unknown route for a missing key.
    NotFound, NOT_FOUND, "not_found";
    MethodNotAllowed, METHOD_NOT_ALLOWED, "method_not_allowed";
    RequestTimeout, REQUEST_TIMEOUT, "request_timeout";
    StaleEpoch, CONFLICT, "stale_epoch";
    Restarted, CONFLICT, "restarted";
    SnapshotDiscarded, CONFLICT, "snapshot_discarded";
    Incomplete, CONFLICT, "incomplete";
    WrongCluster, CONFLICT, "wrong_cluster";
    ForbiddenHost, FORBIDDEN, "forbidden_host";
    Removed, CONFLICT, "removed";
    Reverted, CONFLICT, "reverted";
    Superseded, CONFLICT, "superseded";
    OlderCopy, CONFLICT, "older_copy";
    AlreadyMember, CONFLICT, "already_member";
    Purged, GONE, "purged";
    VersionMismatch, PRECONDITION_FAILED, "version_mismatch";
    IdempotencyKeyReused, UNPROCESSABLE_ENTITY, "idempotency_key_reused";
    TooLarge, PAYLOAD_TOO_LARGE, "too_large";
    UnsupportedMediaType, UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type";
    NotLeader, MISDIRECTED_REQUEST, "not_leader";
    NotFollower, MISDIRECTED_REQUEST, "not_follower";
    Internal, INTERNAL_SERVER_ERROR, "internal";
    Unavailable, SERVICE_UNAVAILABLE, "unavailable";
    QuorumTimeout, GATEWAY_TIMEOUT, "quorum_timeout";
    NotEnoughAcks, GATEWAY_TIMEOUT, "not_enough_acks";
    NotCaughtUp, GATEWAY_TIMEOUT, "not_caught_up";
    ExpectationFailed, EXPECTATION_FAILED, "expectation_failed";
    NotSupported, NOT_IMPLEMENTED, "not_supported";
    StoreFull, INSUFFICIENT_STORAGE, "store_full";
    Forbidden, FORBIDDEN, "forbidden";
    TlsRequired, BAD_REQUEST, "tls_required";
}

impl Code {
    /// A header that goes with the code.
    fn header(self) -> Option<(HeaderName, HeaderValue)> {
        match self {
            // Followers come back and recoveries end, so a retry after a second may succeed.
            Code::Unavailable => Some((RETRY_AFTER, HeaderValue::from_static("1"))),
            // RFC 6750, section 3.
            Code::Unauthorized => {
                Some((WWW_AUTHENTICATE, HeaderValue::from_static(r#"Bearer realm="quorate""#)))
            }
            Code::Forbidden => Some((
                WWW_AUTHENTICATE,
                HeaderValue::from_static(r#"Bearer realm="quorate", error="insufficient_scope""#),
            )),
            // The rest of the body may still arrive, and cannot be distinguished from a next request.
            Code::RequestTimeout | Code::TooLarge => Some((CONNECTION, HeaderValue::from_static("close"))),
            _ => None,
        }
    }
}

/// An error for the client. Only the node's name is still missing. In a box, because every step of a request returns room for one.
#[derive(Clone, Debug)]
pub(crate) struct ApiError(Box<Failure>);

#[derive(Clone, Debug)]
struct Failure {
    code: Code,
    message: String,
    reason: Option<Reason>,
    details: Map<String, Value>,
    header: Option<(HeaderName, HeaderValue)>,
    closes: bool,
    is_replayed: bool,
}

#[derive(Serialize)]
struct Shape<'a> {
    status: &'static str,
    error: &'static str,
    message: &'a str,
    node_id: &'a str,
    #[serde(flatten)]
    details: &'a Map<String, Value>,
}

impl ApiError {
    /// A code and what to do about it.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> ApiError {
        ApiError(Box::new(Failure {
            code,
            message: message.into(),
            reason: None,
            details: Map::new(),
            header: code.header(),
            closes: false,
            is_replayed: false,
        }))
    }

    /// A 400.
    pub(crate) fn invalid(message: impl Into<String>) -> ApiError {
        ApiError::new(Code::InvalidRequest, message)
    }

    /// A 401 for a token that was sent.
    pub(crate) fn invalid_token(message: impl Into<String>) -> ApiError {
        let challenge = HeaderValue::from_static(r#"Bearer realm="quorate", error="invalid_token""#);
        let mut failure = ApiError::new(Code::Unauthorized, message);
        failure.0.header = Some((WWW_AUTHENTICATE, challenge));
        failure
    }

    /// Adds `connection: close`: the connection ends with the answer.
    pub(crate) fn closing(mut self) -> ApiError {
        self.0.closes = true;
        self
    }

    /// The lease has ended, or never began.
    pub(crate) fn no_such_lease(lease: LeaseId) -> ApiError {
        ApiError::new(
            Code::LeaseNotFound,
            format!("the lease {lease} has ended: begin another one; nothing was stored"),
        )
    }

    /// Records whether it is the answer to an earlier request.
    pub(crate) fn replayed(mut self, is_replayed: bool) -> ApiError {
        self.0.is_replayed = is_replayed;
        self
    }

    /// The error of a node that cannot do its work now.
    pub(crate) fn unavailable(reason: Reason, message: impl Into<String>) -> ApiError {
        let code = match reason.stored() {
            // This code promises that nothing is stored.
            WriteStored::Nowhere | WriteStored::NotAWrite => Code::Unavailable,
        };
        let mut failure = ApiError::new(code, message);
        failure.0.reason = Some(reason);
        failure.with("reason", reason.code())
    }

    /// What to do about it.
    pub(crate) fn message(&self) -> &str {
        &self.0.message
    }

    /// The reason, if the node is unavailable.
    pub(crate) fn reason(&self) -> Option<Reason> {
        self.0.reason
    }

    pub(in crate::http) fn with(mut self, name: &str, value: impl Into<Value>) -> ApiError {
        self.0.details.insert(name.to_owned(), value.into());
        self
    }

    /// The error of a write. `is_repeatable`: it has an idempotency key.
    pub(crate) fn from_write(error: WriteFailure, is_repeatable: bool) -> ApiError {
        const SEND_AGAIN: &str = "Send it again with the same idempotency-key, and its quorate-retry-age: it is done \
                                  once at most. If its outcome stays unknown, read it";
        match error {
            WriteFailure::Invalid(message) => ApiError::invalid(message),
            WriteFailure::NotLeader { leader } => {
                ApiError::not_leader("this node is a follower and does not accept writes; nothing was stored", leader)
            }
            WriteFailure::VersionMismatch { version } => ApiError::new(
                Code::VersionMismatch,
                format!(
                    "if_version does not hold, nothing was stored: the key {}; read it and decide again",
                    if version == 0 { "does not exist".into() } else { format!("is at version {version}") }
                ),
            )
            .with("version", version),
            WriteFailure::KeyNotFound => {
                ApiError::new(Code::KeyNotFound, "there is no such key; nothing was stored")
            }
            WriteFailure::RetryKeyReused => ApiError::new(Code::IdempotencyKeyReused, error.to_string()),
            WriteFailure::StoreFull(_) => ApiError::new(Code::StoreFull, error.to_string()),
            WriteFailure::Refused(unavailable) => unavailable.into(),
            WriteFailure::Unknown { version, acks, quorum } => ApiError::new(
                Code::QuorumTimeout,
                format!(
                    "the write is stored on the leader and on {acks} followers, {quorum} were asked for within \
                     WRITE_TIMEOUT; replication continues, so it may still reach all: to be sure, read it with \
                     min_acks={quorum}. {}",
                    match is_repeatable {
                        true => SEND_AGAIN,
                        false => "To send it again could overwrite a newer value: use if_version",
                    }
                ),
            )
            .with("version", version)
            .with("acks", acks)
            .with("quorum", quorum),
            WriteFailure::TooFew { version, acks, quorum } => ApiError::new(
                Code::QuorumTimeout,
                format!(
                    "the write is committed and stays, but only {acks} followers were known to have it on disk within \
                     WRITE_TIMEOUT, and {quorum} were asked for; replication continues, and it need not be sent again"
                ),
            )
            .with("version", version)
            .with("acks", acks)
            .with("quorum", quorum),
            WriteFailure::Undecided { message } => ApiError::new(
                Code::QuorumTimeout,
                format!(
                    "it is not known whether the write was committed, now or later: {}. {}",
                    of_last_attempt(&message),
                    if is_repeatable { SEND_AGAIN } else { "Read it before you send it again" }
                ),
            ),
        }
    }

    fn not_leader(what: &str, leader: Option<String>) -> ApiError {
        let next_step = leader.as_ref().map_or_else(
            || "this follower has not heard from a leader yet: try the other nodes".to_owned(),
            |leader| format!("send it to {leader}"),
        );
        ApiError::new(Code::NotLeader, format!("{what}; {next_step}")).with("leader", leader)
    }

    /// Names the leader by its address for clients, if it has one, and keeps the other one in `leader_peer`.
    pub(crate) fn for_clients(mut self, client_urls: &ClientUrls) -> ApiError {
        let Some(url) = self.0.details.get("leader").and_then(Value::as_str).map(str::to_owned) else {
            return self;
        };
        let Some(client_url) = client_urls.of(&url).filter(|client_url| *client_url != url) else {
            return self;
        };
        self.0.message = self.0.message.replace(&url, &format!("{client_url} (among the nodes: {url})"));
        self.with("leader", client_url).with("leader_peer", url)
    }

    /// Adds to a 421 the cluster in which the leader must be found. From where the client is, its URL may lead into another one.
    pub(crate) fn in_cluster(self, cluster_id: impl FnOnce() -> Option<String>) -> ApiError {
        match (self.0.code == Code::NotLeader).then(cluster_id).flatten() {
            Some(cluster_id) => self.with("cluster_id", cluster_id),
            None => self,
        }
    }

    /// The word for programs.
    pub(crate) fn code(&self) -> &'static str {
        self.0.code.facts().1
    }

    /// The response of the node of this name.
    pub(crate) fn render(self, node_id: &str) -> Response {
        let (error, message, details) = (self.code(), self.message(), &self.0.details);
        let body = serialized(&Shape { status: "error", error, message, node_id, details }, 0);
        self.with_head(body)
    }

    /// The response with the message alone, as Consul's clients expect it. OpenTofu splits its state when it reads "too large".
    pub(crate) fn render_text(self) -> Response {
        let start = if self.0.code == Code::TooLarge { "too large: " } else { "" };
        let mut body = typed([start, self.message()].concat().into(), "text/plain; charset=utf-8");
        body.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        self.with_head(body)
    }

    fn with_head(self, mut response: Response) -> Response {
        let Failure { code, header, closes, is_replayed, .. } = *self.0;
        *response.status_mut() = code.facts().0;
        response.headers_mut().extend(header);
        if closes {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        mark_replayed(&mut response, is_replayed);
        response
    }
}

/// The error travels in the extensions to the gate, which logs it and writes the body with the node's name.
impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0.code.facts().0, Extension(self)).into_response()
    }
}

impl From<String> for ApiError {
    /// The pure checks report their errors as text: each is a 400.
    fn from(message: String) -> ApiError {
        ApiError::invalid(message)
    }
}

impl From<Unavailable> for ApiError {
    fn from(unavailable: Unavailable) -> ApiError {
        ApiError::unavailable(unavailable.reason, unavailable.message)
    }
}

impl From<WriteFailure> for ApiError {
    fn from(error: WriteFailure) -> ApiError {
        ApiError::from_write(error, false)
    }
}

/// The cause of an unknown outcome may quote a rejection, also one of another node. That holds for one attempt, not for the request.
fn of_last_attempt(cause: &str) -> String {
    let denials = ["nothing was stored", "nothing was changed", "nothing was done"];
    denials.iter().fold(cause.to_owned(), |cause, denial| {
        cause.replace(denial, "only an earlier attempt can have succeeded")
    })
}

impl From<MemberError> for ApiError {
    fn from(error: MemberError) -> ApiError {
        match error {
            MemberError::NotLeader { leader } => {
                ApiError::not_leader("this node is not the leader; nothing was changed", leader)
            }
            MemberError::NoSuchMember(_) => ApiError::new(Code::NotFound, error.to_string()),
            MemberError::Invalid(message) => ApiError::invalid(message),
            MemberError::Failed(message) => ApiError::new(
                Code::QuorumTimeout,
                format!(
                    "it is not known whether the members were changed: {}; see /cluster/members",
                    of_last_attempt(&message)
                ),
            ),
            MemberError::AlreadyMember(_) => ApiError::new(Code::AlreadyMember, error.to_string()),
            MemberError::WrongCluster(_) => ApiError::new(Code::WrongCluster, error.to_string()),
            MemberError::Removed(_) => ApiError::new(Code::Removed, error.to_string()),
            MemberError::Unavailable(unavailable) => unavailable.into(),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::Invalid(message) => ApiError::invalid(message),
            ReadError::NotLeader { leader } => {
                ApiError::not_leader("this node is a follower; only the leader can serve this", leader)
            }
            ReadError::KeyNotFound => ApiError::new(Code::KeyNotFound, "there is no such key"),
            ReadError::Unavailable(unavailable) => unavailable.into(),
            ReadError::NotEnoughAcks { version, acks, min_acks } => ApiError::new(
                Code::NotEnoughAcks,
                format!(
                    "{acks} followers, not {min_acks}, {} and confirmed this leader within READ_TIMEOUT; try again, or \
                     ask for fewer",
                    match version {
                        0 => "were known to lack the key as this node does".to_owned(),
                        version => format!("held version {version} of the key"),
                    }
                ),
            )
            .with("version", version)
            .with("acks", acks)
            .with("min_acks", min_acks),
            ReadError::NotCaughtUp { version, min_version } => ApiError::new(
                Code::NotCaughtUp,
                format!(
                    "this node holds every write up to version {version}, and did not reach {min_version} within \
                     READ_TIMEOUT; try again, or ask another node"
                ),
            )
            .with("version", version)
            .with("min_version", min_version),
        }
    }
}

impl From<Purged> for ApiError {
    fn from(Purged { first }: Purged) -> ApiError {
        ApiError::new(
            Code::Purged,
            format!("{}: watch with initial=true, which begins with what is there", Purged { first }),
        )
        .with("first", first)
    }
}

impl From<LogError> for ApiError {
    fn from(error: LogError) -> ApiError {
        match error {
            LogError::Purged { first } => ApiError::new(
                Code::Purged,
                format!(
                    "the log begins at {first}, what came before is in the store alone: ask from there on, or read \
                     /data"
                ),
            )
            .with("first", first),
            LogError::NotLeader { leader } => {
                ApiError::not_leader("this node is a follower and keeps no log", leader)
            }
            LogError::Failed(_) => ApiError::new(Code::Internal, error.to_string()),
        }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let code = match refusal.reason {
            RefusalReason::StaleEpoch => Code::StaleEpoch,
            RefusalReason::Restarted => Code::Restarted,
            RefusalReason::SnapshotDiscarded => Code::SnapshotDiscarded,
            RefusalReason::Incomplete => Code::Incomplete,
            RefusalReason::NotFollower => Code::NotFollower,
            RefusalReason::WrongCluster => Code::WrongCluster,
            RefusalReason::Removed => Code::Removed,
            RefusalReason::Superseded => Code::Superseded,
            RefusalReason::OlderCopy => Code::OlderCopy,
            RefusalReason::Reverted => Code::Reverted,
            RefusalReason::Unavailable => Code::Unavailable,
            RefusalReason::InvalidRequest => Code::InvalidRequest,
            RefusalReason::Unauthorized => Code::Unauthorized,
            RefusalReason::Other => Code::Internal,
        };
        let mut failure = ApiError::new(code, refusal.message);
        if let Some(kind) = refusal.kind {
            failure = failure.with("kind", serde_json::json!(kind));
        }
        if let Some(promised) = refusal.promised {
            failure = failure.with("promised", promised.to_string());
        }
        if let Some(incarnation) = refusal.incarnation {
            failure = failure.with("incarnation", incarnation.to_string());
        }
        failure
    }
}

/// The status that a client of this route gets. Those of Consul know fewer errors, and retry after 500.
pub(crate) fn sent_status(route: &str, native: StatusCode) -> StatusCode {
    match native.as_u16() {
        401 if route.starts_with("/v1/") => StatusCode::FORBIDDEN,
        421 | 503 | 504 if route.starts_with("/v1/") => StatusCode::INTERNAL_SERVER_ERROR,
        _ => native,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Epoch, Incarnation};

    async fn answer(failure: ApiError) -> (u16, Value) {
        let response = failure.render("n\"1");
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// Shows Q7.
    #[tokio::test]
    async fn what_may_be_stored_is_never_said_to_be_refused() {
        let (status, body) = answer(WriteFailure::Unknown { version: 9, acks: 1, quorum: 3 }.into()).await;
        assert_eq!((status, &body["error"]), (504, &"quorum_timeout".into()));
        assert_eq!((&body["version"], &body["acks"], &body["quorum"]), (&9.into(), &1.into(), &3.into()));
        assert_eq!((&body["status"], &body["node_id"]), (&"error".into(), &"n\"1".into()));
        for (error, status) in [
            (WriteFailure::Invalid("x".into()), 400),
            (WriteFailure::NotLeader { leader: Some("http://a:1".into()) }, 421),
            (WriteFailure::VersionMismatch { version: 3 }, 412),
            (WriteFailure::KeyNotFound, 404),
            (WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, "…")), 503),
        ] {
            let (got, body) = answer(error.clone().into()).await;
            assert_eq!(got, status, "{error:?}");
            assert_ne!(body["error"], "quorum_timeout");
        }
    }

    #[tokio::test]
    async fn a_read_says_what_too_few_followers_held() {
        for (version, expected) in [(7, "held version 7 of the key"), (0, "lack the key")] {
            let (status, body) =
                answer(ReadError::NotEnoughAcks { version, acks: 2, min_acks: 3 }.into()).await;
            assert_eq!((status, &body["error"]), (504, &"not_enough_acks".into()));
            let message = body["message"].as_str().unwrap();
            assert!(message.starts_with("2 followers, not 3, ") && message.contains(expected), "{message}");
        }
    }

    #[tokio::test]
    async fn a_refusal_reads_back_as_one_on_the_other_side() {
        for (reason, expected) in [
            (RefusalReason::StaleEpoch, 409),
            (RefusalReason::Restarted, 409),
            (RefusalReason::SnapshotDiscarded, 409),
            (RefusalReason::Incomplete, 409),
            (RefusalReason::NotFollower, 421),
            (RefusalReason::WrongCluster, 409),
            (RefusalReason::Removed, 409),
            (RefusalReason::Superseded, 409),
            (RefusalReason::OlderCopy, 409),
            (RefusalReason::Reverted, 409),
            (RefusalReason::Unavailable, 503),
            (RefusalReason::InvalidRequest, 400),
            (RefusalReason::Unauthorized, 401),
            (RefusalReason::Other, 500),
        ] {
            let refusal = Refusal {
                reason,
                kind: Some(crate::wire::RefusalKind::NoCluster),
                message: "m".into(),
                promised: Some(Epoch { number: 5, leader: Incarnation(6) }),
                incarnation: Some(Incarnation(7)),
            };
            let (status, body) = answer(refusal.clone().into()).await;
            assert_eq!(status, expected, "{reason:?}");
            assert_eq!(serde_json::from_value::<Refusal>(body).unwrap(), refusal);
        }
    }

    #[tokio::test]
    async fn unavailable_says_why_and_when_to_come_back() {
        let failure = ApiError::from(Unavailable::new(Reason::Recovering, "waits for http://a:1"));
        let response = failure.render("n");
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        let (_, body) = answer(Unavailable::new(Reason::Recovering, "waits").into()).await;
        assert_eq!((&body["reason"], &body["message"]), (&"recovering".into(), &"waits".into()));
    }
}
