//! Tests of what a leader that starts makes of an adoption: versions, links, requirements.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::sleep;

use super::*;
use crate::replication::quorum::leader::Phase;
use crate::replication::quorum::leader::tests::{incarnation, recovering, url};
use crate::replication::quorum::recovery::tests::{PromiseResponse, membership};
use crate::replication::status::NodeState;
use crate::store::AgeReport;
use crate::wire::{
    Member, Payload, PeerError, PeerPath, PeerResponse, PromiseReply, Refusal, RefusalReason, Success,
    Transport,
};

fn adoption(requirements: Vec<Membership>, loss_accepted: bool) -> Adoption {
    Adoption {
        data_epoch: Epoch::ZERO,
        base: Some(url(0)),
        applied_through: 40,
        others: vec![],
        max_tail: 50,
        requirements,
        loss_accepted,
        lineage: Vec::new(),
        restored_from: None,
        origin: Origin::default(),
        memory_lost_above: None,
    }
}

/// Followers 0 to 5 have answered, each under the address of its own.
fn recovery(shared: &Arc<Leader>) -> Recovery<'_> {
    let mut recovery = Recovery::new(shared);
    recovery.answers = (0..6)
        .map(|n| {
            (
                url(n),
                PromiseResponse {
                    withholds: false,
                    directory: None,
                    incarnation: incarnation(n),
                    complete: None,
                },
            )
        })
        .collect();
    recovery
}

#[tokio::test(start_paused = true)]
async fn versions_that_may_have_been_assigned_are_skipped() {
    let shared = recovering(3, 2, 10);
    recovery(&shared).begin(&adoption(vec![membership(0..3, 2)], false));
    let core = shared.core.lock();
    assert_eq!((core.version, core.backlog.next(), core.tally.span().0), (91, 92, 92));
    let version =
        |adoption| Plan::new(&shared.membership, core.epoch, &adoption, &Answers::new(), 1_000).version;
    assert_eq!(version(Adoption { base: None, ..adoption(vec![], false) }), 0, "a first start begins at 1");
    assert_eq!(version(adoption(vec![], true)), 1_000_000, "nobody knows how many were lost");
}

#[tokio::test(start_paused = true)]
async fn earlier_lists_are_honoured_until_this_epoch_serves() {
    let (old, older) = (membership([0, 3, 4], 1), membership([4, 5], 2));
    let shared = recovering(3, 2, 10);
    recovery(&shared).begin(&adoption(vec![older.clone(), old.clone()], false));
    let core = shared.core.lock();
    let members = (0..3).map(|n| (url(n), Member::new(incarnation(n), None))).collect();
    let own =
        Membership { roster: Some(Roster { members, ..Roster::default() }), ..shared.membership.clone() };
    assert_eq!(core.record.memberships(), [older, old, own], "recorded with every snapshot");
    let links: Vec<&PeerUrl> = shared.links().iter().map(|link| &link.url).collect();
    let expected = [0, 1, 2, 4, 5, 3].map(url);
    assert_eq!(
        links,
        expected.iter().collect::<Vec<_>>(),
        "its own, in the order of FOLLOWERS, then the others"
    );
    let requirements: Vec<_> =
        core.record.requirements().iter().map(|o| (o.links.as_slice(), o.needed)).collect();
    let expected: [(&[usize], usize); 5] =
        [(&[3, 4], 1), (&[3, 4], 2), (&[0, 3, 5], 1), (&[0, 3, 5], 2), (&[0, 1, 2], 2)];
    assert_eq!(
        requirements, expected,
        "a commit quorum and max(old W, new W) of each old list, W of its own"
    );
    std::assert_matches!(core.phase, Phase::Recovering);
}

/// A leader with a long way to its followers never started: connecting takes a round trip as well, and began anew with each try.
/// Shows G5.
#[tokio::test(start_paused = true)]
async fn a_promise_has_more_time_after_a_silence() {
    let shared = recovering(1, 1, 10);
    let mut recovery = Recovery::new(&shared);
    let mut waited = Vec::new();
    for _ in 0..4 {
        let begun = Instant::now();
        let silence = recovery.ask(url(0), false).await;
        waited.push(begun.elapsed());
        recovery.answered(silence).unwrap();
    }
    assert_eq!(waited[1..], [waited[0] * 2, waited[0] * 4, waited[0] * 4]);
}

