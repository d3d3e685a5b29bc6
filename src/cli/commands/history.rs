//! `quorate history`: the newest changes of some keys, with the values that they replaced.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_client::{KeyChange, KeyState};

use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::difference::{excerpt, excerpts, unified};
use crate::cli::key_history::{PAGE_CHANGES, Page, Selection, may_be_cut};
use crate::cli::output::{print, remark, shown_json, shown_key, table};
use crate::cli::remote::Target;
use crate::cli::versions::shown_range;
use crate::units::format_duration;

#[derive(Args)]
pub(crate) struct HistoryArgs {
    /// Only changes of this key
    key: Option<String>,
    /// Only changes of keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, conflicts_with = "key")]
    prefix: Option<String>,
    /// At most N changes
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Print each change of a long value as a unified diff: text by its lines, and JSON with a line for each field
    #[arg(long, conflicts_with = "json")]
    diff: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn history(args: HistoryArgs) -> Result<(), CliError> {
    let selection = Selection::new(args.key.as_ref(), args.prefix.as_ref());
    let session = Session::open(&args.target).await?;

    let mut changes = Vec::new();
    let mut commands = BTreeSet::new();
    let mut page = Page::read(&session, &selection, None, args.limit).await?;
    loop {
        if args.target.json {
            print(&(shown_json(&page.json) + "\n"))?;
        }
        changes.append(&mut page.history.changes);
        commands.extend(page.node.commands.drain(..));

        let left = args.limit.saturating_sub(changes.len() as u64);
        if left == 0 || page.history.next.is_none() {
            break;
        }
        page = Page::read(&session, &selection, Some(&page), left).await?;
    }
    if args.target.json {
        return Ok(());
    }

    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(page.node.now_unix_ms);
    print(&listing(&changes, now, args.diff))?;
    for command in commands.iter().rev() {
        let (count, versions) = (command.each().len(), command.versions());
        if may_be_cut(command.start, page.history.first) {
            remark(&format!(
                "the versions {versions} are of a command that began before the key history does"
            ));
        } else if count > 1 {
            remark(&format!("the versions {versions} are one command, in {count} steps"));
        }
    }
    if page.history.next.is_some() {
        if let Some(versions) = changes.last().and_then(|change| change.transaction.as_ref()) {
            // Only a remark depends on it.
            let hidden = count_older(&session, &selection, page, versions).await.unwrap_or(0);
            let shown = changes.iter().filter(|change| versions.contains(&change.version)).count();
            if hidden > 0 {
                let name = shown_range(versions);
                remark(&format!(
                    "transaction {name} has {} changes here, of which the list shows {shown}",
                    shown + hidden
                ));
            }
        }
        remark("there are older changes: raise --limit");
    } else if changes.is_empty() {
        remark(&format!("no changes: {}", page.beginning()));
    } else if page.history.first > 1 {
        remark(&page.beginning());
    }
    Ok(())
}

/// Counts the changes of a transaction that follow `page`.
async fn count_older(
    session: &Session,
    selection: &Selection,
    mut page: Page,
    versions: &RangeInclusive<u64>,
) -> Result<usize, CliError> {
    let mut count = 0;
    while let Some(next) = page.history.next.filter(|next| next > versions.start()) {
        let limit = PAGE_CHANGES.min(next - versions.start());
        page = Page::read(session, selection, Some(&page), limit).await?;
        count += page.history.changes.iter().filter(|change| versions.contains(&change.version)).count();
    }
    Ok(count)
}

/// The table, and with `has_diffs` the diff of each long value below its row.
fn listing(changes: &[KeyChange], now: SystemTime, has_diffs: bool) -> String {
    if changes.is_empty() {
        return String::new();
    }

    let table = table_of(changes, now);
    if !has_diffs {
        return table;
    }
    let diffs = std::iter::once(String::new()).chain(changes.iter().map(diff));
    table.split_inclusive('\n').zip(diffs).map(|(row, diff)| row.to_owned() + &diff).collect()
}

/// It has a column for transactions only if there is one.
fn table_of(changes: &[KeyChange], now: SystemTime) -> String {
    let mut rows = vec![["version", "transaction", "when", "change", ""].map(String::from)];
    rows.extend(changes.iter().map(|change| row(change, now)));
    let width = rows.iter().map(|[version, ..]| version.len()).max().unwrap_or(0);
    rows.iter_mut().for_each(|[version, ..]| *version = format!("{version:>width$}"));

    if changes.iter().any(|change| change.transaction.is_some()) {
        return table(&rows);
    }
    table(&Vec::from_iter(
        rows.into_iter().map(|[version, _, when, key, values]| [version, when, key, values]),
    ))
}

fn row(change: &KeyChange, now: SystemTime) -> [String; 5] {
    let texts = match values_of(change) {
        [Some(before), Some(after)] => excerpts(before, after),
        values => values.map(|json| json.map_or_else(|| "(held)".into(), excerpt)),
    };
    let states = [&change.before, &change.after].into_iter().zip(texts);
    let states = states.filter_map(|(state, text)| Some(with_ttl(text, state.as_ref()?)));
    let mut values = Vec::from_iter(states).join(" -> ");
    if change.reason.as_deref() == Some("expired") {
        values += ", expired";
    }

    let sign = match (&change.before, &change.after) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    [
        change.version.to_string(),
        change.transaction.as_ref().map(shown_range).unwrap_or_default(),
        change.applied.and_then(|applied| when(applied, now, TimeZone::system)).unwrap_or("unknown".into()),
        format!("{sign} {}", shown_key(&change.key)),
        values,
    ]
}

fn diff(change: &KeyChange) -> String {
    let name = |side| format!("{} ({side} version {})", shown_key(&change.key), change.version);
    unified(values_of(change), [&name("before"), &name("after")])
}

/// The JSON before and after.
fn values_of(change: &KeyChange) -> [Option<&str>; 2] {
    [&change.before, &change.after].map(|state| Some(state.as_ref()?.value.as_ref()?.as_json()))
}

fn with_ttl(value: String, state: &KeyState) -> String {
    value + &state.ttl.map(|ttl| format!(" (TTL {})", format_duration(ttl))).unwrap_or_default()
}

fn when(applied: SystemTime, now: SystemTime, zone: impl FnOnce() -> TimeZone) -> Option<String> {
    Some(match now.duration_since(applied).unwrap_or_default().as_secs() {
        seconds @ ..60 => format!("{seconds} s ago"),
        seconds @ ..3_600 => format!("{} min ago", seconds / 60),
        _ => Timestamp::try_from(applied).ok()?.to_zoned_datetime(zone()).strftime("%F %T %Z").to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out changes of 65 and 110 minutes ago that read alike.
    #[test]
    fn beyond_an_hour_a_change_has_its_date_time_and_zone() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
        let zone = || TimeZone::posix("CET-1").unwrap();
        let shown =
            [59, 3_599, 3_900, 6_600].map(|age| when(now - Duration::from_secs(age), now, zone).unwrap());
        assert_eq!(shown, ["59 s ago", "59 min ago", "1970-01-01 23:55:00 CET", "1970-01-01 23:10:00 CET"]);
    }
}
