//! `/metrics`: what Prometheus collects. All values are read from where they are kept anyway when somebody asks: no code has to
//! register a metric or write to one.

mod format;

mod memory;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::predict::{self, PredictionResponse};
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::state::counters::Traffic;
use crate::machine::hash_check::Findings;
use crate::observe::predict::Outlook;
use crate::observe::{BucketCounts, DurationBuckets, Observer};
use crate::replication::status::{ClusterView, MemberStatus, ModeStatus, NodeState, NodeView, Role};
use crate::security::SecurityStatus;
use crate::storage::StorageStatus;

/// How long a scrape waits for the system's answer about the data folder.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The labels of a metric: names and values.
type Labels = Vec<(&'static str, String)>;

/// The value of one metric.
#[derive(Debug)]
enum MetricValue {
    /// It only grows.
    Counter(f64),
    /// It goes up and down.
    Gauge(f64),
    /// Durations or sizes.
    Histogram(Histogram),
    /// The same, counted already.
    Buckets(BucketCounts),
    /// Labels alone.
    Info,
}

/// Metrics of one name.
#[derive(Debug)]
struct Family {
    /// Without `_total` and `_info`.
    name: &'static str,
    help: &'static str,
    samples: Vec<(Labels, MetricValue)>,
}

/// Everything, as it was when it was asked for.
#[derive(Debug)]
struct Families(Vec<Family>);

/// Metrics of this node in Prometheus's text format, or as OpenMetrics if `Accept` names it.
///
/// `quorate_keys` and `quorate_leases` count this node's own copy. The latter includes Consul's sessions and lock delays.
#[utoipa::path(get, path = "/metrics", tag = "cluster",
    responses(
        (status = 200, description = "Metrics as text",
            content((String = "text/plain"), (String = "application/openmetrics-text"))),
        (status = 500, description = "`internal`: they cannot be written"),
    ))]
pub(crate) async fn metrics(State(api): State<Arc<Api>>, headers: HeaderMap) -> Result<Response, ApiError> {
    // A leader adds what it predicts. That takes milliseconds, and not on this thread.
    let prediction = predict::for_page(&api).await;
    let storage = read_storage(&api).await;
    let text = render(&api, prediction.map(PredictionResponse::into_content), storage);
    Ok(format::negotiate(&headers, text?))
}

/// Asks the system about the data folder. A disk may hang: then its metrics are left out, and one thread at most waits for it.
async fn read_storage(api: &Arc<Api>) -> Option<StorageStatus> {
    let read = async {
        let place = api.storage_readings.clone().acquire_owned().await.ok()?;
        let (done, read) = oneshot::channel();
        let api = api.clone();
        let work = move || {
            // Whoever asked may have given up.
            let _ = done.send(api.replication.storage());
            drop(place);
        };
        thread::Builder::new().name("storage".into()).spawn(work).ok()?;
        read.await.ok()?
    };
    timeout(STORAGE_TIMEOUT, read).await.ok()?
}