/// Keeps out: all followers were `down` in `/health` until the leader had its store, those it was reading from too.
#[tokio::test(start_paused = true)]
async fn a_recovering_leader_reports_its_followers() {
    let shared = recovering(4, 2, 10);
    let mut recovery = Recovery::new(&shared);
    let states = || {
        let status = shared.status();
        status.followers().cloned().map(|f| (f.state, f.node_id, f.problem)).collect::<Vec<_>>()
    };
    let unanswered = (NodeState::Down, None, None);
    assert_eq!(states(), vec![unanswered.clone(); 4]);

    let epoch = recovery.epoch;
    let promise = |n| PromiseReply {
        directory: None,
        ages: AgeReport::default(),
        downtime: None,
        graces: None,
        heard: None,
        status: Success::Success,
        node_id: format!("f{n}"),
        incarnation: incarnation(n),
        promised: epoch,
        complete: None,
        highest_version: None,
        withholds: false,
    };
    let refused =
        |reason, promised| Err(PeerError::Refused(Refusal { promised, ..Refusal::new(reason, "no") }));
    let higher = Epoch { number: epoch.number + 1, ..epoch };
    let silence = || Err(PeerError::NoResponse("deadline".into()));
    for (n, answer) in [
        (0, Ok(promise(0))),
        (1, refused(RefusalReason::Unauthorized, None)),
        (2, silence()),
        // Outbid: from here on it is another epoch.
        (3, refused(RefusalReason::StaleEpoch, Some(higher))),
    ] {
        recovery.answered(ask::Asked { url: url(n), epoch, at: Instant::now(), result: answer }).unwrap();
    }
    let promised = (NodeState::CatchingUp, Some("f0".to_owned()), None);
    let answered = (NodeState::CatchingUp, None, None);
    let silent = (NodeState::Down, None, Some("does not respond: deadline".to_owned()));
    let [_, (state, _, problem), ..] = &states()[..] else { panic!("four followers") };
    assert!(
        *state == NodeState::Down
            && problem.as_ref().is_some_and(|problem| problem.contains("CLUSTER_TOKEN"))
    );
    assert_eq!((&states()[0], &states()[2], &states()[3]), (&promised, &silent, &answered));

    recovery.begin(&Adoption { base: None, ..adoption(vec![], false) });
    assert_eq!((&states()[0], &states()[2]), (&promised, &silent), "until the links know better");
    assert!(shared.core.lock().progress.iter().all(|progress| progress.incarnation().is_none()));
}

#[tokio::test(start_paused = true)]
async fn the_same_node_under_another_address_gets_one_link() {
    let shared = recovering(2, 1, 10);
    let mut recovery = recovery(&shared);
    // Follower 5 of the old list is what the new one calls 1.
    recovery.answers.insert(
        url(5),
        PromiseResponse { withholds: false, directory: None, incarnation: incarnation(1), complete: None },
    );
    recovery.begin(&adoption(vec![membership([0, 5], 2)], false));
    assert_eq!(shared.links().len(), 2);
    assert_eq!(shared.core.lock().record.requirements()[0].links, [0, 1]);
}

/// Follower 0 rejects every message at once, and the others respond to a pull after a moment. Counts those responses.
#[derive(Default)]
struct OneRejects(Arc<AtomicUsize>);

impl Transport for OneRejects {
    fn post(
        &self,
        to: &PeerUrl,
        _: PeerPath,
        _: Payload,
        _: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let (rejects, responses) = (*to == url(0), self.0.clone());
        Box::pin(async move {
            if !rejects {
                sleep(Duration::from_millis(5)).await;
                responses.fetch_add(1, Ordering::Relaxed);
            }
            Err(PeerError::Refused(Refusal::new(RefusalReason::Unavailable, "no")))
        })
    }
}

/// Keeps out: the pulls from sound followers were dropped, which the transport took for silence, so it held the next ones back.
#[tokio::test(start_paused = true)]
async fn a_pull_that_fails_drops_no_other_request() {
    let (mut shared, transport) = (recovering(3, 2, 10), Arc::new(OneRejects::default()));
    Arc::get_mut(&mut shared).unwrap().env.transport = transport.clone();
    let adoption = Adoption { others: vec![url(1), url(2)], ..adoption(Vec::new(), false) };
    assert_eq!(recovery(&shared).pull(&adoption).await, Err(url(0)));
    assert_eq!(transport.0.load(Ordering::Relaxed), 2);
}
