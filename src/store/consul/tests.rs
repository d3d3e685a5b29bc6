use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::store::{
    Ages, Change, Deadlines, Draft, Entry, GroupLimits, Intent, Key, Store, Transaction, TransactionOp,
    TransactionOutcome, Ttl, Value,
};

const LIMITS: GroupLimits =
    GroupLimits { body_bytes: 16 << 10, bytes: 16 << 10, keys: 64, time_left: &|_| None };
const ONE: SessionId = SessionId { random: 1, number: 1 };

fn commit(store: &Store, resolved: &Transaction) -> TransactionOutcome {
    assert!(resolved.size_bytes() <= LIMITS.bytes && resolved.then.len() <= LIMITS.keys);
    let decided =
        resolved.decide(store.highest_version(), &store.skips, |key| store.get(key), |_| None).unwrap();
    decided.entries.iter().for_each(|entry| assert!(store.apply(entry)));
    decided.outcome
}

fn draft(store: &Store) -> Draft<'_> {
    Draft::new(store, store.highest_version())
}

fn run(store: &Store, ops: &[Op]) -> Report {
    let (transaction, report) = plan(ops, &draft(store), LIMITS);
    assert_eq!(commit(store, &transaction).succeeded, report.errors.is_empty());
    report
}

fn renew(store: &Store) -> Option<Session> {
    Session::renewed(&commit(store, &Session::renew(ONE, &draft(store))))
}

fn op(verb: Verb, key: &str) -> Op {
    Op { verb, key: key.into(), bytes: b"v".into(), session: ONE.into(), ..Op::default() }
}

fn item(store: &Store, key: &str) -> Option<Item> {
    Item::of(&store.get(key)?)
}

fn session(store: &Store, id: SessionId) -> Option<Session> {
    Session::of(&store.get(&id.key())?)
}

fn with_session(ttl: &str, behavior: Behavior, lock_delay: Duration) -> Store {
    let (store, mut session) = (Store::new(), Session::default());
    (session.ttl, session.behavior, session.lock_delay_ns) =
        (ttl.into(), behavior, lock_delay.as_nanos() as u64);
    commit(&store, &session.create(ONE));
    store
}

fn end(store: &Store, expired: Option<u64>) -> bool {
    SessionEnd::is_over(&commit(store, &SessionEnd { id: ONE, expired }.step(&draft(store), LIMITS)))
}

const FORMAT_1: &str = include_str!("../../../tests/fixtures/formats/consul-1.jsonl");
const FORMAT_2: &str = include_str!("../../../tests/fixtures/formats/consul-2.jsonl");

/// The store of a fixture, in which [`ONE`] holds the key `leader`.
fn stored(lines: &str) -> Store {
    #[derive(serde::Deserialize)]
    struct Line {
        key: Key,
        version: u64,
        ttl: Option<String>,
        value: Value,
    }
    let store = Store::new();
    for line in lines.lines() {
        let Line { key, version, ttl, value } = serde_json::from_str(line).unwrap();
        store.apply(&Entry {
            key,
            version,
            change: Change::Put { value, ttl: ttl.map(|ttl| Ttl::parse(&ttl).unwrap()) },
        });
    }
    store
}

#[test]
fn the_records_of_each_format_are_read_and_written_alike() {
    check_records(FORMAT_1);
    check_records(FORMAT_2);
}

fn check_records(lines: &str) {
    let store = stored(lines);
    let leader =
        Item { bytes: b"pg0".into(), flags: u64::MAX, session: Some(ONE), locks: 2, created: 7, modified: 9 };
    let state = Item { bytes: vec![0x1f, 0x8b, 0xff], created: 4, modified: 10, ..Item::default() };
    for (key, expected) in [("leader", &leader), ("state", &state)] {
        assert_eq!(item(&store, key).as_ref(), Some(expected));
        assert_eq!(store.get(key).unwrap().change, Change::put(expected.to_value()));
    }
    let record = store.get(&ONE.key()).unwrap().change;
    assert_eq!(
        Session::renew(ONE, &draft(&store)).then[..1],
        [TransactionOp::Change { key: ONE.key(), change: record }]
    );
    assert_eq!((store.count_listed(), store.count_leases()), (2, 2));
    std::assert_matches!(*run(&store, &[op(Verb::Lock, "old")]).errors, [(0, OpError::Unmet(_))]);
    assert!(end(&store, None));
    assert_eq!(item(&store, "leader"), Some(Item { session: None, modified: 13, ..leader }));
}

