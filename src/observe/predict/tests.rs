//! Whole predictions: their figures against brute force, their JSON, and rows that no leader would make.

use fastrand::Rng;
use proptest::prelude::*;

use super::recommend::Slo;
use super::simulation::{SimulatedLoad, recorded, rows};
use super::*;
use crate::mode::{Durability, Mode};
use crate::observe::rows::{FollowerTimes, Probe, decode, encode};
use crate::size::size;

fn question(times_ms: &[f64]) -> Question {
    Question { times_ms: times_ms.to_vec(), ..Question::default() }
}

/// Rows as a fault or a bad file may have them: instants out of order, infinite, zero, as late as can be.
fn strange_rows(seed: u64) -> Vec<Arc<Row>> {
    let mut rng = Rng::with_seed(seed);
    let followers = [0, 1, 2, 5, 64][rng.usize(0..5)];
    let count = rng.usize(0..600);
    let limit = [1, 10, 10_000, u64::MAX][rng.usize(0..4)];
    let lost = rng.f64() * rng.f64();
    let mode = if rng.bool() { Mode::Quorum } else { Mode::Raft };
    let row = |version| {
        let maybe = |rng: &mut Rng, at_us: u64| (rng.f64() >= lost).then_some(at_us);
        let instant = |rng: &mut Rng| rng.u64(..=limit);
        let times = |follower, rng: &mut Rng| {
            let (sent_us, ack_us, bounds_us) = (instant(rng), instant(rng), [instant(rng), instant(rng)]);
            FollowerTimes {
                node_id: format!("f{follower}").into(),
                delay_us: instant(rng),
                sent_us: maybe(rng, sent_us),
                visible_us: (rng.f64() >= lost).then_some(bounds_us),
                ack_us: maybe(rng, ack_us),
                synced_us: None,
                batch: maybe(rng, 1),
            }
        };
        let (answered_us, commit_us) = (instant(&mut rng), instant(&mut rng));
        Arc::new(Row {
            version,
            key: format!("{}", version % 2).into(),
            bytes: 0,
            mode,
            durability: None,
            arrived_us: instant(&mut rng),
            quorum: rng.usize(0..followers + 2),
            timeout_us: instant(&mut rng),
            answered_us: maybe(&mut rng, answered_us),
            commit_us: maybe(&mut rng, commit_us),
            followers: (0..followers).map(|follower| times(follower, &mut rng)).collect(),
            probes: (0..rng.usize(0..3))
                .map(|_| Probe {
                    follower: format!("f{}", rng.usize(0..7)).into(),
                    t_us: 1000,
                    sent_us: instant(&mut rng),
                    seen_us: instant(&mut rng),
                    stale: rng.bool(),
                })
                .collect(),
        })
    };
    (0..count as u64).map(row).collect()
}

/// The share of stale reads `after_us` after the answer, by looking at all sets of `r` followers that a read may ask.
fn stale_by_counting(rows: &[Arc<Row>], quorum: usize, r: usize, after_us: u64) -> f64 {
    let mut reads = Vec::new();
    for row in rows {
        let Some(answered_us) = row.kth_ack_us(quorum).filter(|at_us| *at_us <= row.timeout_us) else {
            continue;
        };
        let misses = |times: &FollowerTimes| {
            let visible_us = times.visible_us.map(|[from_us, until_us]| (from_us + until_us) / 2);
            visible_us.is_none_or(|visible_us| visible_us > answered_us + after_us)
        };
        let missing: Vec<bool> = row.followers.iter().map(misses).collect();
        for asked in (0_u32..1 << missing.len()).filter(|asked| asked.count_ones() as usize == r) {
            reads.push((0..missing.len()).all(|follower| asked >> follower & 1 == 0 || missing[follower]));
        }
    }
    reads.iter().filter(|is_stale| **is_stale).count() as f64 / reads.len() as f64
}

