//! The JSON of the releases, byte for byte. A change that needs another text here breaks mixed clusters or stored data.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, raft};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::super::snapshot::record::SnapshotHead;
use super::super::types::{LogId, Member, Membership, Types, Vote};
use super::row::{command_text, parse_command};
use super::rpc::*;
use crate::replication::raft::network::message::{Message, RaftSnapshotPart, SnapshotPartReply};

const LEADER: &str = r#"{"leader_id":{"term":3,"voted_for":7},"committed":true}"#;
const CANDIDATE: &str = r#"{"leader_id":{"term":4,"voted_for":8},"committed":false}"#;
const LOG_ID: &str = r#"{"leader_id":3,"index":20}"#;
const MEMBERSHIP: &str = concat!(
    r#"{"configs":[[7],[7,8]],"nodes":{"7":{"node_id":"n7","url":"http://n7:1","cluster_id":"c"},"#,
    r#""8":{"node_id":"n8","url":"http://n8:1","cluster_id":"c","start":1},"#,
    r#""9":{"node_id":"n9","url":"http://n9:1","cluster_id":"c","start":2}}}"#,
);

fn log_id() -> Option<LogId> {
    Some(LogId::new_term_index(3, 20))
}

fn membership() -> Membership {
    let member = |id: u64| Member {
        node_id: format!("n{id}"),
        url: format!("http://n{id}:1"),
        cluster_id: "c".into(),
        start: id - 7,
        ..Member::default()
    };
    let nodes = BTreeMap::from([7, 8, 9].map(|id| (id, member(id))));
    Membership::new(vec![BTreeSet::from([7]), BTreeSet::from([7, 8])], nodes).unwrap()
}

/// Returns what the text is read as, and checks that this is written as the same text.
#[track_caller]
fn pinned<Ours, Read>(json: &str) -> Read
where
    Ours: Serialize + DeserializeOwned + From<Read> + Into<Read>,
{
    let read = || -> Read { serde_json::from_str::<Ours>(json).unwrap().into() };
    assert_eq!(serde_json::to_string(&Ours::from(read())).unwrap(), json);
    read()
}