#[test]
fn only_an_envelope_has_attributes() {
    for (json, bytes) in
        [(r#""a\n""#, "a\n"), ("1.0", "1.0"), (r#"{"$text":"a","$locks":1}"#, r#"{"$text":"a","$locks":1}"#)]
    {
        assert_eq!(
            Item::parse(json, 5),
            Item { bytes: bytes.into(), created: 5, modified: 5, ..Item::default() }
        );
    }
    assert_eq!(Item::parse(r#"{"$text" :"a","$created":99}"#, 5).created, 5);
    assert_eq!(Item::parse(r#"{"$text" :"a","$session":1}"#, 5).bytes, b"a");
}

#[test]
fn a_write_that_changes_nothing_keeps_its_index_and_a_failed_one_stores_nothing() {
    let store = Store::new();
    let first = run(&store, &[op(Verb::Set, "k")]).results;
    assert_eq!((first[0].1.created, first[0].1.modified), (1, 1));
    assert_eq!(run(&store, &[op(Verb::Set, "k")]).results, first);
    let failed = run(&store, &[op(Verb::Cas, "k"), op(Verb::Set, "new"), op(Verb::Lock, "k")]).errors;
    assert!(matches!(*failed, [(0, OpError::Unmet(_)), (2, OpError::Invalid(_))]), "{failed:?}");
    assert_eq!(store.highest_version(), 1);
}

#[test]
fn a_large_session_ends_in_steps_and_takes_no_lock_meanwhile() {
    for (behavior, bytes) in [(Behavior::Release, 3_000), (Behavior::Delete, 1)] {
        let store = with_session("10s", behavior, Duration::from_millis(2));
        let keys = Vec::from_iter((0..40).map(|nth| format!("k{nth}")));
        for key in &keys {
            assert_eq!(run(&store, &[Op { bytes: vec![b'x'; bytes], ..op(Verb::Lock, key) }]).errors, []);
        }
        let expired = Some(store.get(&ONE.key()).unwrap().version);
        assert!(!end(&store, expired));
        assert!(renew(&store).is_none());
        std::assert_matches!(*run(&store, &[op(Verb::Lock, "other")]).errors, [(0, OpError::Invalid(_))]);
        assert!((0..keys.len()).any(|_| end(&store, expired)));
        let left = (behavior == Behavior::Release).then_some((None, bytes));
        for key in &keys {
            assert_eq!(item(&store, key).map(|item| (item.session, item.bytes.len())), left);
        }
        assert_eq!(store.count_leases(), keys.len(), "one lock delay for each key");
    }
}

/// Keeps out a lock that outlives its session, because the list in a stored record lacks it.
#[test]
fn a_session_of_format_1_releases_the_locks_that_it_takes_later() {
    let store = stored(FORMAT_1);
    assert_eq!(run(&store, &[op(Verb::Lock, "later")]).errors, []);
    assert!(end(&store, None));
    for key in ["leader", "later"] {
        assert_eq!(item(&store, key).unwrap().session, None, "{key}");
    }
}

#[test]
fn a_lock_writes_its_key_alone_and_a_native_write_frees_it() {
    let store = with_session("", Behavior::Delete, Duration::ZERO);
    for nth in 0..200 {
        let before = store.highest_version();
        assert_eq!(run(&store, &[op(Verb::Lock, &nth.to_string())]).errors, []);
        assert_eq!(store.highest_version() - before, 1);
    }
    // It ends like an envelope of a holder, and is none.
    let change = Change::put(Value::from_json_text(&format!(r#"{{"a":1,"$session":"{ONE}"}}"#)));
    store.apply(&Entry { key: "7".into(), version: store.highest_version() + 1, change });
    assert!((0..20).any(|_| end(&store, None)));
    assert_eq!(store.listed_keys("", 9), ["7"]);
}

#[test]
fn a_copied_envelope_holds_no_lock_once_its_session_has_ended() {
    let (store, other) = (stored(FORMAT_1), SessionId { random: 2, number: 2 });
    commit(&store, &Session::default().create(other));
    store.apply(&Entry {
        key: "copy".into(),
        version: store.highest_version() + 1,
        change: store.get("leader").unwrap().change,
    });
    let lock = [Op { session: other.into(), ..op(Verb::Lock, "copy") }];
    assert_eq!(run(&store, &lock).errors.len(), 1);
    assert!(end(&store, None));
    assert_eq!(run(&store, &lock).errors, []);
}

#[test]
fn the_work_of_a_plan_is_accounted_for() {
    let store = with_session("", Behavior::Release, Duration::ZERO);
    let limits = GroupLimits { body_bytes: 1 << 20, bytes: 8 << 20, ..LIMITS };
    for version in 2..1_002 {
        let change = Change::put(Value::from_json_text("1"));
        store.apply(&Entry { key: version.to_string().into(), version, change });
    }
    let fits =
        |ops: &[Op]| !matches!(*plan(ops, &draft(&store), limits).1.errors, [(_, OpError::TooLarge(_))]);
    assert!(fits(&vec![op(Verb::DeleteTree, ""); 2]) && !fits(&vec![op(Verb::DeleteTree, ""); 128]));
    let large = |bytes| Op { bytes: vec![b'x'; bytes], ..op(Verb::Set, "large") };
    assert!(!fits(&[vec![large(200_000)], vec![op(Verb::Get, "large"); 127]].concat()));
    assert!(!fits(&[large(1 << 20)]));
}

#[test]
fn only_a_session_with_a_ttl_that_was_not_renewed_expires() {
    let store = with_session("10s", Behavior::Release, Duration::ZERO);
    assert!(renew(&store).is_some_and(|session| session.created == 1));
    assert!(end(&store, Some(1)) && session(&store, ONE).is_some_and(|session| session.created == 1));
    assert!(end(&store, Some(2)) && session(&store, ONE).is_none());

    let store = with_session("0s", Behavior::Release, Duration::ZERO);
    assert!(!end(&store, Some(1)) && end(&store, Some(1)));
    assert_eq!(
        store.get(&ONE.key()).map(|held| (held.version, held.change.ttl())),
        Some((2, Ttl::new(Ttl::MAX)))
    );
}

#[test]
fn a_session_lives_twice_its_ttl_and_as_long_again_after_an_outage() {
    let (store, start) = (with_session("10s", Behavior::Release, Duration::ZERO), Instant::now());
    let mut deadlines = Deadlines::of(&store, Ages::default(), start);
    assert_eq!(deadlines.left(&ONE.key(), start), Some(Duration::from_secs(20)));
    let later = start + Duration::from_secs(19);
    deadlines.graces.spare_leases(later, Duration::from_secs(1));
    assert_eq!(deadlines.left(&ONE.key(), later), Some(Duration::from_secs(20)));
    assert_eq!(store.footprint().data, 0);
}

/// Shows G21.
#[test]
fn intents_that_share_a_commit_do_what_they_would_do_one_by_one() {
    use Verb::*;
    let verbs =
        [Set, Cas, Lock, Lock, Lock, Unlock, Get, GetTree, CheckSession, CheckNotExists, Delete, DeleteTree];
    let keys = ["a", "a/1", "a/2", "b"];
    for seed in 0..crate::size::size(15_u64, 150) {
        let (mut rng, store) = (fastrand::Rng::with_seed(seed), Store::new());
        let mut ids = [0, 1].map(|number| SessionId { random: 0, number });
        for _ in 0..20 {
            for id in ids.iter_mut().filter(|id| session(&store, **id).is_none()) {
                id.random += 1;
                commit(&store, &Session::default().create(*id));
            }
            let (mut shared, mut batch) = (draft(&store), Vec::new());
            for _ in 0..10 {
                let (id, kind) = (ids[rng.usize(..2)], rng.u8(..16));
                let random_op = |_| Op {
                    bytes: vec![rng.u8(..2)],
                    session: id.into(),
                    index: shared.version() - rng.u64(..2),
                    ..op(rng.choice(verbs).unwrap(), rng.choice(keys).unwrap())
                };
                let intent = match kind {
                    0 => Intent::EndSession(SessionEnd { id, expired: None }),
                    1 => Intent::RenewSession(id),
                    2 => Intent::DeletePrefix { prefix: "a/".into(), retry: None },
                    _ => Intent::Consul((0..1 + seed % 3).map(random_op).collect()),
                };
                let resolved = intent.resolve(&shared, LIMITS).unwrap();
                let decided =
                    resolved.0.decide(shared.version(), &store.skips, |key| shared.get(key), |_| None);
                decided.unwrap().entries.into_iter().for_each(|entry| shared.apply(entry));
                batch.push((intent, resolved));
            }
            for (intent, resolved) in batch {
                assert_eq!(intent.resolve(&draft(&store), LIMITS).unwrap(), resolved, "seed {seed}");
                commit(&store, &resolved.0);
                if let Some((key, told)) = resolved.1.and_then(|mut report| report.results.pop())
                    && let Some(stored) = item(&store, &key)
                {
                    assert_eq!(
                        (told.created, told.modified),
                        (stored.created, stored.modified),
                        "seed {seed}"
                    );
                }
                for holder in keys.iter().filter_map(|key| item(&store, key)?.session) {
                    assert!(
                        session(&store, holder).is_some(),
                        "seed {seed}: a key stays with an ended session"
                    );
                }
            }
        }
    }
}