fn check_by_counting(seed: u64, r: usize) {
    let rows = rows(&SimulatedLoad::new(8), 2000, seed);
    let prediction = predict(&rows, &Question { r, ..question(&[0.0, 0.3]) });
    assert_eq!((prediction.n, prediction.rows, prediction.quorums.len()), (5, 2000, 5));
    for answer in &prediction.quorums {
        let mut latencies_us: Vec<_> =
            rows.iter().map(|row| row.kth_ack_us(answer.quorum).unwrap()).collect();
        latencies_us.sort_unstable();
        let quantile_ms = |rank: usize| Some(latencies_us[rank - 1] as f64 / 1e3);
        let values = [answer.p50_ms, answer.p95_ms, answer.p99_ms].map(|band| band.map(|band| band.value));
        assert_eq!(values, [quantile_ms(1000), quantile_ms(1900), quantile_ms(1980)]);
        let kth_delay_us = |row: &Arc<Row>| {
            let mut delays_us: Vec<_> = row.followers.iter().map(|times| times.delay_us).collect();
            delays_us.sort_unstable();
            delays_us[answer.quorum - 1]
        };
        let mut delays_us: Vec<_> = rows.iter().map(kth_delay_us).collect();
        delays_us.sort_unstable();
        assert_eq!(answer.ideal_p50_ms, Some(delays_us[999] as f64 / 1e3));
        for (stale, after_us) in answer.stale.iter().zip([0, 300]) {
            assert!((stale.p - stale_by_counting(&rows, answer.quorum, r, after_us)).abs() < 1e-4);
            assert!(stale.clock_low <= stale.p && stale.p <= stale.clock_high, "{stale:?}");
        }
        // 99 % of the reads are fresh from then on, and not a microsecond earlier.
        let fresh_us = (answer.fresh_99_ms.unwrap() * 1e3).round() as u64;
        assert!(stale_by_counting(&rows, answer.quorum, r, fresh_us) <= 0.01);
        assert!(fresh_us == 0 || stale_by_counting(&rows, answer.quorum, r, fresh_us - 1) > 0.01);
        assert_eq!(answer.losses_survived, answer.quorum);
    }
    assert_eq!(prediction.quorums[4].copies_at_answer, Some(6.0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(size(4, 16)))]

    #[test]
    fn figures_match_counting(seed: u64, r in 1_usize..=5) {
        check_by_counting(seed, r);
    }
}

#[test]
fn a_file_of_rows_gives_the_same_digits() {
    let rows = rows(&SimulatedLoad { quorums: vec![3, 2], ..SimulatedLoad::new(8) }, 1000, 1);
    let file: String = rows.iter().map(|row| encode(row).unwrap()).collect();
    let what_if = vec!["follower3:delay=5ms..9ms".parse().unwrap(), "follower2:down".parse().unwrap()];
    for question in [question(&[0.0, 5.0]), Question { what_if, ..question(&[0.0]) }] {
        let answer = |rows: &[Arc<Row>]| serde_json::to_string(&predict(rows, &question)).unwrap();
        assert_eq!(answer(&rows), answer(&decode(&file).unwrap()));
    }
}

#[test]
fn the_clients_side_only_adds_fields() {
    let (rows, cycles_us) = recorded(&SimulatedLoad::new(8), 1000, 1);
    let question = Question { what_if: vec!["follower2:down".parse().unwrap()], ..question(&[0.0]) };
    let mut json = serde_json::to_value(outlook(&rows, Some(&cycles_us), &question)).unwrap();
    assert_eq!(json.as_object_mut().unwrap().remove("saturated"), Some(false.into()));
    for quorum in json["quorums"].as_array_mut().unwrap() {
        let client = quorum.as_object_mut().unwrap().remove("client_p50_ms");
        assert_eq!(client.is_some(), quorum["quorum"] != 5, "{quorum}");
    }
    assert_eq!(json, serde_json::to_value(predict(&rows, &question)).unwrap());
}

#[test]
fn a_probe_is_expected_to_miss_the_messages_that_leave_after_it() {
    let mut load = SimulatedLoad::new(8);
    load.delays_us[4] = 3000.0..4000.0;
    let rows = rows(&load, 1000, 1);
    let expected = |quorum, follower, sent_ms| expected_of_probe(&rows, quorum, follower, sent_ms);
    assert_eq!([0.0, 5.0].map(|sent_ms| expected(3, "follower5", sent_ms)), [Some(1.0), Some(0.0)]);
    assert_eq!((expected(5, "follower5", 0.0), expected(3, "nobody", 0.0)), (Some(0.0), None));
    // One of the four fast followers is not in the quorum, but some of its messages are in flight.
    let fast = expected(3, "follower1", 0.0).unwrap();
    assert!((0.05..0.22).contains(&fast), "{fast}");
    assert_eq!(expected_of_probe(&rows[..5], 3, "follower1", 0.0), None);
}

