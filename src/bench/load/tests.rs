//! The load against a cluster that only pretends.

use crate::bench::fake::{Fake, FakeReply};
use crate::bench::load::*;

const AT_ONCE: FakeReply = FakeReply::After(Duration::ZERO);
const KEYS: u64 = 10;

fn options(fake: &Fake, clients: usize) -> LoadOptions {
    let host = fake.urls[0].authority().to_owned();
    let workload = Workload::new(KEYS, 64, 1, 1);
    LoadOptions {
        addresses: vec![host.parse().unwrap()],
        clients,
        timeout: Duration::from_secs(10),
        workload,
        request: RequestTemplate::write(&workload, &host, Some(1)),
        read_answer: Box::new(|bytes| quorate_answer(bytes, 1000)),
    }
}

async fn figures(options: LoadOptions, phases: Vec<LoadPhase>) -> Vec<LoadFigures> {
    let run = move |watch: &LoadWatch| {
        let mut load = Load::new(options).map_err(|error| error.to_string())?;
        phases.into_iter().map(|phase| load.run(phase, watch)).collect()
    };
    on_own_thread(Arc::default(), run).await.unwrap()
}

fn closed(requests: u64) -> LoadPhase {
    LoadPhase::closed(RunLength::Requests(requests))
}

#[tokio::test]
async fn each_phase_counts_its_own_requests() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let seen = figures(options(&fake, 4), vec![closed(20), closed(50)]).await;
            assert_eq!(seen.iter().map(|seen| seen.latency.count()).collect::<Vec<_>>(), [20, 50]);
            assert!(seen.iter().all(|seen| seen.errors.count() == 0 && seen.open_loop.is_none()));
            assert!(seen[1].elapsed > Duration::ZERO && seen[1].cpu > Duration::ZERO);
            assert_eq!(fake.writes.load(Ordering::SeqCst), 70);
        },
    )
    .await;
}

#[tokio::test]
async fn a_fill_writes_every_key_once() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let fill = LoadPhase { is_fill: true, ..closed(KEYS) };
            figures(options(&fake, 3), vec![closed(0), fill]).await;
            let store = fake.stores[0].lock();
            assert_eq!((store.version, store.data.len() as u64), (KEYS, KEYS));
        },
    )
    .await;
}

#[tokio::test]
async fn a_duration_ends_a_closed_loop() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let phase = LoadPhase::closed(RunLength::Duration(Duration::from_millis(100)));
            let seen = figures(options(&fake, 2), vec![phase]).await;
            assert!(seen[0].elapsed > Duration::ZERO);
            assert_eq!(seen[0].latency.count(), fake.writes.load(Ordering::SeqCst));
        },
    )
    .await;
}

/// The rest must be sent when the socket takes more, without waiting for an answer that cannot come.
#[tokio::test]
async fn requests_larger_than_the_system_takes_at_once_arrive_whole() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let value_bytes = 6 << 20;
            let mut options = options(&fake, 2);
            options.workload = Workload::new(1, value_bytes, 1, 1);
            options.request = RequestTemplate::write(&options.workload, "x", None);
            let seen = figures(options, vec![closed(4)]).await;
            assert_eq!((seen[0].latency.count(), seen[0].errors.describe()), (4, None));
            let store = fake.stores[0].lock();
            assert_eq!(store.data["bench-0"]["value"].as_str().unwrap().len(), value_bytes);
        },
    )
    .await;
}

#[tokio::test]
async fn errors_are_told_apart_and_are_no_part_of_the_latency() {
    let script = |write| match write {
        0 => FakeReply::Refuse(503, "unavailable"),
        1 | 2 => FakeReply::Refuse(504, "quorum_timeout"),
        3 => FakeReply::Silence,
        4 => FakeReply::Close,
        5 => FakeReply::Lie,
        6 => FakeReply::Babble,
        _ => AT_ONCE,
    };
    Fake::with(0, script, async |fake| {
        let mut options = options(&fake, 1);
        options.timeout = Duration::from_secs(1);
        let seen = figures(options, vec![closed(20)]).await;
        assert_eq!((seen[0].latency.count(), seen[0].errors.count()), (13, 7));
        let told = seen[0].errors.describe().unwrap();
        for kind in [
            "1 × 503 unavailable",
            "2 × 504 quorum_timeout",
            "1 × timeout",
            "1 × connection lost",
            "1 × response without success",
            "1 × response not understood",
            "the first: 503 unavailable: on purpose",
        ] {
            assert!(told.contains(kind), "{kind} is not in {told}");
        }
        // The silent one alone took a second.
        assert!(seen[0].latency.max().unwrap() < Duration::from_secs(1));
    })
    .await;
}