fn render(
    api: &Api,
    prediction: Option<Outlook>,
    storage_status: Option<StorageStatus>,
) -> Result<String, ApiError> {
    let status = api.replication.status();
    let mut families = requests(&api.traffic);
    // Alerts count the followers that are up against the write quorum.
    families.extend(cluster(&status.without_replicas(), &api.observer));
    families.extend(read_replicas(&Vec::from_iter(status.followers().filter(|node| node.is_replica))));
    families.extend(memory::families(api));
    let waits =
        [("small", &api.turns.small.waits), ("bulk", &api.turns.bulk.waits), ("bodies", &api.bodies.waits)];
    families.push(Family::new(
        "quorate_turn_wait_seconds",
        "Waits of small requests and of bulk work for a turn that was not free, and of large bodies for their budget",
        waits.map(|(queue, waits)| (vec![("queue", queue.to_owned())], MetricValue::Histogram(waits.0.clone()))).into(),
    ));
    families.extend(state_hashes(&api.machine.hash_check.findings()));
    families.extend(api.security.status().into_iter().flat_map(security));
    families.extend(latencies(&api.observer));
    families.extend(storage_status.into_iter().flat_map(storage));
    // Only the leader writes backups, and looks at those that are there.
    let backups = api.backups.folder_state().interval_and_age().filter(|_| status.role == Role::Leader);
    families.extend(backups.into_iter().flat_map(|(interval, age)| backup_ages(interval, age)));
    families.extend(prediction.map(|prediction| staleness(&prediction)));
    families.extend(process().unwrap_or_default());
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    families.push(Family::new(
        "quorate_build",
        "The version of the program",
        vec![(version, MetricValue::Info)],
    ));
    let protocol = api.replication.versions().own().protocol;
    families.push(Family::gauge(
        "quorate_protocol",
        "The protocol that this node speaks with other nodes",
        protocol,
    ));
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Families(families)));
    let mut text = String::with_capacity(16 << 10);
    encode(&mut text, &registry).map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
    Ok(text)
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for family in self.0.iter().filter(|family| !family.samples.is_empty()) {
            let kind = match family.samples[0].1 {
                MetricValue::Counter(_) => MetricType::Counter,
                MetricValue::Gauge(_) => MetricType::Gauge,
                MetricValue::Histogram(_) | MetricValue::Buckets(_) => MetricType::Histogram,
                MetricValue::Info => MetricType::Info,
            };
            let mut metric = encoder.encode_descriptor(family.name, family.help, None, kind)?;
            for (labels, sample) in &family.samples {
                match (sample, labels.is_empty()) {
                    (MetricValue::Info, _) => metric.encode_info(labels)?,
                    // A metric without labels is the only one of its name.
                    (_, true) => {
                        sample.encode(metric)?;
                        break;
                    }
                    (_, false) => sample.encode(metric.encode_family(labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl MetricValue {
    fn encode(&self, mut metric: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        match self {
            MetricValue::Counter(value) => metric.encode_counter::<NoLabelSet, f64, f64>(value, None),
            MetricValue::Gauge(value) => metric.encode_gauge(value),
            MetricValue::Histogram(histogram) => histogram.encode(metric),
            MetricValue::Buckets(BucketCounts { sum, count, buckets }) => {
                metric.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
            }
            // Its labels are its value.
            MetricValue::Info => Ok(()),
        }
    }
}

impl Family {
    fn new(name: &'static str, help: &'static str, samples: Vec<(Labels, MetricValue)>) -> Family {
        Family { name, help, samples }
    }

    fn counter(name: &'static str, help: &'static str, value: u64) -> Family {
        Family::new(name, help, vec![(Labels::new(), MetricValue::Counter(value as f64))])
    }

    fn gauge(name: &'static str, help: &'static str, value: impl Into<f64>) -> Family {
        Family::new(name, help, vec![(Labels::new(), MetricValue::Gauge(value.into()))])
    }

    fn histogram(name: &'static str, help: &'static str, histogram: &Histogram) -> Family {
        Family::new(name, help, vec![(Labels::new(), MetricValue::Histogram(histogram.clone()))])
    }
}

fn requests(traffic: &Traffic) -> Vec<Family> {
    let (mut counts, mut durations) = (Vec::new(), Vec::new());
    for route in traffic.by_route() {
        let label = || ("route", route.path.clone());
        for (status, count) in route.by_status() {
            counts.push((vec![label(), ("code", status.to_string())], MetricValue::Counter(count as f64)));
        }
        durations.push((vec![label()], MetricValue::Histogram(route.durations.0.clone())));
    }
    let refusals = traffic
        .refusals()
        .map(|(reason, count)| (vec![("reason", reason.to_string())], MetricValue::Counter(count as f64)));
    vec![
        Family::new("quorate_http_requests", "Requests served, by route and status", counts),
        Family::new(
            "quorate_http_request_duration_seconds",
            "Time until the response began, by route",
            durations,
        ),
        Family::new(
            "quorate_refusals",
            "Requests rejected as unavailable, by reason, those to /ready included: nothing was stored",
            refusals.collect(),
        ),
        Family::counter(
            "quorate_writes_unavailable",
            "Writes, transactions and changes of leases that got 503: nothing was stored",
            traffic.unavailable_writes(),
        ),
        Family::counter(
            "quorate_quorum_timeouts",
            "Writes whose quorum was not reached in time: their outcome is unknown",
            traffic.totals().unknown,
        ),
    ]
}

fn read_replicas(nodes: &[&NodeView]) -> Vec<Family> {
    if nodes.is_empty() {
        return Vec::new();
    }
    // A wiped replica and its successor share a name for a moment, and Prometheus keeps one of several series with equal labels.
    let by_name: BTreeMap<&str, &NodeView> = nodes.iter().map(|node| (node.name(), *node)).collect();
    let series = |value: fn(&NodeView) -> f64| {
        let of =
            |node: &&NodeView| (vec![("replica", node.name().to_owned())], MetricValue::Gauge(value(node)));
        by_name.values().map(of).collect::<Vec<_>>()
    };
    vec![
        Family::new(
            "quorate_replica_up",
            "1 for a read replica that is up and follows the log",
            series(|node| f64::from(u8::from(node.state == NodeState::Up))),
        ),
        Family::new(
            "quorate_replica_lag_entries",
            "Log entries that a read replica is behind",
            series(|node| node.lag.unwrap_or_default() as f64),
        ),
    ]
}

fn cluster(status: &ClusterView, observer: &Observer) -> Vec<Family> {
    let (mut up, mut lag) = (Vec::new(), Vec::new());
    for node in status.followers() {
        // Default names differ only by the port, and Prometheus keeps one of several series with equal labels.
        let is_unique = status.followers().filter(|other| other.name() == node.name()).count() == 1;
        let label = vec![("follower", if is_unique { node.name() } else { &node.url }.to_owned())];
        up.push((label.clone(), MetricValue::Gauge(f64::from(u8::from(node.state == NodeState::Up)))));
        lag.extend(node.lag.map(|lag| (label, MetricValue::Gauge(lag as f64))));
    }
    let mut families = vec![
        Family::gauge(
            "quorate_version",
            "The last version that this node has without gaps",
            status.version as f64,
        ),
        Family::gauge("quorate_is_leader", "1 on the node that leads", u8::from(status.role == Role::Leader)),
        Family::gauge(
            "quorate_has_leader",
            "1 on a node that knows a leader and is in contact with it",
            u8::from(
                status.nodes.iter().any(|node| node.role == Role::Leader && node.state != NodeState::Down),
            ),
        ),
        Family::new("quorate_follower_up", "1 for a follower that is up and in sync", up),
        Family::new(
            "quorate_follower_lag_versions",
            "Versions, in raft mode log entries, that a follower is behind",
            lag,
        ),
    ];
    families.extend(status.write_quorum.map(|quorum| {
        Family::gauge("quorate_write_quorum", "Followers that a write waits for", quorum as f64)
    }));
    match &status.mode {
        ModeStatus::Leader { snapshots, snapshots_begun, backlog_bytes, delays, .. } => {
            let delay = |kind: &str, us: f64| (vec![("kind", kind.to_owned())], MetricValue::Gauge(us / 1e6));
            families.extend([
                Family::counter("quorate_resyncs", "Times a follower got a snapshot", *snapshots),
                snapshots_made(*snapshots_begun),
                Family::gauge(
                    "quorate_backlog_bytes",
                    "Entries kept for followers that lag",
                    *backlog_bytes as f64,
                ),
                Family::new(
                    "quorate_injected_delay_seconds",
                    "Delays before entries leave: the mean that was drawn, and what they really took",
                    vec![
                        delay("drawn_mean", delays.asked_mean_us),
                        delay("mean", delays.injected_mean_us),
                        delay("p50", delays.injected_p50_us),
                        delay("p99", delays.injected_p99_us),
                    ],
                ),
            ]);
        }
        ModeStatus::Follower { .. } => {}
        ModeStatus::Member(member) => families.extend(consensus(member, observer)),
    }
    families
}

fn consensus(member: &MemberStatus, observer: &Observer) -> [Family; 5] {
    [
        Family::gauge("quorate_raft_term", "The term, which grows with every election", member.term as f64),
        Family::counter(
            "quorate_raft_leader_changes",
            "Terms with a leader that this member has seen since the first one",
            member.leader_changes,
        ),
        Family::gauge(
            "quorate_raft_commit_index",
            "The last entry known to be committed",
            member.commit_index as f64,
        ),
        Family::gauge("quorate_raft_applied_index", "The last entry applied", member.last_applied as f64),
        Family::histogram(
            "quorate_raft_commit_seconds",
            "Time from proposing an entry of the log until it was committed and applied, at the leader",
            &observer.counted().commits.0,
        ),
    ]
}

/// The node's data directory, and its disk.
fn storage(storage: StorageStatus) -> Vec<Family> {
    let StorageStatus { transactions, snapshots, bytes, needed, disk } = storage;
    let mut families = vec![
        Family::new(
            "quorate_storage_fsync_seconds",
            "Time until a transaction was on this node's disk, its syncs included",
            vec![(Labels::new(), MetricValue::Buckets(transactions))],
        ),
        Family::gauge("quorate_storage_bytes", "Size of the files in DATA_DIR", bytes as f64),
        Family::gauge(
            "quorate_disk_needed_bytes",
            "What the files in DATA_DIR may take in addition, with a store of the present size",
            needed as f64,
        ),
        snapshots_made(snapshots),
    ];
    families.extend(disk.into_iter().flat_map(|disk| {
        [
            Family::gauge("quorate_disk_size_bytes", "Size of the disk with DATA_DIR", disk.size as f64),
            Family::gauge(
                "quorate_disk_available_bytes",
                "What this node may still use of the disk with DATA_DIR",
                disk.available as f64,
            ),
        ]
    }));
    families
}

fn security(status: SecurityStatus) -> [Family; 3] {
    let days = status.expiries.iter();
    let days = days
        .map(|expiry| (vec![("setting", expiry.setting.to_owned())], MetricValue::Gauge(expiry.days_left())));
    let (problems, plain_peers) = (status.rejected.len() as f64, status.plain_peers.len() as f64);
    [
        Family::new(
            "quorate_certificate_expiry_days",
            "Days until the certificates of a setting expire",
            days.collect(),
        ),
        Family::gauge(
            "quorate_security_reload_failures",
            "Changes of certificates or tokens that are not in force",
            problems,
        ),
        Family::gauge(
            "quorate_plain_peers",
            "Peers to which this node sends without TLS under PEER_TLS=prefer",
            plain_peers,
        ),
    ]
}

fn state_hashes(findings: &Findings) -> Vec<Family> {
    let help = "Nodes whose data differs from that of others, as far as this node knows";
    let mut families =
        vec![Family::gauge("quorate_state_mismatches", help, findings.mismatches.len() as f64)];
    families.extend(findings.agreement.iter().flat_map(|agreement| {
        [
            Family::gauge(
                "quorate_state_agreed_version",
                "The last version at which this node was compared with others, and all had the same data",
                agreement.version as f64,
            ),
            Family::gauge(
                "quorate_state_agreed_age_seconds",
                "Seconds since this node was compared with others, and all had the same data",
                agreement.at.elapsed().as_secs_f64(),
            ),
        ]
    }));
    families
}

fn snapshots_made(count: u64) -> Family {
    let help = "Snapshots that this node has made: of a leader in quorum mode for its followers, otherwise to shorten its log or journal";
    Family::counter("quorate_snapshots", help, count)
}

fn backup_ages(interval: Duration, age: Duration) -> [Family; 2] {
    [
        Family::gauge(
            "quorate_backup_interval_seconds",
            "BACKUP_EVERY, on the node that leads",
            interval.as_secs_f64(),
        ),
        Family::gauge(
            "quorate_backup_age_seconds",
            "Seconds since BACKUP_DIR had a backup of everything, as the node that leads knows",
            age.as_secs_f64(),
        ),
    ]
}

/// The latencies of quorums and followers, and the sizes of batches, at a leader.
fn latencies(observer: &Observer) -> [Family; 3] {
    let rows = observer.recorder();
    let times = rows.ack_times();
    let histogram = |buckets: &DurationBuckets| MetricValue::Histogram(buckets.0.clone());
    let by_quorum = (1..).zip(&times.by_quorum);
    let by_quorum = by_quorum
        .map(|(quorum, buckets): (usize, _)| (vec![("quorum", quorum.to_string())], histogram(buckets)));
    let by_follower = times.by_follower.iter();
    let by_follower =
        by_follower.map(|(name, buckets)| (vec![("follower", name.to_string())], histogram(buckets)));
    [
        Family::new(
            "quorate_write_quorum_seconds",
            "Time until that many followers had a write, whatever its client waited for; sampled writes",
            by_quorum.collect(),
        ),
        Family::new(
            "quorate_follower_ack_seconds",
            "Time until a follower had a write; sampled writes",
            by_follower.collect(),
        ),
        Family::histogram(
            "quorate_batch_entries",
            "Writes that left together: in a message to a follower, in raft mode in an entry of the log",
            &observer.counted().batches.0,
        ),
    ]
}

/// The share of stale reads, as predicted and as measured.
fn staleness(prediction: &Outlook) -> Family {
    let mut samples = Vec::new();
    for quorum in prediction.quorums.iter().map(|quorum| &quorum.at_leader) {
        let mut add = |t_ms: f64, source: &str, share: f64| {
            let labels = [
                ("quorum", quorum.quorum.to_string()),
                ("t_ms", t_ms.to_string()),
                ("source", source.to_owned()),
            ];
            samples.push((labels.to_vec(), MetricValue::Gauge(share)));
        };
        quorum.stale.iter().for_each(|stale| add(stale.t_ms, "predicted", stale.p));
        let measured = quorum.measured.iter().flat_map(|measured| &measured.stale);
        measured.for_each(|stale| add(stale.t_ms, "measured", stale.p));
    }
    Family::new(
        "quorate_stale_ratio",
        "The share of stale reads by quorum and time since the response",
        samples,
    )
}

/// The figures that every program gives Prometheus of its process. `None` where the system does not say.
fn process() -> Option<Vec<Family>> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program is in parentheses, and may hold blanks.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let number = |nth: usize| fields.get(nth)?.parse::<f64>().ok();
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let descriptors = std::fs::read_dir("/proc/self/fd").ok()?.count();
    Some(vec![
        Family::new(
            "process_cpu_seconds",
            "CPU time of the process",
            vec![(Labels::new(), MetricValue::Counter((number(11)? + number(12)?) / ticks))],
        ),
        Family::gauge(
            "process_resident_memory_bytes",
            "Memory in use",
            number(21)? * rustix::param::page_size() as f64,
        ),
        Family::gauge("process_open_fds", "Open file descriptors", descriptors as f64),
    ])
}
