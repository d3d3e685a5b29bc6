//! Writes that a follower sends to the leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::played::*;
use super::{entry, put, write};
use crate::replication::Replication;
use crate::replication::outcome::{ReadError, ReadOptions, Reads};
use crate::replication::raft::network::forwarded::ForwardedBatch;
use crate::replication::raft::network::message::{WriteReply, WriteResult};
use crate::replication::raft::read::own_writes::OwnWrites;
use crate::store::consul::{Op, SessionEnd, SessionId, Verb};
use crate::store::{Action, Change, Intent, KeptKeys, LeaseId, Transaction, Ttl, Value};
use crate::wire::{PeerPath, encode};

/// Beats as member 2, which led the last term.
async fn keep_leading(play: &Play) -> ! {
    loop {
        play.beat((2, 1), Some((1, 1))).await;
        sleep(HEARTBEAT).await;
    }
}

/// Keeps out: a follower dropped the answer to an earlier message once it had sent the write again, so a client whose
/// leader took longer than half of `WRITE_TIMEOUT` was told that the outcome is unknown.
///
/// Shows R51.
#[tokio::test(start_paused = true)]
async fn a_late_answer_counts_although_the_write_was_sent_again() {
    let play = Play::start().await;
    let way = Duration::from_millis(1_200);
    play.lengthen_way(way);
    let mut messages = 0;
    play.peers(move |message| {
        if message.path != PeerPath::RaftWrite {
            return None;
        }
        messages += 1;
        let count = message.body::<ForwardedBatch>().writes.len();
        let result = |_| match messages {
            1 => WriteResult::Written { version: 7, acks: 1, quorum: 1, transaction: None, report: None },
            _ => WriteResult::Undecided("the answer to a copy".into()),
        };
        Some(encode(&WriteReply { node_id: "n2".into(), results: (0..count).map(result).collect() }))
    });
    let begun = Instant::now();
    let written = tokio::select! {
        written = play.raft.write(put("k", "1")) => written.unwrap(),
        never = keep_leading(&play) => never,
    };
    assert_eq!(written.version, 7);
    assert!(begun.elapsed() < way + Duration::from_millis(50), "{:?}", begun.elapsed());
}

/// Keeps out a member that acknowledges a write, and then returns the value before it.
/// Shows R58.
#[tokio::test(start_paused = true)]
async fn a_member_reads_its_own_writes_unless_it_is_cut_off() {
    let play = Play::start().await;
    let mut versions = 1..;
    play.peers(move |message| {
        let version = (message.path == PeerPath::RaftWrite).then(|| versions.next())??;
        let written = WriteResult::Written { version, acks: 1, quorum: 1, transaction: None, report: None };
        Some(encode(&WriteReply { node_id: "n2".into(), results: vec![written] }))
    });
    play.beat((2, 1), Some((1, 1))).await;
    let node = Replication::Raft(play.raft.clone());
    let read = async |key| node.read(key, ReadOptions::default()).await.ok().map(|found| found.version);

    play.raft.write(put("k", "1")).await.unwrap();
    let written_at = Instant::now();
    assert_eq!((read("other").await, written_at.elapsed()), (None, Duration::ZERO));
    let list = node.list_with(Reads::Prefix(""), ReadOptions::default().into(), async {
        Ok::<_, ReadError>(node.version())
    });
    let commit = async {
        sleep(HEARTBEAT).await;
        play.append((2, 1), Some((1, 1)), vec![entry((1, 2), vec![write("k", "1")])], Some((1, 2))).await
    };
    let (found, listed, _) = tokio::join!(read("k"), list, commit);
    assert_eq!((found, listed.ok()), (Some(1), Some(1)));

    play.raft.write(put("k", "2")).await.unwrap();
    let written_at = Instant::now();
    assert_eq!([read("k").await, read("k").await], [Some(1); 2]);
    assert_eq!(written_at.elapsed().as_secs(), 1);
}

/// Shows R58.
#[tokio::test(start_paused = true)]
async fn a_read_waits_only_for_writes_that_may_have_changed_it() {
    use Reads::{All, Key, Prefix};
    let reads = [Key("a/1"), Key("a/2"), Key("b"), Prefix("a"), Prefix("a/2/"), Prefix("b"), Prefix(""), All];
    let (lease, id) = (LeaseId::new(Ttl::parse("9s").unwrap(), 1), SessionId { random: 1, number: 1 });
    let consul = |verb, key: &str| Intent::Consul(vec![Op { verb, key: key.into(), ..Op::default() }]);
    let mut leased = Transaction::default();
    leased.change_with(lease, "a/1".into(), Change::put(Value::from_json_text("1")));
    let kept = Intent::KeepTtl(KeptKeys::default(), Intent::RequireLeases(0, leased.clone()).into());
    let cases: [(Action, &str); _] = [
        (leased.into(), "x--x--xx"),
        (kept.into(), "x--x--xx"),
        (consul(Verb::Set, "a/1").into(), "x--x--xx"),
        (consul(Verb::DeleteTree, "a/").into(), "xx-xx-xx"),
        (Intent::DeletePrefix { prefix: "a/".into(), retry: None }.into(), "xx-xx-xx"),
        (lease.renewal(true).into(), "-------x"),
        (Intent::RenewSession(id).into(), "-------x"),
        (lease.revocation().into(), "xxxxxxxx"),
        (Intent::EndSession(SessionEnd { id, expired: None }).into(), "xxxxxxxx"),
    ];
    let play = Play::start().await;
    for (action, expected) in cases {
        let own = OwnWrites::new(play.raft.0.reader.clone());
        own.note(&action, 1);
        // Later writes do not displace it.
        (2..50).for_each(|nth| own.note(&LeaseId::new(lease.ttl(), nth).renewal(false).into(), nth));
        let waits = String::from_iter(reads.map(|reads| if own.wait(reads).is_some() { 'x' } else { '-' }));
        assert_eq!(waits, expected, "{action:?}");
    }
}
