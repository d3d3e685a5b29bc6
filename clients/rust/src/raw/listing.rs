//! The existing keys of a watch, from a stream with `initial=true`. Unlike pages of `/data`, they show one version, and that version is
//! final.

use serde::Deserialize;

use super::changes::Page;
use super::{BaseUrl, Change, Effect, Failure, QueryParams, Response, Transport};
use crate::error::{Cause, Error, Result};

/// Returns a response whose `listing` has the keys and `synced`, or the node's error. It is all or nothing, so
/// that the next node can be asked without a key being delivered twice.
pub(super) async fn list(transport: &Transport, url: &BaseUrl, filter: QueryParams) -> Result<Response> {
    let (query, failed) =
        (filter.with("initial", Some(true)), |failure: Failure| failure.error(url, Effect::Read));
    let mut stream = transport.open(&format!("{url}/watch"), &query.pairs()).await.map_err(failed)?;
    if stream.status() != 200 {
        return transport.step(transport.read(stream)).await.map_err(failed)?.check_origin(url, Effect::Read);
    }

    let mut listing = InitialListing::default();
    while let Ok(Some(chunk)) = transport.step(transport.chunk(&mut stream)).await {
        if let Some(Synced { version, history_id }) = listing.take(&chunk)? {
            let mut changes = listing.puts;
            changes.push(Change::parse(format!(r#"{{"event":"synced","version":{version}}}"#))?);
            let page = Page { changes, version, history_id, is_listing: true };
            return Ok(Response { listing: Some(Box::new(page)), ..Response::begun(&stream) });
        }
    }
    Err(Error::new(Cause::Unavailable, format!("{url}: the listing ended before it was complete")))
}

/// The data of the event that ends a listing.
#[derive(Deserialize)]
struct Synced {
    version: u64,
    history_id: Option<String>,
}

/// Collects server-sent events until `synced`.
#[derive(Default)]
struct InitialListing {
    /// The line that has not ended yet.
    line: Vec<u8>,
    /// The name and the data of the event that has not ended yet.
    name: Vec<u8>,
    data: Vec<u8>,
    puts: Vec<Change>,
}

impl InitialListing {
    /// Returns `None` while the listing is incomplete.
    fn take(&mut self, chunk: &[u8]) -> Result<Option<Synced>> {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', chunk) {
            let part = &chunk[start..=end];
            start = end + 1;

            let begun = std::mem::take(&mut self.line);
            let line = if begun.is_empty() { part } else { &[&begun, part].concat() };
            if let Some(name) = line.strip_prefix(b"event: ") {
                name.trim_ascii_end().clone_into(&mut self.name);
            } else if let Some(data) = line.strip_prefix(b"data: ") {
                self.data.extend_from_slice(data);
            } else if line == b"\n"
                && let Some(synced) = self.end_event()?
            {
                return Ok(Some(synced));
            }
        }
        self.line.extend_from_slice(&chunk[start..]);
        Ok(None)
    }

    fn end_event(&mut self) -> Result<Option<Synced>> {
        if self.name == b"synced" {
            return serde_json::from_slice(&self.data).map(Some).map_err(Change::unreadable);
        }

        // Spliced as text, so that the value stays as it was written.
        if self.name == b"put"
            && let Some(fields) = self.data.trim_ascii_end().strip_prefix(b"{")
        {
            let json = String::from_utf8([br#"{"event":"put","#, fields].concat());
            self.puts.push(Change::parse(json.map_err(Change::unreadable)?)?);
        }
        self.name.clear();
        self.data.clear();
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_ends_at_synced_wherever_the_chunks_end() {
        let stream = "retry: 1000\n\nevent: put\ndata: {\"key\":\"ü\",\"value\":[1.0,\ndata: 2],\"version\":3}\n\n\
                      id: 7\nevent: synced\ndata: {\"version\":7}\n\nid: 8\nevent: put\ndata: {\"key\":\"later\"}\n\n";
        let expected = "{\"event\":\"put\",\"key\":\"ü\",\"value\":[1.0,\n2],\"version\":3}";
        for size in 1..=stream.len() {
            let mut listing = InitialListing::default();
            let synced = stream.as_bytes().chunks(size).find_map(|chunk| listing.take(chunk).unwrap());
            let puts = Vec::from_iter(listing.puts.iter().map(|put| put.json.as_str()));
            assert_eq!((synced.unwrap().version, puts), (7, vec![expected]), "chunks of {size}");
        }
    }
}
