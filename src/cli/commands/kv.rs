//! `quorate put | get | delete | data | recover`: requests as any client would send them.
//!
//! Results go to stdout, everything else to stderr. A node's refusal is shown in its own words.

mod delete_parts;
mod delete_prefix;
mod delete_preview;
mod deleted;
pub(crate) mod increment;
pub(crate) mod ls;

use std::collections::BTreeMap;

use clap::Args;
use quorate_client::envelope;
use quorate_client::raw::BaseUrl;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::ls::raw_key;
use crate::cli::output::{emit, emit_bytes, remark, shell_word, shown_json, shown_key};
use crate::cli::remote::{
    Effect, NodeRequest, QueryParams, Target, is_under_lock, not_understood, parse, refused,
};
use crate::cli::{CliError, value};
use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::store::consul::bytes_of;
use crate::wire::{DataItem, DataPage, Epoch, Response};

/// Entries that `data` asks for at a time.
const PAGE_ENTRIES: u64 = 1_000;

// What a write waits for.
#[derive(Args)]
pub(super) struct AckOptions {
    /// Wait for N followers, or all, to hold this write, instead of WRITE_QUORUM
    #[arg(long, value_name = "N")]
    quorum: Option<QuorumSize>,
    /// Wait until the quorum holds it in memory, or has synced it to disk, instead of the leader's DURABILITY
    #[arg(long, value_enum, ignore_case = true)]
    durability: Option<Durability>,
}

impl AckOptions {
    pub(super) fn query(&self) -> QueryParams {
        QueryParams::default().with("quorum", self.quorum).with("durability", self.durability)
    }
}

// Options of a write.
#[derive(Args)]
struct WriteOptions {
    #[command(flatten)]
    acks: AckOptions,
    /// Compare-and-swap: only if the key is at version V (0: if it does not exist); otherwise the exit code is 4
    #[arg(long, value_name = "V")]
    if_version: Option<u64>,
    /// An idempotency key: a retry with the same one is applied only once
    #[arg(long, value_name = "NAME")]
    retry_key: Option<String>,
}

impl WriteOptions {
    fn query(&self) -> QueryParams {
        self.acks.query().with("if_version", self.if_version)
    }
}

#[derive(Args)]
pub(crate) struct PutArgs {
    /// The key
    key: String,
    /// The value as JSON, such as '{"a":1}'; with --text, any text. `-` reads it from standard input, `@FILE` from a file
    ///
    /// With --text, a value that begins with @ is written with a second one: @@home stores "@home". The text of a file or of
    /// standard input is stored as it is, a line break at its end included.
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Take the value as text, and store it as a JSON string
    #[arg(long)]
    text: bool,
    /// Take the value as bytes, such as those of @cert.der, and store exactly those
    #[arg(long, conflicts_with = "text")]
    binary: bool,
    /// The argument is the value, even if it is - or begins with @. For scripts: put --text --literal -- "$key" "$value"
    #[arg(long)]
    literal: bool,
    /// Delete the key after that time, such as 30s, unless it is written again
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Delete the key when this lease ends, unless it is written again without it. `quorate lease grant` creates one
    #[arg(long, value_name = "LEASE", conflicts_with = "ttl")]
    lease: Option<String>,
    /// Keep the key's expiry or lease. --ttl and --lease then apply only if it has neither
    #[arg(long)]
    keep_ttl: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn put(args: PutArgs) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct Body<'a> {
        key: &'a str,
        value: &'a RawValue,
    }
    let argument = value::Argument { text: &args.value, is_literal: args.literal };
    let value = if args.binary { argument.envelope()? } else { argument.json(args.text)? };
    let body = Body { key: &args.key, value: &value };
    let query = args.options.query().with("ttl", args.ttl.as_ref()).with("lease", args.lease.as_ref());
    let query = query.with("keep_ttl", args.keep_ttl.then_some(true));
    let request = NodeRequest::post("/write", query, &body)?.named(args.options.retry_key);
    let (_, answer) = args.target.send(&request).await?;
    let printed = args.target.finish(&answer, Effect::Change, |answer| written(answer, "stored"));
    printed.map_err(|error| match answer.status {
        413 if !args.target.json => {
            let (json, given) = (value.get(), bytes_of(value.get()).len());
            let growth = match () {
                () if args.binary => format!(", not {given}, because base64 or escapes add up to a third"),
                () if args.text => format!(", not {given}, because of quotes and escapes"),
                () => String::new(),
            };
            error.map(|message| {
                format!("{message}\nAs JSON the value has {} bytes{growth}. It must fit into MAX_BODY_BYTES with its key.", json.len())
            })
        }
        _ => error,
    })
}

