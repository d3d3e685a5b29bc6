use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::store::{
    Ages, Change, Deadlines, Entry, GroupLimits, Key, Store, Transaction, TransactionOp, TransactionOutcome,
    Ttl, Value,
};

const LIMITS: GroupLimits = GroupLimits { bytes: 16 << 10, keys: 64 };
const ONE: SessionId = SessionId { random: 1, number: 1 };

fn commit(store: &Store, transaction: &Transaction) -> TransactionOutcome {
    let resolved = transaction.resolve(store, LIMITS).unwrap();
    assert!(resolved.size_bytes() <= LIMITS.bytes && resolved.then.len() <= LIMITS.keys);
    let decided =
        resolved.decide(store.highest_version(), &store.skips, |key| store.get(key), |_| None).unwrap();
    decided.entries.iter().for_each(|entry| assert!(store.apply(entry)));
    decided.outcome
}

fn run(store: &Store, ops: &[Op]) -> Plan {
    let mut plan = Plan::new(ops, store, LIMITS.bytes).unwrap();
    let outcome = commit(store, &plan.transaction);
    assert!(outcome.succeeded);
    plan.settle(&outcome);
    plan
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
    commit(&store, &session.create(ONE, &store).unwrap());
    store
}

fn end(store: &Store, expired: Option<u64>) -> bool {
    SessionEnd::is_over(&commit(store, &Transaction::end_session(SessionEnd { id: ONE, expired })))
}

#[test]
fn the_records_of_format_1_are_read_and_written_alike() {
    #[derive(serde::Deserialize)]
    struct Line {
        key: Key,
        version: u64,
        ttl: Option<String>,
        value: Value,
    }
    let store = Store::new();
    for line in include_str!("../../../tests/fixtures/formats/consul-1.jsonl").lines() {
        let Line { key, version, ttl, value } = serde_json::from_str(line).unwrap();
        store.apply(&Entry {
            key,
            version,
            change: Change::Put { value, ttl: ttl.map(|ttl| Ttl::parse(&ttl).unwrap()) },
        });
    }
    let leader =
        Item { bytes: b"pg0".into(), flags: u64::MAX, session: Some(ONE), locks: 2, created: 7, modified: 9 };
    let state = Item { bytes: vec![0x1f, 0x8b, 0xff], created: 4, modified: 10, ..Item::default() };
    for (key, expected) in [("leader", &leader), ("state", &state)] {
        assert_eq!(item(&store, key).as_ref(), Some(expected));
        assert_eq!(store.get(key).unwrap().change, Change::put(expected.to_value()));
    }
    let record = store.get(&ONE.key()).unwrap().change;
    assert_eq!(
        Session::renew(ONE, &store).0.then,
        [TransactionOp::Change { key: ONE.key(), change: record }]
    );
    assert_eq!((store.count_listed(), store.count_leases()), (2, 2));
    assert!(matches!(*run(&store, &[op(Verb::Lock, "old")]).errors, [(0, OpError::Unmet(_))]));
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
        assert!(Session::renew(ONE, &store).1.is_none());
        assert!(matches!(*run(&store, &[op(Verb::Lock, "other")]).errors, [(0, OpError::Invalid(_))]));
        assert!((0..keys.len()).any(|_| end(&store, expired)));
        let left = (behavior == Behavior::Release).then_some((None, bytes));
        for key in &keys {
            assert_eq!(item(&store, key).map(|item| (item.session, item.bytes.len())), left);
        }
        assert_eq!(store.count_leases(), keys.len(), "one lock delay for each key");
    }
}

#[test]
fn the_list_of_held_keys_drops_released_ones_and_has_a_limit() {
    let store = with_session("", Behavior::Release, Duration::ZERO);
    let key = |nth: usize| format!("{nth:0500}");
    for nth in 0..20 {
        assert_eq!(run(&store, &[op(Verb::Lock, &key(nth)), op(Verb::Unlock, &key(nth))]).errors, []);
    }
    assert_eq!(run(&store, &[0, 1, 2, 3].map(|nth| op(Verb::Lock, &key(nth)))).errors, []);
    assert!(Plan::new(&[op(Verb::Lock, &key(4))], &store, LIMITS.bytes).is_err());
}

