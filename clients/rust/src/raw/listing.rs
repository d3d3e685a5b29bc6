//! The existing keys of a watch, from a stream with `initial=true`. Unlike pages of `/data`, they show one version, and that version is
//! final.

use serde::Deserialize;

use super::{BaseUrl, Effect, Failure, QueryParams, Response, Transport};
use crate::error::{Cause, Error, Result};

/// Returns the listing and its `synced` as the response of a long poll, or the node's error. It is all or nothing, so that the next node
/// can be asked without a key being delivered twice.
pub(super) async fn list(transport: &Transport, url: &BaseUrl, filter: QueryParams) -> Result<Response> {
    let (query, failed) =
        (filter.with("initial", Some(true)), |failure: Failure| failure.error(url, Effect::Read));
    let mut stream = transport.open(&format!("{url}/watch"), &query.pairs()).await.map_err(failed)?;
    if stream.status() != 200 {
        return transport.step(transport.read(stream)).await.map_err(failed)?.check_origin(url, Effect::Read);
    }
    let mut listing = InitialListing::default();
    while let Ok(Some(chunk)) = transport.step(transport.chunk(&mut stream)).await {
        if let Some(body) = listing.take(&chunk) {
            return Ok(Response { body: body.into(), ..Response::begun(&stream) });
        }
    }
    Err(Error::new(Cause::Unavailable, format!("{url}: the listing ended before it was complete")))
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
            if !part.ends_with(b"\n") {
                self.line.extend_from_slice(part);
                return None;
            }

            let begun = std::mem::take(&mut self.line);
            let line = if begun.is_empty() { part } else { &[&begun, part].concat() };
            self.take_line(&String::from_utf8_lossy(line))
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
