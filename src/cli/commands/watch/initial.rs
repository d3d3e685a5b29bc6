//! The existing keys for `quorate watch --initial`, from a stream with `initial=true`. Unlike pages of `/data`, they show one version, and
//! that version is final.

use std::time::Duration;

use serde::Deserialize;

use crate::cli::CliError;
use crate::cli::target::{BaseUrl, Effect, check_origin, not_answered};
use crate::wire::{Credentials, Download, Downloaded, HttpResponse};

/// Returns the listing and its `synced` as the response of a long poll, or the node's error. It is all or nothing, so that the next node
/// can be asked without a key being printed twice.
pub(super) async fn list(
    url: &BaseUrl,
    credentials: &Credentials,
    key: Option<&str>,
    prefix: Option<&str>,
    idle_timeout: Duration,
) -> Result<HttpResponse, CliError> {
    let filters = [("key", key), ("prefix", prefix), ("initial", Some("true"))];
    let query: Vec<_> = filters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let begun = Download::start(&format!("{url}/watch"), &query, credentials, idle_timeout).await;
    let mut stream = match begun.map_err(|error| not_answered(url, &error, Effect::Read))? {
        Downloaded::Begun(stream) => stream,
        Downloaded::Refused(response) => return check_origin(url, response, Effect::Read),
    };
    let mut listing = InitialListing::default();
    while let Ok(Some(chunk)) = stream.chunk().await {
        if let Some(body) = listing.take(&chunk) {
            return Ok(HttpResponse { status: 200, body: body.into() });
        }
    }
    Err(CliError::Unavailable(format!("{url}: the listing ended before it was complete")))
}

/// Collects server-sent events until `synced`.
#[derive(Default)]
struct InitialListing {
    /// The line that has not ended yet.
    line: Vec<u8>,
    /// The name and the data of the event that has not ended yet.
    name: String,
    data: String,
    /// The JSON of the events so far, each with a comma after it.
    events: String,
}

impl InitialListing {
    /// Returns the body of the response once the listing is complete.
    fn take(&mut self, chunk: &[u8]) -> Option<String> {
        chunk.split_inclusive(|byte| *byte == b'\n').find_map(|part| {
            self.line.extend_from_slice(part);
            let line = self.line.ends_with(b"\n").then(|| std::mem::take(&mut self.line))?;
            self.take_line(&String::from_utf8_lossy(&line))
        })
    }

    fn take_line(&mut self, line: &str) -> Option<String> {
        #[derive(Deserialize)]
        struct SyncedFields {
            version: u64,
        }
        if let Some(name) = line.strip_prefix("event: ") {
            name.trim_end().clone_into(&mut self.name);
        } else if let Some(data) = line.strip_prefix("data: ") {
            self.data.push_str(data);
        } else if line == "\n" {
            let (name, data) = (std::mem::take(&mut self.name), std::mem::take(&mut self.data));
            if name == "synced" {
                let (events, SyncedFields { version }) = (&self.events, serde_json::from_str(&data).ok()?);
                return Some(format!(
                    r#"{{"events":[{events}{{"event":"synced","version":{version}}}],"version":{version}}}"#
                ));
            }
            // Spliced as text, so that the value stays as it was written.
            let fields = data.trim_end().strip_prefix('{').filter(|_| name == "put")?;
            self.events.extend([r#"{"event":"put","#, fields, ","]);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_ends_at_synced_wherever_the_chunks_end() {
        let stream = "retry: 1000\n\nevent: put\ndata: {\"key\":\"ü\",\"value\":[1.0,\ndata: 2],\"version\":3}\n\n\
                      id: 7\nevent: synced\ndata: {\"version\":7}\n\nid: 8\nevent: put\ndata: {\"key\":\"later\"}\n\n";
        let expected = "{\"events\":[{\"event\":\"put\",\"key\":\"ü\",\"value\":[1.0,\n2],\"version\":3},\
                        {\"event\":\"synced\",\"version\":7}],\"version\":7}";
        for size in 1..=stream.len() {
            let mut listing = InitialListing::default();
            let body = stream.as_bytes().chunks(size).find_map(|chunk| listing.take(chunk));
            assert_eq!(body.as_deref(), Some(expected), "chunks of {size}");
        }
    }
}
