//! The `command` column of the log's table.

use std::sync::Arc;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::super::types::{Command, Membership};
use super::unknown::explain;
use super::values;

/// A membership in the database.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MembershipCommand {
    op: MembershipOp,
    #[serde(with = "values")]
    membership: Membership,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum MembershipOp {
    Membership,
}

/// The text of an entry in the database: a JSON array of proposals. It is empty for the blank entry of a new leader,
/// and a membership is a single operation of its own kind.
pub(crate) fn command_text(payload: &EntryPayload<Command, Membership>) -> Arc<RawValue> {
    let made = match payload {
        EntryPayload::Normal(command) => return command.text().clone(),
        EntryPayload::Blank => serde_json::value::to_raw_value::<[u8; 0]>(&[]),
        EntryPayload::Membership(membership) => serde_json::value::to_raw_value(&[MembershipCommand {
            op: MembershipOp::Membership,
            membership: membership.clone(),
        }]),
    };
    #[expect(clippy::expect_used, reason = "string keys, texts and numbers always serialize")]
    made.expect("memberships serialize").into()
}

/// The inverse of [`command_text`]. The error says what is wrong with the text.
pub(crate) fn parse_command(json: Arc<RawValue>) -> Result<EntryPayload<Command, Membership>, String> {
    #[derive(Deserialize)]
    struct Tagged {
        op: MembershipOp,
    }
    let text = json.get();
    // This is never a command: a batch without an admitted write is not proposed.
    if text == "[]" {
        return Ok(EntryPayload::Blank);
    }
    if let Ok([Tagged { op: MembershipOp::Membership }]) = serde_json::from_str::<[Tagged; 1]>(text) {
        let [command]: [MembershipCommand; 1] =
            serde_json::from_str(text).map_err(|error| explain(error.to_string()))?;
        return Ok(EntryPayload::Membership(command.membership));
    }
    Command::parse(json).map(EntryPayload::Normal).map_err(explain)
}
