//! `quorate ls`: keys as they are, for scripts.

use std::io::{self, IsTerminal};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::de::IgnoredAny;

use super::ConsistencyOptions;
use crate::cli::CliError;
use crate::cli::output::{emit, shown_key};
use crate::cli::remote::{Effect, QueryParams, Target, parse};
use crate::wire::DataPage;

/// Keys of the first page, and of one after a skipped directory. Others double, up to the second number.
const PAGE_KEYS_MIN: u64 = 1_000;
const PAGE_KEYS_MAX: u64 = 16_000;

#[derive(Args)]
pub(crate) struct LsArgs {
    /// Only keys with this prefix
    prefix: Option<String>,
    /// List one level: print each key only up to the first TEXT after the prefix, such as /, and each result once
    #[arg(short, long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    delimiter: Option<String>,
    /// End each key with a NUL instead of a line break, for `xargs -0`
    #[arg(short = '0', long, conflicts_with = "json")]
    null: bool,
    #[command(flatten)]
    consistency: ConsistencyOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn ls(args: LsArgs) -> Result<(), CliError> {
    let LsArgs { prefix, delimiter, null, consistency, mut target } = args;
    let (prefix, is_terminal) = (prefix.unwrap_or_default(), io::stdout().is_terminal());
    let consistency = consistency.at(&target);
    let (mut after, mut last, mut limit) = (None::<String>, String::new(), PAGE_KEYS_MIN);
    loop {
        let query = QueryParams::default().with("prefix", Some(&prefix)).with("keys_only", Some(true));
        let query = query.with("limit", Some(limit)).with("after", after.as_ref());
        let (url, response) = consistency.read(&target, "/data", query).await?;
        let page: DataPage<IgnoredAny> =
            parse(&response, Effect::Read).map_err(|error| consistency.advise(error))?;
        // All pages come from one node: another one may be behind it.
        target.urls = vec![url];
        let (mut lines, mut is_directory) = (String::new(), false);
        for key in page.data.keys() {
            let directory = delimiter.as_deref().and_then(|delimiter| directory_of(key, &prefix, delimiter));
            is_directory = directory.is_some();
            let name = directory.unwrap_or(key);
            if name != last {
                lines += &match () {
                    () if target.json => format!("{}\n", serde_json::Value::from(name)),
                    () if is_terminal && !null => format!("{}\n", shown_key(name)),
                    () => raw_key(name, null)?,
                };
                name.clone_into(&mut last);
            }
        }
        limit = if is_directory { PAGE_KEYS_MIN } else { PAGE_KEYS_MAX.min(limit * 2) };
        // The rest of a directory would add no line.
        let skipped = is_directory.then(|| format!("{last}{}", char::MAX));
        match page.next.map(|next| next.max(skipped.unwrap_or_default())) {
            _ if emit(&lines)?.is_break() => return Ok(()),
            Some(next) if after.as_ref().is_none_or(|after| next > *after) => after = Some(next),
            _ => return Ok(()),
        }
    }
}

fn directory_of<'a>(key: &'a str, prefix: &str, delimiter: &str) -> Option<&'a str> {
    Some(&key[..prefix.len() + key.strip_prefix(prefix)?.find(delimiter)? + delimiter.len()])
}

/// A key and its terminator. One that holds the terminator would read as two keys, of which a script might delete the wrong one.
pub(super) fn raw_key(key: &str, is_null: bool) -> Result<String, CliError> {
    let (end, name, option) = if is_null { ("\0", "NUL", "--json") } else { ("\n", "line break", "--null") };
    match key.contains(end) {
        true => Err(CliError::Failed(format!(
            "the key {} has a {name}: use `quorate ls {option}`",
            shown_key(key)
        ))),
        false => Ok([key, end].concat()),
    }
}