#[test]
fn the_json_has_the_documented_members() {
    let rows = rows(&SimulatedLoad::new(8), 1000, 1);
    let members = |prediction: &Prediction| {
        let json = serde_json::to_value(prediction).unwrap();
        json.as_object().unwrap().keys().cloned().collect::<Vec<_>>().join(" ")
    };
    let all = "calibration n n_eff quorums r rows since_regime_s window_s";
    assert_eq!(members(&predict(&rows, &question(&[0.0]))), all);
    let supposed = Question { what_if: vec!["follower2:down".parse().unwrap()], ..question(&[0.0]) };
    let answer = predict(&rows, &supposed);
    assert_eq!(members(&answer), all.replace("n n_eff", "if n n_eff"));
    assert_eq!(serde_json::to_value(&answer).unwrap()["if"][0], "follower2:down");
    let last = serde_json::to_value(&answer.quorums[4]).unwrap();
    assert_eq!(last["not_in_time"]["value"], 1.0);
    assert_eq!(last["p50_ms"], serde_json::Value::Null);
    assert_eq!((last["stale"].as_array().unwrap().len(), &last["measured"]), (0, &serde_json::Value::Null));
}

#[test]
fn a_message_says_why_nothing_is_predicted() {
    let message = |rows: &[Arc<Row>], question: &Question| {
        let prediction = predict(rows, question);
        assert!(prediction.quorums.is_empty());
        prediction.message.unwrap()
    };
    assert_eq!(message(&[], &question(&[])), "0 writes have been recorded, and 200 are needed.");
    let few = rows(&SimulatedLoad { round_trip_us: (3000.0, 2000.0), ..SimulatedLoad::new(64) }, 1000, 1);
    assert_eq!(message(&few[..1], &question(&[])), "1 write has been recorded, and 200 are needed.");
    assert_eq!(message(&few[..199], &question(&[])), "199 writes have been recorded, and 200 are needed.");
    let other = Question { follower: Some("f9".into()), ..question(&[]) };
    let names = "follower1, follower2, follower3, follower4, follower5";
    assert_eq!(message(&few, &other), format!("No follower is named \"f9\": there are {names}."));
}

#[test]
fn dependent_rows_give_wide_bands() {
    let load = SimulatedLoad { round_trip_us: (3000.0, 2000.0), ..SimulatedLoad::new(64) };
    let prediction = predict(&rows(&load, 1000, 1), &question(&[0.0]));
    assert!(prediction.n_eff < ROWS_MIN && prediction.quorums.len() == 5, "{prediction:?}");
    for quorum in prediction.quorums {
        let (p50, p99) = (quorum.p50_ms.unwrap(), quorum.p99_ms.unwrap());
        assert!(p50.high.unwrap() - p50.low > 0.05 * p50.value, "{p50:?}");
        assert_eq!(p99.high, None, "so few independent rows do not bound the tail");
    }
}

#[test]
fn a_hiccup_at_the_end_of_a_load_leaves_a_prediction() {
    let stalled = SimulatedLoad { delays_us: vec![5000.0..6000.0; 5], ..SimulatedLoad::new(8) };
    let rows = [rows(&SimulatedLoad::new(8), 2000, 1), rows(&stalled, 100, 2)].concat();
    let prediction = predict(&rows, &question(&[0.0]));
    assert_eq!((prediction.rows, &prediction.message), (ROWS_MIN, &None));
    let p50 = prediction.quorums[2].p50_ms.unwrap();
    assert!(p50.low < 1.0 && p50.high > Some(5.0), "the band holds both regimes: {p50:?}");
}

