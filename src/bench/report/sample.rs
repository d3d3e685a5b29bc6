//! Made-up reports for tests.

use std::time::Duration;

use super::{Cost, QuorumFigures, Report, Settings, quantiles};
use crate::address::PeerUrl;
use crate::bench::converge::Convergence;
use crate::bench::health::Injected;
use crate::bench::ideal::{Ideal, Uniform};
use crate::bench::load::{Errors, RunLength};
use crate::bench::machine::MachineInfo;
use crate::mode::Mode;
use crate::observe::LatencyRecorder;

/// A thousand writes that took `quorum` to 1000 × `quorum` µs.
pub(super) fn row(quorum: usize) -> QuorumFigures {
    let mut latency = LatencyRecorder::new();
    (1..=1000u64).for_each(|us| latency.record_ns(us * 1000 * quorum as u64));
    QuorumFigures {
        quorum,
        latency: latency.summary(),
        quantiles_us: quantiles(&latency),
        writes_per_s: 12_345.6,
        seconds: 1.0,
        repeats: Vec::new(),
        errors: Errors::default(),
        ideal: Some(Ideal { mean_us: 300.0, p50_us: 400.0, p95_us: 500.0, p99_us: 600.0 }),
        p50_above_ideal_us: Some(-1.5),
        delay: None,
        open_loop: None,
        generator_cpu: Cost::new(Duration::from_millis(10), 1000),
        nodes_cpu: Some(Cost::new(Duration::from_millis(25), 1000)),
        convergence: Convergence::Equal { keys: 100, version: 9, waited_ms: 3.2 },
    }
}

/// The same, with what the leader says of its delays.
pub(super) fn delayed_row(quorum: usize) -> QuorumFigures {
    let delay = Injected {
        count: 5000,
        asked_mean_us: 551.0,
        injected_mean_us: 640.0,
        injected_p50_us_since_start: Some(610.0),
        injected_p99_us_since_start: Some(2300.0),
    };
    QuorumFigures { delay: Some(delay), ..row(quorum) }
}

/// A row without one successful write.
pub(super) fn failed_row(quorum: usize) -> QuorumFigures {
    let mut errors = Errors::default();
    errors.count_one("503 unavailable".into(), "too <few>".into());
    QuorumFigures {
        latency: None,
        quantiles_us: Vec::new(),
        writes_per_s: 0.0,
        errors,
        p50_above_ideal_us: None,
        generator_cpu: Cost::new(Duration::from_millis(10), 0),
        nodes_cpu: None,
        ..row(quorum)
    }
}

pub(in crate::bench) fn report(quorums: Vec<QuorumFigures>) -> Report {
    let node = |nth| PeerUrl::parse(&format!("127.0.0.1:800{nth}")).unwrap();
    let settings = Settings {
        mode: Mode::Quorum,
        durability: None,
        adds_disk: false,
        leader: node(0),
        followers: (1..=5).map(node).collect(),
        is_own_cluster: true,
        time_plan: None,
        repeats: 1,
        length: RunLength::Requests(10_000),
        rate_per_s: None,
        warmup_writes: 300,
        writers: 16,
        keys: 100,
        key_prefix: "bench-".into(),
        value_bytes: 64,
        seed: 1,
        delay: Some(Uniform { min: Duration::from_micros(100), max: Duration::from_millis(1) }),
        request_timeout: Duration::from_secs(10),
        converge_timeout: Duration::from_secs(30),
    };
    let machine = MachineInfo {
        processor: Some("Model <T> & Sons".into()),
        cores: Some(2),
        memory_bytes: Some(8 << 30),
        system: None,
        kernel: Some("Linux 6.1.0".into()),
        architecture: "x86_64",
        load_average_1m: Some(0.25),
        compiler: Some("rustc 1.95.0"),
        build: Some("release"),
        commit: Some("abc1234"),
    };
    Report {
        program: "quorate 0.1.0".into(),
        command: "quorate bench --seed 1".into(),
        began: "2026-01-02T03:04:05Z".into(),
        machine,
        settings,
        quorums,
        disk_quorums: Vec::new(),
        others_cpu_share: Some(0.02),
        is_sampled: false,
        failure: None,
    }
}