#[test]
fn a_copied_envelope_holds_no_lock_once_its_session_has_ended() {
    let (store, other) =
        (with_session("", Behavior::Release, Duration::ZERO), SessionId { random: 2, number: 2 });
    commit(&store, &Session::default().create(other, &store).unwrap());
    run(&store, &[op(Verb::Lock, "k")]);
    store.apply(&Entry {
        key: "copy".into(),
        version: store.highest_version() + 1,
        change: store.get("k").unwrap().change,
    });
    let lock = [Op { session: other.into(), ..op(Verb::Lock, "copy") }];
    assert_eq!(run(&store, &lock).errors.len(), 1);
    assert!(end(&store, None));
    assert_eq!(run(&store, &lock).errors, []);
}

#[test]
fn the_work_of_a_plan_and_the_size_of_a_record_are_accounted_for() {
    let (store, bytes_max) = (with_session("", Behavior::Release, Duration::ZERO), 1 << 20);
    for version in 2..1_002 {
        let change = Change::put(Value::from_json_text("1"));
        store.apply(&Entry { key: version.to_string().into(), version, change });
    }
    let trees = |count| Plan::new(&vec![op(Verb::DeleteTree, ""); count], &store, bytes_max);
    assert!(trees(2).is_ok() && trees(128).is_err());
    let large = Op { bytes: vec![b'x'; 200_000], ..op(Verb::Set, "large") };
    assert!(
        Plan::new(&[vec![large], vec![op(Verb::Get, "large"); 127]].concat(), &store, bytes_max).is_err()
    );

    let locks =
        Plan::new(&[0, 1, 2, 3].map(|nth| op(Verb::Lock, &format!("{nth:01000}"))), &store, bytes_max);
    let Some(TransactionOp::Change { key, change }) = locks.unwrap().transaction.then.pop() else { panic!() };
    assert!(key == ONE.key() && crate::store::data_bytes(&key, &change) > 1_900);
}

#[test]
fn only_a_session_with_a_ttl_that_was_not_renewed_expires() {
    let store = with_session("10s", Behavior::Release, Duration::ZERO);
    commit(&store, &Session::renew(ONE, &store).0);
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

/// Plans are made, wait for a random time while others are committed, and are then committed themselves.
#[test]
fn a_stale_plan_that_succeeds_does_what_a_fresh_one_would() {
    use Verb::*;
    let verbs =
        [Set, Cas, Lock, Lock, Lock, Unlock, Get, GetTree, CheckSession, CheckNotExists, Delete, DeleteTree];
    let seeds = crate::size::size(15_u64, 300);
    let (keys, mut stale_successes) = (["a", "a/1", "a/2", "b"], 0);
    for seed in 0..seeds {
        let (mut rng, store) = (fastrand::Rng::with_seed(seed), Store::new());
        let mut ids = [0, 1].map(|number| SessionId { random: 0, number });
        let mut waiting = Vec::new();
        for _ in 0..200 {
            let id = &mut ids[rng.usize(..2)];
            if session(&store, *id).is_none() {
                id.random += 1;
                commit(&store, &Session::default().create(*id, &store).unwrap());
            }
            let mut random_op = |_| Op {
                bytes: vec![rng.u8(..2)],
                session: (*id).into(),
                ..op(rng.choice(verbs).unwrap(), rng.choice(keys).unwrap())
            };
            let ops = Vec::from_iter((0..1 + seed % 3).map(&mut random_op));
            waiting.push(match rng.u8(..8) {
                0 => (SessionEnd { id: *id, expired: None }.step(&store, LIMITS.bytes, LIMITS.keys), None),
                _ => {
                    let plan = Plan::new(&ops, &store, LIMITS.bytes).unwrap();
                    (plan.transaction.clone(), Some((ops, plan, store.highest_version())))
                }
            });
            if waiting.len() < 4 {
                continue;
            }
            let (transaction, planned) = waiting.swap_remove(rng.usize(..4));
            let before = store.highest_version();
            let fresh = planned.as_ref().map(|(ops, ..)| Plan::new(ops, &store, LIMITS.bytes).unwrap());
            if commit(&store, &transaction).succeeded
                && let Some(((_, stale, planned_at), fresh)) = planned.zip(fresh)
            {
                stale_successes += usize::from(planned_at < before);
                // A record may list keys that are no longer held.
                let effect = |plan: Plan| {
                    let changes =
                        plan.transaction.then.into_iter().filter(|change| keys.contains(&&**change.key()));
                    (Vec::from_iter(changes), plan.results, plan.errors)
                };
                assert_eq!(effect(stale), effect(fresh), "seed {seed}");
            }
            for holder in keys.iter().filter_map(|key| item(&store, key)?.session) {
                assert!(session(&store, holder).is_some(), "seed {seed}: a key stays with an ended session");
            }
        }
    }
    assert!(stale_successes as u64 > 10 * seeds, "{stale_successes}");
}
