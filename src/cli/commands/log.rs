//! `quorate log`: the cluster's log, a line an operation, in pages of `/api/logs`; with `--follow` what is added to it.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::CliError;
use crate::cli::output::{emit, remark, shown_json, shown_key};
use crate::cli::remote::{Effect, NodeRequest, QueryParams, Target, as_line, not_understood, refused};
use crate::wire::Response;

/// Lines that are printed if neither `--from` nor `--limit` is given.
const LINES_DEFAULT: u64 = 1_000;
/// Lines asked for at a time.
const PAGE_LINES: u64 = 1_000;
/// The time between two questions for what was added.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
pub(crate) struct LogArgs {
    /// Start at this index; in quorum mode, the index is the version
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// At most N lines: the newest, or with --from the first from there [default: 1000; with --from or --follow all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Keep printing new committed entries until interrupted
    #[arg(long, conflicts_with = "limit")]
    follow: bool,
    #[command(flatten)]
    target: Target,
}

/// An answer of `/api/logs`.
#[derive(Deserialize)]
struct LogsPage {
    first: u64,
    last: Option<u64>,
    next: u64,
    entries: Vec<Line>,
}

#[derive(Deserialize)]
struct Line {
    index: u64,
    /// A number in raft mode, an epoch in quorum mode.
    term: serde_json::Value,
    op: String,
    key: Option<String>,
    value: Box<RawValue>,
    version: Option<u64>,
    committed: bool,
    #[serde(default)]
    refused: bool,
}

impl Line {
    fn state(&self) -> &'static str {
        match (self.committed, self.refused) {
            (_, true) => "refused",
            (true, false) => "committed",
            (false, false) => "uncommitted",
        }
    }

    fn show(&self) -> String {
        let term = self.term.as_str().map_or_else(|| self.term.to_string(), shown_key);
        let version = self.version.map_or_else(|| "-".into(), |version| version.to_string());
        let key = self.key.as_deref().map_or_else(|| "-".into(), shown_key);
        // A value of null is a value, too: only the operation says whether there is one.
        let has_value = matches!(self.op.as_str(), "write" | "txn" | "membership");
        let value = if has_value { shown_json(self.value.get()) } else { "-".into() };
        format!(
            "{}\t{term}\t{version}\t{}\t{}\t{key}\t{value}\n",
            self.index,
            self.state(),
            shown_key(&self.op)
        )
    }
}

pub(crate) async fn log(args: LogArgs) -> Result<(), CliError> {
    let LogArgs { from, limit, follow, mut target } = args;
    let mut left = match (limit, from) {
        (Some(limit), _) => limit,
        (None, None) if !follow => LINES_DEFAULT,
        (None, _) => u64::MAX,
    };
    let mut from = match from {
        Some(from) => from,
        None => {
            // The newest lines: the log's end says where they begin.
            let (_, page) = fetch(&mut target, None, 1).await?;
            let lines = if follow { PAGE_LINES.min(left) } else { left };
            let end = page.last.map_or(page.first, |last| last.saturating_add(1));
            end.saturating_sub(lines).max(page.first)
        }
    };
    loop {
        let (answer, mut page) = fetch(&mut target, Some(from), left.min(PAGE_LINES)).await?;
        let is_end = page.last.is_none_or(|last| page.next > last);
        let mut next = page.next.max(from);
        if follow && let Some(open) = page.entries.iter().position(|line| !line.committed) {
            // It may still be replaced by another entry: it is asked for again.
            next = page.entries[open].index;
            page.entries.retain(|line| line.index < next);
        }
        let text = match target.json {
            true if follow && page.entries.is_empty() => String::new(),
            true => as_line(&answer),
            false => page.entries.iter().map(Line::show).collect(),
        };
        if emit(&text)?.is_break() {
            return Ok(());
        }
        left = left.saturating_sub(page.entries.len() as u64);
        let is_stuck = next == from;
        from = next;
        match (follow, is_end) {
            (true, _) if is_end || is_stuck => tokio::time::sleep(FOLLOW_INTERVAL).await,
            (false, true) => return Ok(()),
            (false, false) if left == 0 => {
                remark(&format!("there are more lines: continue with --from {next}"));
                return Ok(());
            }
            // Only ever forward: a node that answers nonsense must not keep this command running for ever.
            (false, false) if is_stuck => return Ok(()),
            _ => {}
        }
    }
}

/// Asks for a page, at the leader if the node says that only the leader has a log.
async fn fetch(target: &mut Target, from: Option<u64>, limit: u64) -> Result<(Response, LogsPage), CliError> {
    let query = QueryParams::default().with("from", from).with("limit", Some(limit));
    let (url, answer) = target.send_to_leader(&NodeRequest::Get { path: "/api/logs", query }).await?;
    if !answer.is_success() {
        return Err(refused(&answer, Effect::Read));
    }
    let page = serde_json::from_slice(&answer.body)
        .map_err(|error| not_understood(&answer, &error, Effect::Read))?;
    // The pages that follow are asked of the node that answered first, as long as it is there.
    target.prefer(&url);
    Ok((answer, page))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_what_is_missing_as_a_dash() {
        let show = |json: &str| serde_json::from_str::<Line>(json).unwrap().show();
        let write = r#"{"index":3,"term":2,"op":"write","key":"a b","value":{
            "x":null},"version":7,"committed":true}"#;
        assert!(show(write).starts_with("3\t2\t7\tcommitted\twrite\t\"a b\"\t{"), "{}", show(write));
        assert_eq!(show(write).lines().count(), 1);
        let null =
            r#"{"index":4,"term":"9-0a","op":"write","key":"k","value":null,"version":8,"committed":false}"#;
        assert_eq!(show(null), "4\t9-0a\t8\tuncommitted\twrite\tk\tnull\n");
        let refused = r#"{"index":5,"term":2,"op":"delete","key":"k","value":null,"version":null,"committed":true,"refused":true}"#;
        assert_eq!(show(refused), "5\t2\t-\trefused\tdelete\tk\t-\n");
    }
}