#[derive(Args)]
pub(crate) struct DeleteArgs {
    /// The key
    #[arg(required_unless_present_any = ["prefix", "all"])]
    key: Option<String>,
    /// Delete all keys with this prefix, atomically; succeeds if there are none. A terminal gets the command that undoes it,
    /// and --json its `versions`
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["key", "if_version"])]
    prefix: Option<String>,
    /// Delete every key, atomically
    #[arg(long, conflicts_with_all = ["key", "prefix", "if_version"])]
    all: bool,
    /// Delete any number of keys, in several transactions if they are too many for one. That is not atomic
    #[arg(long, conflicts_with_all = ["key", "if_version", "retry_key"])]
    in_parts: bool,
    /// List the keys on standard error, or with --json as `deleted_keys` and `held_keys`, but delete nothing. A read token is enough
    #[arg(long, conflicts_with = "key")]
    dry_run: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn delete(args: DeleteArgs) -> Result<(), CliError> {
    let Some(key) = &args.key else { return delete_prefix::delete(args).await };
    let body = BTreeMap::from([("key", key)]);
    let request = NodeRequest::post("/delete", args.options.query(), &body)?.named(args.options.retry_key);
    let (_, answer) = args.target.send(&request).await?;
    args.target.finish(&answer, Effect::Change, |answer| written(answer, "deleted"))
}

fn written(answer: &Response, verb: &str) -> Result<String, serde_json::Error> {
    #[derive(Deserialize)]
    struct WrittenFields {
        version: u64,
        acks: u64,
        quorum: u64,
    }
    let WrittenFields { version, acks, quorum } = serde_json::from_slice(&answer.body)?;
    if quorum == 0 {
        return Ok(format!("{verb} as version {version}, committed by the only voter\n"));
    }

    let followers = if acks == 1 { "follower" } else { "followers" };
    Ok(format!("{verb} as version {version}, acknowledged by {acks} {followers} (quorum {quorum})\n"))
}

// The guarantees of a read or a listing.
#[derive(Args)]
struct ConsistencyOptions {
    /// The response reflects every write that was acknowledged before. The default in raft mode, with several URLs,
    /// and under `quorate lock`
    #[arg(long, conflicts_with = "min_acks")]
    linearizable: bool,
    /// As --linearizable, but in raft mode a round trip faster, by relying on the leader's lease and so on clocks
    #[arg(long, conflicts_with_all = ["linearizable", "min_acks"])]
    lease_read: bool,
    /// Read the node's own copy, which needs no leader and may be stale. The default in quorum mode with one URL,
    /// except under `quorate lock`
    #[arg(long, conflicts_with_all = ["linearizable", "lease_read", "min_acks"])]
    local: bool,
    /// Quorum mode, at the leader: wait until N followers, or all, hold the result. Linearizable if N is at least WRITE_QUORUM
    #[arg(long, value_name = "N")]
    min_acks: Option<QuorumSize>,
    /// Wait until the node holds every write up to version V
    #[arg(long, value_name = "V")]
    min_version: Option<u64>,
}

impl ConsistencyOptions {
    /// The options for `target`. Whoever lists several nodes or holds a lock asks the cluster, and not one copy.
    fn at(mut self, target: &Target) -> ConsistencyOptions {
        let names_none = self.name().is_none() && self.min_acks.is_none() && self.min_version.is_none();
        self.linearizable |= names_none && (target.each_node().len() > 1 || is_under_lock());
        self
    }

