//! Requests that the leader resolves.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::played::*;
use super::put;
use crate::replication::outcome::Request;
use crate::replication::raft::network::forwarded::{ForwardedAction, ForwardedBatch};
use crate::replication::raft::network::message::{BatchOrigin, WriteReply, WriteResult};
use crate::store::consul::{Op, Verb};
use crate::store::{
    Action, Change, Comparison, Expected, Intent, KeptKeys, RetryKey, Transaction, TransactionOp, Ttl, Value,
};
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

/// Writes `k` with `keep_ttl` if it exists, or else if it does not.
fn keeping(exists: bool, ttl: Duration) -> Request {
    let change = Change::Put { value: Value::from_json_text("0"), ttl: Ttl::new(ttl) };
    let write = Transaction {
        comparisons: vec![Comparison { key: "k".into(), expected: Expected::Exists(exists) }],
        then: vec![TransactionOp::no_tie(), TransactionOp::Change { key: "k".into(), change }],
        ..Transaction::default()
    };
    Request::new(Action::from(write).keeping_ttls(KeptKeys { then: vec!["k".into()], ..KeptKeys::default() }))
}

/// Keeps out an expiry that always comes after the next write, and so fails its condition.
/// Shows G15.
#[tokio::test(start_paused = true)]
async fn a_key_expires_on_time_although_every_entry_writes_it() {
    let (play, ttl) = (Play::leading().await, Duration::from_millis(1_500));
    play.lengthen_way(WAY * 20);
    let expires_at = Instant::now() + ttl;
    play.raft.submit(keeping(false, ttl)).await.unwrap();
    let writer = async |nth: u32| {
        sleep(WAY * 7 * nth).await;
        while play.raft.submit(keeping(true, ttl)).await.unwrap().written.transaction.unwrap().succeeded {
            assert!(Instant::now() < expires_at + WAY * 100, "it outlives its time");
        }
        assert!(Instant::now() >= expires_at, "it is gone too early");
    };
    join_all((0..8).map(writer)).await;
}

/// Shows G15.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_replaced_within_an_entry_does_not_keep_its_old_expiry() {
    let (play, long) = (Play::leading().await, Duration::from_secs(60));
    play.raft.submit(keeping(false, Ttl::MIN)).await.unwrap();
    let requests = [
        keeping(true, long),
        Request::new(op(Verb::Delete, 0, 0)),
        keeping(false, long),
        keeping(true, Ttl::MIN),
    ];
    let before = play.applied();
    join_all(requests.map(|request| play.raft.submit(request))).await;
    assert_eq!((play.applied(), play.raft.machine().time_left("k")), (before + 1, Some(long)));
}

/// Keeps out a commit for each. Their records take versions, and evict and replay one another within the entry.
/// Shows G21.
#[tokio::test(start_paused = true)]
async fn idempotent_intents_share_an_entry_and_have_the_outcomes_of_separate_ones() {
    let mut rng = fastrand::Rng::with_seed(1);
    let actions = Vec::from_iter((0..300).map(|nth| {
        let name = rng.u8(..12);
        let retry = Some(RetryKey::new(&name.to_string(), &[], Ttl::new(LONG).unwrap(), 4));
        let then = vec![TransactionOp::Change {
            key: format!("k{name}").into(),
            change: Change::put(Value::from_json_text("0")),
        }];
        match name % 3 {
            0 => Intent::DeletePrefix { prefix: "k".into(), retry }.into(),
            1 => Intent::RequireLeases(0, Transaction { then, retry, ..Transaction::default() }).into(),
            _ => op(Verb::Set, 0, nth),
        }
    }));
    let run = async |at_once: usize| {
        let (play, mut outcomes) = (Play::leading().await, Vec::new());
        for batch in actions.chunks(at_once) {
            let before = play.applied();
            let done =
                join_all(batch.iter().map(|action| play.raft.submit(Request::new(action.clone())))).await;
            outcomes.extend(done.into_iter().map(|done| done.unwrap().written.transaction));
            assert!(play.applied() <= before + 2, "one entry, and a blank one that confirms the leader");
        }
        (outcomes, play.state().await.store)
    };
    assert_eq!(run(50).await, run(1).await);
}
