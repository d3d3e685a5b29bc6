//! Raft mode by groups, one fact a test: elections, voting, heartbeats, the state machine, storage, and every route.
//!
//! A test has one real member at most, and plays the others ([`played`]): it sees what the member
//! says, answers as it likes, and speaks to it as its peers would. Whole clusters are the simulation's part.

mod connectivity;
mod distance;
mod elections;
mod end_of_term;
mod forwarding;
mod heartbeats;
mod identity;
mod intents;
mod lease;
#[cfg(test)]
mod openraft_suite;
mod panics;
mod played;
mod restart;
mod routes;
mod slow_disk;
mod state_machine;
mod storage;
mod unknown_fields;
mod voting;

use super::types::proposal::Operation;
use super::types::{Command, LogEntry, LogId};
use crate::replication::outcome::{Write, WriteFailure, Written};
use crate::store::{Change, Value};
use openraft::entry::RaftEntry;

/// Term and index, as tests write them.
type At = (u64, u64);

fn log_id((term, index): At) -> LogId {
    LogId::new_term_index(term, index)
}

fn at(log_id: LogId) -> At {
    (log_id.leader_id.term, log_id.index)
}

fn write(key: &str, value: &str) -> Operation {
    Operation { key: key.into(), change: Change::put(Value::from_json_text(value)), if_version: None }
}

/// The same as a client asks for it.
fn put(key: &str, value: &str) -> Write {
    let value = Some(Value::from_json_text(value));
    Write { key: key.into(), change: value.into(), quorum: None, if_version: None, is_traced: false }
}

fn entry(at: At, operations: Vec<Operation>) -> LogEntry {
    LogEntry::new_normal(log_id(at), Command::new(operations))
}

impl super::Raft {
    /// Carries out a write, here or at the leader.
    async fn write(&self, write: Write) -> Result<Written, WriteFailure> {
        Ok(self.submit(write.into_request(None)).await?.written)
    }
}