#[tokio::test]
async fn nobody_listening_is_an_error_and_no_hang() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let options = LoadOptions { addresses: vec![address], ..options(&fake, 2) };
            let seen = figures(options, vec![closed(4)]).await;
            assert_eq!((seen[0].latency.count(), seen[0].errors.count()), (0, 4));
            assert!(seen[0].errors.describe().unwrap().starts_with("4 × connection refused"));
        },
    )
    .await;
}

/// Keeps out coordinated omission: with one client and one stall, the requests that were due during the stall are
/// slow too, though each of them is answered at once when it is sent.
#[tokio::test]
async fn an_open_loop_counts_the_wait_of_writes_that_a_stall_held_up() {
    let stall = Duration::from_millis(100);
    let script = move |write| if write == 10 { FakeReply::After(stall) } else { AT_ONCE };
    Fake::with(0, script, async |fake| {
        let phase = LoadPhase { rate: Some(1000.0), ..closed(200) };
        let open = figures(options(&fake, 1), vec![phase]).await.remove(0);
        // About 100 of 200 were due during the stall, the later the shorter was their wait.
        let late = open.latency.quantile(0.7).unwrap();
        assert!(late > Duration::from_millis(20), "{late:?}");
        let open_loop = open.open_loop.unwrap();
        assert!(open_loop.max_lag_us >= 80_000.0 && open_loop.not_begun == 0, "{open_loop:?}");

        fake.writes.store(0, Ordering::SeqCst);
        let closed = figures(options(&fake, 1), vec![closed(200)]).await.remove(0);
        let late = closed.latency.quantile(0.7).unwrap();
        assert!(late < stall / 2, "a closed loop does not see it: {late:?}");
        assert!(closed.latency.max().unwrap() >= stall);
    })
    .await;
}

#[tokio::test]
async fn a_rate_that_cannot_be_held_is_reported_and_ends_in_time() {
    let script = |_| FakeReply::After(Duration::from_millis(10));
    Fake::with(0, script, async |fake| {
        let length = RunLength::Duration(Duration::from_millis(200));
        let phase = LoadPhase { rate: Some(2000.0), ..LoadPhase::closed(length) };
        let seen = figures(options(&fake, 2), vec![phase]).await.remove(0);
        let open_loop = seen.open_loop.unwrap();
        assert!(!open_loop.is_held);
        // On a busy machine an answer may come too late.
        assert_eq!(open_loop.not_begun + seen.latency.count() + seen.errors.count(), 400);
        assert!(open_loop.not_begun > 300 && open_loop.begun_per_s < 400.0, "{open_loop:?}");
    })
    .await;
}

#[tokio::test]
async fn an_open_loop_does_not_run_ahead_of_its_schedule() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let phase = LoadPhase { rate: Some(500.0), ..closed(101) };
            let seen = figures(options(&fake, 4), vec![phase]).await.remove(0);
            let open_loop = seen.open_loop.unwrap();
            assert!(seen.elapsed >= Duration::from_millis(200), "{:?}", seen.elapsed);
            assert!(open_loop.begun_per_s <= 500.0 && open_loop.not_begun == 0, "{open_loop:?}");
            assert_eq!(seen.latency.count(), 101);
        },
    )
    .await;
}

#[tokio::test]
async fn a_load_that_is_dropped_stops() {
    Fake::with(
        0,
        |_| AT_ONCE,
        async |fake| {
            let options = options(&fake, 2);
            let watch = Arc::new(LoadWatch::default());
            let endless = LoadPhase::closed(RunLength::Duration(Duration::from_secs(3600)));
            let run = move |watch: &LoadWatch| {
                Load::new(options).map_err(|error| error.to_string())?.run(endless, watch)
            };
            let has_begun = async {
                while watch.done.load(Ordering::SeqCst) == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                _ = on_own_thread(watch.clone(), run) => panic!("it ended"),
                () = has_begun => {}
            }
            // The load's thread lets go of what it shares when it is gone.
            let is_gone = async {
                while Arc::strong_count(&watch) > 1 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), is_gone).await.expect("the load goes on");
        },
    )
    .await;
}