#[test]
fn only_rows_of_the_same_kind_are_used() {
    let three_followers = SimulatedLoad { delays_us: vec![100.0..1000.0; 3], ..SimulatedLoad::new(8) };
    let rows = [rows(&SimulatedLoad::new(8), 500, 1), rows(&three_followers, 1000, 2)].concat();
    let all = predict(&rows, &question(&[0.0]));
    assert_eq!((all.n, all.rows, all.since_regime_s), (3, 1000, None));
    let some = predict(&rows, &Question { prefix: Some("key/3".into()), ..question(&[0.0]) });
    assert_eq!(some.rows, 100);
}

#[test]
fn a_read_at_one_follower_knows_only_that_one() {
    let mut load = SimulatedLoad::new(8);
    load.delays_us[4] = 3000.0..4000.0;
    let rows = rows(&load, 2000, 1);
    let stale = |follower: &str| {
        let question = Question { r: 3, follower: Some(follower.into()), ..question(&[1.0]) };
        let prediction = predict(&rows, &question);
        assert_eq!(prediction.r, 1);
        prediction.quorums[2].stale[0].p
    };
    assert_eq!(stale("follower5"), 1.0);
    assert!(stale("follower1") < 0.01);
}

#[test]
fn raft_quorums_below_the_majority_cost_the_same() {
    let mut rows = rows(&SimulatedLoad::new(8), 1000, 1);
    for row in &mut rows {
        // Of six nodes, the leader and three followers are a majority.
        let commit_us = row.kth_ack_us(3);
        let row = Arc::make_mut(row);
        (row.mode, row.commit_us) = (Mode::Raft, commit_us);
    }
    let prediction = predict(&rows, &question(&[]));
    assert!(prediction.note.is_some_and(|note| note.contains("majority")));
    let quorums = prediction.quorums;
    assert_eq!(quorums[0].p50_ms, quorums[2].p50_ms);
    assert!(quorums[2].p50_ms.unwrap().value < quorums[3].p50_ms.unwrap().value);
    assert!(quorums.iter().all(|answer| answer.losses_survived == 2));
}

#[test]
fn more_followers_read_means_fewer_stale_reads() {
    let rows = rows(&SimulatedLoad::new(8), 2000, 1);
    let stale = |r| predict(&rows, &Question { r, ..question(&[0.0]) }).quorums[0].stale[0].p;
    assert!((1..5).all(|r| stale(r) > stale(r + 1)));
    // One of all five has acknowledged the write.
    assert_eq!((stale(5), stale(99)), (0.0, 0.0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(size(24, 256)))]

    #[test]
    fn no_row_makes_it_panic(seed: u64, r in 0usize..70, t_ms: f64, follower in 0usize..6) {
        let rows = strange_rows(seed);
        let what_if = match follower {
            0 => vec!["f0:delay=0..18446744073s".parse().unwrap()],
            1 => vec!["f0:down".parse().unwrap(), "f1:delay=1ms".parse().unwrap()],
            _ => Vec::new(),
        };
        let follower = (follower == 2).then(|| "f1".to_owned());
        let question = Question { r, times_ms: vec![0.0, t_ms], follower, what_if, ..Question::default() };
        let prediction = predict(&rows, &question);
        for answer in &prediction.quorums {
            let shares = answer.stale.iter().flat_map(|stale| [stale.low, stale.p, stale.high, stale.clock_low, stale.clock_high]);
            for share in shares.chain([answer.not_in_time.low, answer.not_in_time.value, answer.not_in_time.high]) {
                prop_assert!((0.0..=1.0).contains(&share), "{answer:?}");
            }
        }
        let cycles_us: Vec<_> = rows.iter().map(|row| row.commit_us).collect();
        for band in outlook(&rows, Some(&cycles_us), &question).quorums.iter().filter_map(|one| one.client_p50_ms) {
            prop_assert!(0.0 <= band.low && band.low <= band.high.unwrap_or(f64::MAX), "{band:?}");
        }
        prop_assert!(expected_of_probe(&rows, r, "f1", t_ms).is_none_or(|share| (0.0..=1.0).contains(&share)));
        recommend(&rows, Some(Durability::Disk), &Slo { max_stale: 0.1, t_ms, r, p99_ms: t_ms }, r, false);
    }
}