    fn name(&self) -> Option<&'static str> {
        let names = [(self.linearizable, "linearizable"), (self.lease_read, "lease"), (self.local, "local")];
        names.into_iter().find_map(|(is_given, name)| is_given.then_some(name))
    }

    /// Sends a read with these guarantees, and returns the node that has responded.
    async fn read(
        &self,
        target: &Target,
        path: &str,
        query: QueryParams,
    ) -> Result<(BaseUrl, Response), CliError> {
        let query = query.with("min_acks", self.min_acks).with("min_version", self.min_version);
        let request = NodeRequest::Get { path, query: query.with("consistency", self.name()) };
        let sent = if self.linearizable || self.lease_read {
            target.send_to_leader(&request).await
        } else {
            target.send(&request).await
        };
        sent.map_err(|error| self.advise(error))
    }

    /// Adds the option that would help to an error.
    fn advise(&self, error: CliError) -> CliError {
        match (&error, self.min_acks) {
            (CliError::Usage(_), Some(_)) => {
                error.map(|message| format!("{message}\nIn raft mode, --linearizable is the option for that"))
            }
            (CliError::Unavailable(message), None)
                if !message.is_empty() && !self.local && self.min_version.is_none() =>
            {
                error
                    .map(|message| format!("{message}\n--local reads a node's own copy, which may be stale."))
            }
            _ => error,
        }
    }
}

