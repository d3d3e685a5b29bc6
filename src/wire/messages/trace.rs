//! The trace that a request belongs to (W3C Trace Context): its id connects the log lines that several programs write about it.
//!
//! A client names it in the header `traceparent`. It stays with the task that handles the request: only the log and what is
//! forwarded to other nodes need it, and everything between them would have to pass it on. No node is a part of the trace
//! itself, so it is passed on as it came.
//! Spans would need a collector, with its protocol, crates and settings; the id suffices to find the log lines.

use std::str::from_utf8;

use serde::{Deserialize, Serialize};

tokio::task_local! {
    /// The trace of the request that this task handles.
    static CURRENT: TraceContext;
}

/// The header with a trace.
pub(crate) const TRACEPARENT: &str = "traceparent";
/// Characters of a header in version 00.
const CHARS: usize = 55;

/// A trace, as `00-<trace id>-<parent id>-<flags>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TraceContext(Box<str>);

impl TraceContext {
    /// Reads the value of the header. `None` if it is malformed: the standard says to ignore it then.
    pub(crate) fn parse(value: &[u8]) -> Option<TraceContext> {
        // A later version may append to this, after another hyphen. What is passed on is version 00.
        let (known, rest) = value.split_at_checked(CHARS)?;
        let is_version_00 = known.starts_with(b"00");
        let has_known_end = rest.is_empty() || (!is_version_00 && rest[0] == b'-');
        let [version, id, parent, flags] = [&known[..2], &known[3..35], &known[36..52], &known[53..]];
        let is_hex = |part: &[u8]| part.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        let is_named = |part: &[u8]| part.iter().any(|digit| *digit != b'0');
        let is_valid = has_known_end
            && [2, 35, 52].iter().all(|at| known[*at] == b'-')
            && [version, id, parent, flags].into_iter().all(is_hex)
            && is_named(id)
            && is_named(parent)
            && version != b"ff";
        let known = from_utf8(known).ok().filter(|_| is_valid)?;
        Some(TraceContext(format!("00{}", &known[2..]).into()))
    }

    /// The trace of the request that the calling task handles, if its client has named one.
    pub(crate) fn current() -> Option<TraceContext> {
        CURRENT.try_with(TraceContext::clone).ok()
    }

    /// Runs `future` as a part of this trace.
    pub(crate) fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// The id: 32 hexadecimal digits.
    pub(crate) fn id(&self) -> &str {
        &self.0[3..35]
    }

    /// The value for the header of a forwarded request.
    pub(in crate::wire) fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for TraceContext {
    type Error = String;

    fn try_from(text: String) -> Result<TraceContext, String> {
        TraceContext::parse(text.as_bytes()).ok_or_else(|| format!("{text:?} is no {TRACEPARENT}"))
    }
}

impl From<TraceContext> for String {
    fn from(trace: TraceContext) -> String {
        trace.0.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0af7651916cd43dd8448eb211c80319c";

    #[test]
    fn a_traceparent_is_read_as_the_standard_says() {
        let read = |value: &str| TraceContext::parse(value.as_bytes()).map(|trace| trace.as_str().to_owned());
        let valid = format!("00-{ID}-b7ad6b7169203331-01");
        assert_eq!(read(&valid), Some(valid.clone()));
        assert_eq!(read(&format!("cc-{ID}-b7ad6b7169203331-01-of-a-later-version")), Some(valid));
        let zeros = "0".repeat(32);
        for wrong in [
            String::new(),
            format!("00-{ID}-b7ad6b7169203331"),
            format!("00-{ID}-b7ad6b7169203331-0"),
            format!("00-{ID}-b7ad6b7169203331-01-more"),
            format!("cc-{ID}-b7ad6b7169203331-01.more"),
            format!("ff-{ID}-b7ad6b7169203331-01"),
            format!("00-{}-b7ad6b7169203331-01", ID.to_uppercase()),
            format!("00-{zeros}-b7ad6b7169203331-01"),
            format!("00-{ID}-0000000000000000-01"),
            format!("00_{ID}-b7ad6b7169203331-01"),
            format!("00-{ID}-b7ad6b716920333x-01"),
            "é".repeat(28),
        ] {
            assert_eq!(read(&wrong), None, "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn a_trace_is_known_within_its_request_alone() {
        let trace = TraceContext::parse(format!("00-{ID}-b7ad6b7169203331-01").as_bytes()).unwrap();
        let seen = trace.clone().scope(async { TraceContext::current() }).await;
        assert_eq!(seen.as_ref().map(TraceContext::id), Some(ID));
        assert_eq!(TraceContext::current(), None);
        let json = serde_json::to_string(&trace).unwrap();
        assert_eq!(serde_json::from_str::<TraceContext>(&json).unwrap(), trace);
        assert!(serde_json::from_str::<TraceContext>("\"00-0af\"").is_err());
    }
}
