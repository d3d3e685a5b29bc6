//! `quorate delete --dry-run`: the keys that a prefix has, and what holds them.

use serde_json::json;

use crate::cli::CliError;
use crate::cli::bulk::{Session, keys};
use crate::cli::output::{self, print, shown_key};
use crate::cli::reconcile::{Row, listing};
use crate::cli::remote::{NodeRequest, Target};
use crate::store::{PROBE_PREFIX, Value, shows_records};
use crate::wire::DataPage;

/// Keys that are listed at a time, with their values: only those tell a lock or a session.
const PAGE_KEYS: u64 = 1_000;

pub(super) async fn preview(prefix: &str, target: &Target) -> Result<(), CliError> {
    let session = Session::open(target).await?;
    let token = session.token().await?;
    if !token.covers(prefix) {
        let problem = format!("the token may use only keys that begin with one of {:?}", token.prefixes);
        return Err(CliError::Failed(problem));
    }

    let listed = list(&session, prefix).await?;
    let held = Vec::from_iter(listed.iter().filter_map(|(key, holder)| holder.and(Some(key))));
    if target.json {
        let all = Vec::from_iter(listed.iter().map(|(key, _)| key));
        let summary = json!({"dry_run": true, "deleted": all.len(), "deleted_keys": all, "held_keys": held});
        return print(&format!("{summary}\n"));
    }

    output::list(listed.iter().map(|(key, holder)| {
        let mark = holder.map(|holder| format!("  (held by {holder})")).unwrap_or_default();
        format!("- {}{mark}", shown_key(key))
    }));

    let mut line = format!("would delete {}", keys(listed.len() as u64));
    line.extend((!held.is_empty()).then(|| format!(", {} of them held", held.len())));
    print(&(line + "\n"))
}

/// The keys that a delete of `prefix` takes, each with its holder.
async fn list(session: &Session, prefix: &str) -> Result<Vec<(String, Option<&'static str>)>, CliError> {
    // A listing of `_quorate…` would add the node's own records, which stay.
    let asked = if shows_records(prefix) && !prefix.starts_with(PROBE_PREFIX) { "_" } else { prefix };
    let mut listed = Vec::new();
    let mut after = None;
    loop {
        let query = listing(asked, after, PAGE_KEYS, session.version);
        let page: DataPage<Row> = session.call(&NodeRequest::Get { path: "/data", query }).await?;
        for (key, row) in page.data.into_iter().filter(|(key, _)| key.starts_with(prefix)) {
            let json = row.value.as_ref().map_or("null", Value::as_str);
            listed.push((key, row.lifetime().holder(json)));
        }

        after = page.next;
        if after.is_none() {
            return Ok(listed);
        }
    }
}
