//! `quorate txn`: several keys compared, changed and read in one step.

use clap::Args;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::cli::output::{shown_json, shown_key};
use crate::cli::remote::{NodeRequest, QueryParams, Retry, Target};
use crate::cli::{CliError, value};
use crate::input::{Content, QuorumSize};
use crate::mode::Durability;

#[derive(Args)]
pub(crate) struct TxnArgs {
    /// The transaction as JSON, a file that holds it, or `-` for standard input
    ///
    /// For example {"if":[{"key":"a","version":3}],"then":[{"op":"write","key":"a","value":1},{"op":"delete","key":"b"}],
    /// "else":[{"op":"read","key":"a"}]}. If a comparison in `if` does not hold, `else` runs and the exit code is 4.
    transaction: String,
    /// Wait for N followers, or all, to hold what it writes, instead of WRITE_QUORUM
    #[arg(long, value_name = "N")]
    quorum: Option<QuorumSize>,
    /// Wait until the quorum holds it in memory, or has synced it to disk, instead of the leader's DURABILITY
    #[arg(long, value_enum, ignore_case = true)]
    durability: Option<Durability>,
    /// An idempotency key: a retry with the same one is applied only once
    #[arg(long, value_name = "NAME")]
    retry_key: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// The answer of a node.
#[derive(Deserialize)]
struct TxnResponse<'a> {
    succeeded: bool,
    #[serde(borrow)]
    results: Vec<OpFields<'a>>,
}

#[derive(Deserialize)]
struct OpFields<'a> {
    op: String,
    key: String,
    version: Option<u64>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
}

/// `null` is a value too, unlike a missing field.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

impl OpFields<'_> {
    fn line(&self) -> String {
        let version = self.version.map_or_else(|| "-".to_owned(), |version| version.to_string());
        let value = self.value.map_or_else(|| "-".to_owned(), |value| shown_json(value.get()));
        format!("{}\t{}\t{version}\t{value}\n", self.op, shown_key(&self.key))
    }
}

/// Whether neither branch writes or deletes. What is not understood counts as a change.
fn only_reads(transaction: &RawValue) -> bool {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Branches {
        then: Vec<Operation>,
        r#else: Vec<Operation>,
    }
    #[derive(Deserialize)]
    struct Operation {
        op: String,
    }

    serde_json::from_str(transaction.get())
        .is_ok_and(|Branches { then, r#else }| then.iter().chain(&r#else).all(|step| step.op == "read"))
}

pub(crate) async fn txn(args: TxnArgs) -> Result<(), CliError> {
    let TxnArgs { transaction, quorum, durability, retry_key, target } = args;
    // No path of a file begins like this.
    let is_path = transaction != "-" && !transaction.trim_start().starts_with(['{', '@', '\u{feff}']);
    let text = value::resolve(&if is_path { format!("@{transaction}") } else { transaction }, Content::Json)?;
    let body: &RawValue = serde_json::from_str(&text).map_err(|error| {
        CliError::Usage(format!("the transaction is not JSON: {error}\nNothing was sent."))
    })?;
    let request = NodeRequest::post(
        "/txn",
        QueryParams::default().with("quorum", quorum).with("durability", durability),
        &body,
    )?;

    let is_read = retry_key.is_none() && only_reads(body);
    let request = if is_read { request.retried(Retry::ReadOnly) } else { request.named(retry_key) };
    let (_, answer) =
        if is_read { target.send_to_leader(&request).await? } else { target.send(&request).await? };

    let succeeded = serde_json::from_slice::<TxnResponse<'_>>(&answer.body).map(|outcome| outcome.succeeded);
    target.finish(&answer, request.effect(), |answer| {
        let outcome: TxnResponse<'_> = serde_json::from_slice(&answer.body)?;
        Ok(outcome.results.iter().map(OpFields::line).collect())
    })?;
    match succeeded {
        Ok(false) => {
            Err(CliError::ConditionFailed("a comparison did not hold: `else` was carried out".into()))
        }
        _ => Ok(()),
    }
}
