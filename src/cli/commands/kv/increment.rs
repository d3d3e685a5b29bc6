//! `quorate increment`: adds to a counter, and prints its new value.

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::AckOptions;
use crate::cli::CliError;
use crate::cli::remote::{Effect, NodeRequest, Retry, Target};

#[derive(Args)]
pub(crate) struct IncrementArgs {
    /// The key, which counts as 0 if it is missing
    key: String,
    /// The integer to add, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
    /// Delete the key after that time, such as 1m, unless it has an expiry or a lease already
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    acks: AckOptions,
    /// An idempotency key: a retry with the same one counts only once. With a key of your own, that holds for
    /// IDEMPOTENCY_TTL at most [default: a generated one, which exit code 6 prints]
    #[arg(long, value_name = "NAME")]
    retry_key: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn increment(args: IncrementArgs) -> Result<(), CliError> {
    #[derive(Deserialize)]
    struct Counted {
        value: i64,
    }
    let IncrementArgs { key, by, ttl, acks, retry_key, target } = args;
    let request =
        NodeRequest::post("/increment", acks.query().with("ttl", ttl), &json!({"key": key, "by": by}))?;

    // With a key, it is repeated after an unknown outcome.
    let (_, response) =
        target.send(&request.retried(retry_key.map_or_else(Retry::generated, Retry::named))).await?;
    target.finish(&response, Effect::Change, |response| {
        serde_json::from_slice(&response.body).map(|Counted { value }| format!("{value}\n"))
    })
}
