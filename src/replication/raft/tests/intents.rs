//! Requests that the leader resolves.

use futures::future::join_all;

use super::played::*;
use super::put;
use crate::replication::outcome::Request;
use crate::replication::raft::network::forwarded::{ForwardedAction, ForwardedBatch};
use crate::replication::raft::network::message::{BatchOrigin, WriteReply, WriteResult};
use crate::store::consul::{Op, Verb};
use crate::store::{Action, Intent};
use crate::wire::PeerPath;

fn op(verb: Verb, index: u64, value: u64) -> Action {
    Intent::Consul(vec![Op {
        verb,
        key: "k".into(),
        index,
        bytes: value.to_string().into(),
        ..Op::default()
    }])
    .into()
}

/// Keeps out: each write of one key took a commit of its own, and so did each that was rejected.
#[tokio::test(start_paused = true)]
async fn waiting_writes_of_one_key_share_an_entry_with_all_others() {
    let play = Play::leading().await;
    play.raft.submit(Request::new(op(Verb::Set, 0, 0))).await.unwrap();
    let last_index = || play.raft.0.reader.applied().index;
    let before = last_index();
    let swaps = (2..202).map(|nth| Request::new(op(Verb::Cas, nth / 2, nth)));
    let requests = [put("other", "1").into_request(None)].into_iter().chain(swaps);
    let committed = join_all(requests.map(|request| play.raft.submit(request))).await;
    let outcomes = committed.into_iter().filter_map(|committed| committed.unwrap().written.transaction);
    assert_eq!(Vec::from_iter(outcomes.map(|outcome| outcome.succeeded)), [true, false].repeat(100));
    assert_eq!(last_index(), before + 1);
}

/// Shows G21.
#[tokio::test(start_paused = true)]
async fn a_repeat_keeps_its_outcome_and_misleads_no_intent_after_it() {
    let play = Play::leading().await;
    let term = play.state().await.term;
    let forward = async |attempt, actions: &[(u64, Action)]| {
        let sent = |(sequence, action): &(u64, Action)| ForwardedAction {
            sequence: Some(*sequence),
            ..ForwardedAction::new(action)
        };
        let origin = BatchOrigin { storage_id: 2, start: 5, settled: 0, attempt, term };
        let batch = ForwardedBatch { writes: actions.iter().map(sent).collect(), time_limit_ms: 500, origin };
        let reply: WriteReply = play.tell(2, PeerPath::RaftWrite, batch).await.unwrap();
        Vec::from_iter(reply.results.into_iter().map(|result| match result {
            WriteResult::Written { version, transaction, report, .. } => {
                (version, transaction.unwrap().succeeded, report.is_some())
            }
            other => panic!("{other:?}"),
        }))
    };
    // Resolved again, the first would fail, the second succeed, and the third change the key.
    let first = [
        (1, op(Verb::Cas, 0, 1)),
        (2, op(Verb::Cas, 3, 2)),
        (3, op(Verb::Set, 0, 3)),
        (4, op(Verb::Set, 0, 4)),
    ];
    assert_eq!(
        forward(1, &first).await,
        [(1, true, true), (1, false, true), (2, true, true), (3, true, true)]
    );
    let new = [(5, op(Verb::Cas, 3, 5)), (5, op(Verb::Cas, 3, 5)), (6, op(Verb::Cas, 4, 6))];
    assert_eq!(
        forward(2, &[&first[..3], &new].concat()).await,
        [
            (1, true, false),
            (1, false, false),
            (2, true, false),
            (4, true, true),
            (4, true, false),
            (5, true, true)
        ]
    );
}