#[test]
fn appends_keep_their_json() {
    let command = r#"[{"from":[7,1,2,1],"op":"write","key":"k","value":[1, 2.0]}]"#;
    let payloads = [
        r#""Blank""#.to_owned(),
        format!(r#"{{"Normal":{command}}}"#),
        format!(r#"{{"Membership":{MEMBERSHIP}}}"#),
    ];
    let entries = payloads.map(|payload| format!(r#"{{"log_id":{LOG_ID},"payload":{payload}}}"#)).join(",");
    let request = pinned::<AppendEntriesRequest, raft::AppendEntriesRequest<Types>>(&format!(
        r#"{{"vote":{LEADER},"prev_log_id":{LOG_ID},"entries":[{entries}],"leader_commit":null}}"#
    ));
    assert_eq!(
        (request.vote, request.prev_log_id, request.leader_commit),
        (Vote::new_committed(3, 7), log_id(), None)
    );
    std::assert_matches!(&request.entries[2].payload, EntryPayload::Membership(read) if *read == membership());

    let (prev, last) = (LogId::new_term_index(3, 10), Some(LogId::new_term_index(3, 30)));
    let response = pinned::<AppendEntriesResponse, AppendEntriesResponse>;
    for (json, result) in [
        (r#""Success""#, Ok(last)),
        (r#""Conflict""#, Err(raft::AppendError::Conflict { log_id: prev, hint: None })),
        (&format!(r#"{{"HigherVote":{CANDIDATE}}}"#), Err(raft::AppendError::HigherVote(Vote::new(4, 8)))),
    ] {
        assert_eq!(response(json).into_result(Some(prev), last).unwrap(), result);
        assert_eq!(response(json), result.into());
    }
    let partial = response(&format!(r#"{{"PartialSuccess":{LOG_ID}}}"#));
    assert_eq!(partial.into_result(Some(prev), last).unwrap(), Ok(log_id()));
    assert_eq!(AppendEntriesResponse::Success.into_result(last, None).unwrap(), Ok(last));
    assert!(AppendEntriesResponse::Conflict.into_result(None, last).is_err());
}

#[test]
fn votes_keep_their_json() {
    for flag in [false, true] {
        let json = format!(r#"{{"vote":{CANDIDATE},"last_log_id":{LOG_ID},"leadership_transfer":{flag}}}"#);
        let read_by = |own| pinned::<VoteRequest, VoteRequest>(&json).for_voter(own);
        let leader = Vote::new_committed(3, 7);
        let request = read_by(leader);
        assert_eq!(
            (request.vote, request.last_log_id, request.leadership_transfer_from),
            (Vote::new(4, 8), log_id(), flag.then_some(leader))
        );
        assert_eq!(serde_json::to_string(&VoteRequest::from(request)).unwrap(), json);
        for other in [Vote::new_committed(2, 7), Vote::new(3, 9), Vote::new_committed(4, 9)] {
            assert_eq!(read_by(other).leadership_transfer_from, None, "{other}");
        }
        let response = pinned::<VoteResponse, raft::VoteResponse<Types>>(&format!(
            r#"{{"vote":{CANDIDATE},"vote_granted":{flag},"last_log_id":null}}"#
        ));
        assert_eq!(response, raft::VoteResponse::new(Vote::new(4, 8), None, flag));
    }
}

#[test]
fn transfers_keep_their_json() {
    let request = pinned::<TransferLeaderRequest, raft::TransferLeaderRequest<Types>>(&format!(
        r#"{{"from_leader":{LEADER},"to_node_id":8,"last_log_id":{LOG_ID}}}"#
    ));
    assert_eq!(request, raft::TransferLeaderRequest::new(Vote::new_committed(3, 7), 8, log_id()));
    let response = pinned::<TransferLeaderResponse, TransferLeaderResponse>;
    assert_eq!(response(r#"{"Ok":null}"#), Ok(()));
    for error in [
        format!(r#"{{"VoteChanged":{{"expected":{LEADER},"actual":{CANDIDATE}}}}}"#),
        format!(r#"{{"LogNotFlushed":{{"expected":{LOG_ID},"actual":null}}}}"#),
    ] {
        let read = pinned::<TransferLeaderError, raft::TransferLeaderError<Types>>(&error);
        assert_eq!(response(&format!(r#"{{"Err":{error}}}"#)), Err(read.into()));
    }
}

#[test]
fn snapshots_keep_their_json() {
    let stored = format!(r#"{{"log_id":{{"leader_id":0,"index":0}},"membership":{MEMBERSHIP}}}"#);
    let meta = format!(r#"{{"last_log_id":{LOG_ID},"last_membership":{stored},"snapshot_id":""}}"#);
    let head = format!(r#"{{"snapshot":2,"cluster_id":"c","meta":{meta},"version":5}}"#);
    let meta = pinned::<SnapshotHead, SnapshotHead>(&head).meta;
    assert_eq!((meta.last_log_id, meta.last_membership.membership()), (log_id(), &membership()));

    let part =
        format!(r#"{{"vote":{LEADER},"sending":1,"number":0,"records":[["head",{head}]],"is_last":false}}"#);
    let sender = r#"{"url":"http://a:1","start":{"number":1,"id":3}}"#;
    let message = pinned::<Message<RaftSnapshotPart>, Message<RaftSnapshotPart>>(&format!(
        r#"{{"header":{{"cluster_id":"c","from":7,"to":8}},"sender":{sender},"acknowledged":{LOG_ID},"body":{part}}}"#
    ));
    assert_eq!(message.acknowledged, log_id());
    let reply = pinned::<SnapshotPartReply, SnapshotPartReply>;
    assert_eq!(reply(r#"{"vote":null}"#).vote, None);
    assert_eq!(reply(&format!(r#"{{"vote":{LEADER}}}"#)).vote, Some(message.body.vote));
}

#[test]
fn a_stored_membership_keeps_its_json() {
    let row = format!(r#"[{{"op":"membership","membership":{MEMBERSHIP}}}]"#);
    assert_eq!(command_text(&EntryPayload::Membership(membership())).get(), row);
    let read = parse_command(RawValue::from_string(row).unwrap().into()).unwrap();
    std::assert_matches!(read, EntryPayload::Membership(read) if read == membership());
}