#[derive(Args)]
pub(crate) struct GetArgs {
    /// The key
    key: String,
    /// Print a JSON string, or bytes that are UTF-8, as text, with nothing added
    #[arg(long, conflicts_with = "json")]
    text: bool,
    /// Print the exact bytes that were stored, with nothing added. A JSON string is printed as text, and other JSON as it is
    #[arg(long, conflicts_with_all = ["json", "text"])]
    binary: bool,
    /// Read from R nodes or all, this one included, and print the newest value
    #[arg(long, value_name = "R", conflicts_with_all = ["linearizable", "lease_read", "min_acks"])]
    quorum: Option<QuorumSize>,
    #[command(flatten)]
    consistency: ConsistencyOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn get(args: GetArgs) -> Result<(), CliError> {
    #[derive(Deserialize)]
    struct FoundFields {
        value: Box<RawValue>,
    }
    let consistency =
        if args.quorum.is_some() { args.consistency } else { args.consistency.at(&args.target) };
    let query = QueryParams::default().with("key", Some(&args.key)).with("quorum", args.quorum);
    let (_, answer) = consistency.read(&args.target, "/read", query).await?;
    if answer.status == 404 && args.key.ends_with('/') && !args.target.json {
        remark(&format!("to list the keys below it: quorate ls {}", shell_word(&args.key)));
    }

    if args.binary {
        let found: FoundFields = parse(&answer, Effect::Read).map_err(|error| consistency.advise(error))?;
        return emit_bytes(&bytes_of(found.value.get())).map(|_| ());
    }
    let mut is_no_text = false;
    let printed = args.target.finish(&answer, Effect::Read, |answer| {
        let found: FoundFields = serde_json::from_slice(&answer.body)?;
        if !args.text {
            // A tool such as jq would edit the envelope, and programs would then read that as the value.
            if let Some(bytes) = envelope::unwrap(found.value.get()) {
                let option = if str::from_utf8(&bytes).is_ok() { "--text" } else { "--binary" };
                remark(&format!(
                    "this is an envelope around the value: `quorate get {option}` prints the value itself"
                ));
            }
            return Ok(format!("{}\n", found.value));
        }
        let text = match envelope::unwrap(found.value.get()) {
            Some(bytes) => String::from_utf8(bytes).ok(),
            None => serde_json::from_str(found.value.get()).ok(),
        };
        Ok(text.unwrap_or_else(|| {
            is_no_text = true;
            String::new()
        }))
    });
    if is_no_text {
        return Err(CliError::Failed(
            "the value is not a JSON string, nor bytes in UTF-8: print it without --text, or with --binary"
                .into(),
        ));
    }
    printed.map_err(|error| consistency.advise(error))
}

#[derive(Args)]
pub(crate) struct DataArgs {
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Only keys after this one, in byte order
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    after: Option<String>,
    /// At most N keys; if there are more, a line on stderr says how to continue
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only the keys, one per line
    #[arg(long)]
    keys_only: bool,
    /// Print the keys as they are, without quotes, as `quorate ls` does
    #[arg(long, requires = "keys_only", conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    consistency: ConsistencyOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn data(args: DataArgs) -> Result<(), CliError> {
    let DataArgs { prefix, mut after, limit, keys_only, raw, consistency, mut target } = args;
    let consistency = consistency.at(&target);
    let query = |limit, after: &Option<String>| {
        QueryParams::default()
            .with("keys_only", keys_only.then_some(true))
            .with("prefix", prefix.as_ref())
            .with("limit", limit)
            .with("after", after.as_ref())
    };
    if target.json {
        // Without `expiry`, an import of this would make every key permanent.
        let query = query(limit, &after).with("expiry", (!keys_only).then_some(true));
        let (_, answer) = consistency.read(&target, "/data", query).await?;
        return target.finish(&answer, Effect::Read, |_| Ok(String::new()));
    }
    // Read in pages, so that a large store does not fill the memory here. Each page shows its own moment.
    let mut left = limit.unwrap_or(u64::MAX);
    loop {
        let (url, answer) =
            consistency.read(&target, "/data", query(Some(left.min(PAGE_ENTRIES)), &after)).await?;
        if !answer.is_success() {
            return Err(consistency.advise(refused(&answer, Effect::Read)));
        }
        // All pages come from one node: another one may be behind it.
        target.urls = vec![url];
        let (rows, next) = if raw {
            let page: DataPage<IgnoredAny> = parse(&answer, Effect::Read)?;
            (page.data.keys().map(|key| raw_key(key, false)).collect::<Result<_, _>>()?, page.next)
        } else {
            rows_of(&answer.body, keys_only).map_err(|error| not_understood(&answer, &error, Effect::Read))?
        };
        if emit(&rows.concat())?.is_break() {
            return Ok(());
        }
        left = left.saturating_sub(rows.len() as u64);
        match next {
            Some(next) if left == 0 => {
                let prefix =
                    prefix.map(|prefix| format!(" --prefix {}", shell_word(&prefix))).unwrap_or_default();
                remark(&format!("there are more keys: continue with{prefix} --after {}", shell_word(&next)));
                return Ok(());
            }
            // Only forward, so that a node with wrong answers cannot keep this command running for ever.
            Some(next) if after.as_ref().is_none_or(|after| next > *after) => after = Some(next),
            _ => return Ok(()),
        }
    }
}

/// The lines of a page of `/data`, and its `next`.
fn rows_of(body: &[u8], is_keys_only: bool) -> Result<(Vec<String>, Option<String>), serde_json::Error> {
    if is_keys_only {
        let page: DataPage<IgnoredAny> = serde_json::from_slice(body)?;
        return Ok((page.data.keys().map(|key| format!("{}\n", shown_key(key))).collect(), page.next));
    }
    let page: DataPage = serde_json::from_slice(body)?;
    let row = |(key, item): (&String, &DataItem)| {
        format!("{}\t{}\t{}\n", shown_key(key), item.version, shown_json(item.value.get()))
    };
    Ok((page.data.iter().map(row).collect(), page.next))
}

/// Lets a quorum cluster's leader go on without the followers that it waits for.
pub(crate) async fn recover(epoch: Epoch, target: &Target) -> Result<(), CliError> {
    let body = BTreeMap::from([("epoch", epoch.to_string())]);
    let request = NodeRequest::post("/recover", QueryParams::default(), &body)?;
    let (_, answer) = target.send(&request).await?;
    target.finish(&answer, Effect::Change, |_| {
        Ok(format!("the leader continues without the missing followers of epoch {epoch}\n"))
    })
}
