//! Starts a member from its data folder, and shuts it down.
//!
//! | task | what it does |
//! |---|---|
//! | `write batches`, `read rounds`, `joins` | started by their own files |
//! | `watches` | hands changes to those who watch |
//! | `expiry` | deletes keys whose time to live is over, while this member leads |
//! | `ages` | saves and exchanges the ages of those keys |
//! | `timing`, `introductions`, `addresses`, `join`, `displacement`, `event log`, `restart`, `failover`, `slow elections`, `disk watch`, `mute`, `takeover`, `compaction`, `snapshot repair` | [`spawn_background`] |
//! | `raft` | waits for the end of the node, or for what ends it, and closes the database ([`run_until_stopped`]) |

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::shared::MemberShared;
use crate::config::MemoryConfig;
use crate::config::Synchronous;
use crate::machine::Machine;
use crate::machine::expiry::{DELETES_MAX, Leadership};
use crate::mode::Mode;
use crate::replication::backup::Restore;
use crate::replication::flow::waiting::WaitingReads;
use crate::replication::intents::end_session;
use crate::replication::outcome::Request;
use crate::replication::outcome::millis;
use crate::replication::raft::applier::Applier;
use crate::replication::raft::background::ages::AgeKeeper;
use crate::replication::raft::background::compaction;
use crate::replication::raft::background::disk_watch::watch_disk;
use crate::replication::raft::background::event_log;
use crate::replication::raft::background::{failover, slow_elections, snapshot_repair};
use crate::replication::raft::cluster::timing::sync_time;
use crate::replication::raft::cluster::{Cluster, roles};
use crate::replication::raft::membership::bootstrap::{form, may_found};
use crate::replication::raft::membership::transfer::resign;
use crate::replication::raft::membership::{
    Admission, join, record_displacement, replicas, resume_displacement, track_addresses,
};
use crate::replication::raft::network::addresses::{Sender, Start};
use crate::replication::raft::network::message::Willing;
use crate::replication::raft::network::peers::{Founding, OwnNode, Peers};
use crate::replication::raft::network::receiver::Receiver;
use crate::replication::raft::network::samples::EntryRows;
use crate::replication::raft::network::{
    MetricsSlot, Network, mute_without_majority, replace_unreachable_leader,
};
use crate::replication::raft::read::Reads;
use crate::replication::raft::read::barrier::become_current;
use crate::replication::raft::recovery::restore::{Founder, restore};
use crate::replication::raft::recovery::verify::{check_snapshot, drop_conflicting_tail};
use crate::replication::raft::storage::log::{Log, MESSAGE_ENTRIES_MAX};
use crate::replication::raft::storage::open;
use crate::replication::raft::types::proposal::Operation;
use crate::replication::raft::types::settings::{Joining, Settings};
use crate::replication::raft::types::{Member, STORAGE_ID_MAX, StorageId};
use crate::replication::raft::write::Writes;
use crate::replication::raft::write::capacity::Capacity;
use crate::replication::raft::{Consensus, Environment};
use crate::storage::{Database, Facts, Identity, OpenError, Opened};
use crate::store::consul::{SessionEnd, SessionId};
use crate::store::{Action, DueChange, Graces};
use crate::tasks::Tasks;

/// Time between two checks that the settings leave enough room.
const TIMING_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its folder cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The contents of the folder cannot be loaded, or the settings contradict each other.
    #[error("the node cannot start from {folder}: {error}")]
    Load {
        /// The folder.
        folder: String,
        /// The error that stopped it.
        error: String,
    },
}

/// Opens the folder of data and starts. A node that belongs to no cluster yet then forms one, or joins one.
pub(crate) async fn start(
    settings: Settings,
    joining: Joining,
    memory: MemoryConfig,
    env: Environment,
) -> Result<MemberShared, StartError> {
    let folder = settings.member.data_dir.clone();
    let failed = |error: String| StartError::Load { folder: folder.display().to_string(), error };
    let Joining { is_replica, lookup, cluster_name, listens_on_loopback } = joining;
    let mut rng = fastrand::Rng::with_seed(env.seed);
    // A storage id is never 0: in a command of the log, that stands for a write without an identity.
    let (storage_id, new_cluster_id) = (rng.u64(1..STORAGE_ID_MAX), format!("{:016x}", rng.u64(..)));
    let opened = open(&folder, storage_id, settings.member.synchronous, &env.disk)?;
    if settings.member.synchronous != Synchronous::Full {
        tracing::warn!(
            "SYNCHRONOUS={}: a power cut may take back what was acknowledged, and this node may then not start again",
            settings.member.synchronous.as_str()
        );
    }
    let write_start = opened.start;
    let start = Start::new(opened.identity.start, &mut rng, opened.is_start_counted);
    let at = Sender { url: env.advertise.clone(), start };
    let own_node = |identity: &Identity| OwnNode {
        storage_id: identity.storage_id,
        node_id: settings.node_id.clone(),
        at: at.clone(),
        cluster_id: identity.cluster_id.clone(),
        willing: match settings.member.expect_nodes {
            _ if is_replica => None,
            Some(count) => Some(Willing::Expect(count)),
            None => settings.member.bootstrap.then_some(Willing::Bootstrap),
        },
        new_cluster_id: new_cluster_id.clone(),
    };
    let machine = Machine::new(Mode::Raft, &settings.limits, memory.key_history_bytes);
    let peers_of = |identity: &Identity| {
        let rows = EntryRows::new(env.observer.clone());
        let lease = settings.member.election_timeout_max;
        let hash_check = machine.hash_check.clone();
        let mut peers = Peers::new(
            own_node(identity),
            env.transport.clone(),
            settings.rpc_timeout(),
            lease,
            rows,
            hash_check,
        );
        peers.is_replica = is_replica;
        peers.listens_on_loopback = listens_on_loopback;
        peers.lookup.clone_from(&lookup);
        peers.cluster_name.clone_from(&cluster_name);
        peers
    };
    let mut opened = opened;
    if settings.restore.is_some()
        && is_blank(&opened)
        && !may_found(&peers_of(&opened.identity), &settings.member.peers).await
    {
        opened.database.restore_nothing().await.map_err(|error| failed(error.to_string()))?;
        opened.identity.restores_nothing = true;
    }
    let restore = settings.restore.as_ref().filter(|_| !opened.identity.restores_nothing);
    if settings.restore.is_some() && restore.is_none() {
        tracing::warn!("RESTORE_FROM is not used: this node has joined a cluster that was there already");
    }
    let loaded = load(&settings, &env, opened, &new_cluster_id, restore).await.map_err(failed)?;
    let LoadedFolder { database, identity, facts, applier } = loaded;
    let storage_id = identity.storage_id;
    let peers = Arc::new(peers_of(&identity));
    let applier = applier.feeding(machine.clone(), peers.current_flag());

    let snapshots = applier.snapshots();
    let reader = applier.reader();
    env.tasks.spawn_until_stopped("watches", machine.watches.clone().dispatch());
    let log = Log::new(
        database.clone(),
        &facts,
        settings.limits.batch_max_bytes,
        settings.log_cache_bytes(),
        env.unix_ms.clone(),
    );
    let own = (storage_id, settings.node_id.clone(), env.advertise.to_string());
    machine
        .hash_check
        .keep_in(database.directory(), &env.disk, own)
        .map_err(|error| failed(error.to_string()))?;
    peers.update_status(|status| {
        (status.was_member, status.is_removed) = (identity.was_member, identity.was_removed);
    });
    let metrics = MetricsSlot::default();
    let network = Network {
        peers: peers.clone(),
        disk: env.disk.clone(),
        batch_max_bytes: settings.limits.batch_max_bytes,
        heartbeat_interval: settings.limits.heartbeat_interval,
        append_timeout: settings.limits.down_after(),
        metrics: metrics.clone(),
    };
    let config = Arc::new(config(&settings).map_err(|error| failed(error.to_string()))?);
    let core = Consensus::new(storage_id, config, network, log.clone(), applier).await;
    let core = core.map_err(|error| failed(error.to_string()))?;
    metrics.get_or_init(|| core.metrics());
    let roles = roles::track(&core, &env.tasks);
    let cluster = Arc::new(Cluster::new(settings, core.clone(), roles, peers.clone(), database.clone()));
    replicas::start(&cluster).await.map_err(failed)?;
    find_cluster(&cluster, &database).await.map_err(failed)?;
    if let Some(by) = identity.displaced_by {
        resume_displacement(&cluster, &database, by).await.map_err(|error| failed(error.to_string()))?;
    }
    check_sole_voter(&cluster).await.map_err(failed)?;

    let reads = Reads::start(cluster.clone(), &env.tasks);
    let shared = MemberShared {
        writes: Writes::start(
            cluster.clone(),
            Capacity { memory, reader: reader.clone(), reads: reads.clone(), log: log.clone() },
            write_start,
            facts.vote.map_or(0, |vote| vote.term),
            &env.tasks,
        ),
        stopping: CancellationToken::new(),
        waiting_reads: WaitingReads::new(cluster.settings.limits.max_waiting_reads),
        machine,
        reads,
        ages: Arc::new(AgeKeeper::open(cluster.clone(), reader.clone(), &env)),
        admission: Admission::start(cluster.clone(), &env.tasks),
        receiver: Receiver::new(
            core,
            peers,
            log.clone(),
            reader.clone(),
            database.directory().clone(),
            env.disk.clone(),
            env.tasks.clone(),
        ),
        cluster: cluster.clone(),
        database: database.clone(),
        disk: env.disk.clone(),
        snapshots,
        log,
        reader,
        tasks: env.tasks.clone(),
    };
    spawn_background(&shared, &env.tasks);
    env.tasks.spawn_until_stopped("expiry", write_due(&shared));
    env.tasks.spawn_until_stopped("ages", shared.ages.clone().run());
    env.tasks.spawn("raft", run_until_stopped(cluster, database, env.clone()));
    Ok(shared)
}

/// Makes the changes that time makes necessary, while this member leads.
fn write_due(shared: &MemberShared) -> impl Future<Output = ()> + Send + 'static {
    let (cluster, writes) = (shared.cluster.clone(), shared.writes.clone());
    let write = move |DueChange { key, change, if_version }| {
        let writes = writes.clone();
        async move {
            if let Some(id) = SessionId::of_key(&key) {
                let end = SessionEnd { id, expired: Some(if_version) };
                let _ = Box::pin(end_session(end, |request| writes.submit(request))).await;
                return;
            }
            let operation = Operation { key, change, if_version: Some(if_version) };
            // One that is refused is tried again, and one whose outcome is unknown as well: its condition fails if it was done.
            let _ = writes.submit(Request::new(Action::Write(operation))).await;
        }
    };
    let leadership = move || match cluster.leadership() {
        Some((_, leader)) if leader != cluster.peers.storage_id => {
            Leadership::Other(cluster.peers.time_since_contact().unwrap_or_default())
        }
        Some(_) if cluster.check_quorum().is_ok() => Leadership::Own,
        _ => Leadership::Vacant,
    };
    shared.machine.expirations.clone().run(leadership, Graces::since(Instant::now()), DELETES_MAX, write)
}

/// The contents of the folder.
struct LoadedFolder {
    database: Arc<Database>,
    identity: Identity,
    facts: Facts,
    applier: Applier,
}

/// Returns true if the folder holds nothing, and nothing was begun there.
fn is_blank(opened: &Opened) -> bool {
    let Opened { identity, facts, .. } = opened;
    identity.cluster_id.is_none() && identity.unfinished.is_none() && facts.last.is_none()
}

/// Loads the folder, from a backup first if one is asked for. Fails if its files do not belong together.
async fn load(
    settings: &Settings,
    env: &Environment,
    opened: Opened,
    new_cluster_id: &str,
    wanted: Option<&Restore>,
) -> Result<LoadedFolder, String> {
    let Opened { database, identity, facts, .. } = opened;
    let directory = database.directory().clone();
    let member = Member {
        node_id: settings.node_id.clone(),
        url: env.advertise.to_string(),
        cluster_id: new_cluster_id.to_owned(),
        start: identity.start,
        ..Member::default()
    };
    let forms = settings.member.bootstrap || settings.member.peers.is_empty();
    let founder = Founder { directory, disk: &env.disk, storage_id: identity.storage_id, forms, member };
    // This comes before the applier opens the snapshot in the folder, because a restore replaces it.
    let (identity, mut facts) = restore(founder, &database, identity, facts, wanted).await?;
    let database = Arc::new(database);
    let applier = Applier::new(database.directory(), env.disk.clone()).map_err(|error| error.to_string())?;
    let applier = applier.ordered_after(database.clone());
    let head = applier.snapshot_head();
    // Checked before the log is repaired: only a snapshot of this cluster may decide which entries are removed.
    check_snapshot(&identity, &facts, head.as_ref())?;
    drop_conflicting_tail(&database, &mut facts, head.as_ref()).await.map_err(|error| error.to_string())?;
    Ok(LoadedFolder { database, identity, facts, applier })
}

/// Finds this node's cluster if the folder does not name it, and forms one if `BOOTSTRAP` leaves no node to ask.
/// Otherwise the task `join` asks or listens first, and forms a cluster if this node is the one to do so.
async fn find_cluster(cluster: &Cluster, database: &Database) -> Result<(), String> {
    let peers = &cluster.peers;
    if peers.cluster_id().is_some() {
        return Ok(());
    }
    // An earlier start was interrupted after it formed the cluster, so only the log names it. openraft itself is asked,
    // because its metrics do not show yet what it has loaded.
    let storage_id: StorageId = peers.storage_id;
    let recorded = cluster.core.with_raft_state(move |state| {
        let members = state.membership_state.effective();
        members.get_node(&storage_id).map(|member| member.cluster_id.clone())
    });
    if let Some(cluster_id) = recorded.await.map_err(|error| error.to_string())? {
        // On disk first: once `peers` has the id, this node accepts messages of the cluster.
        database.join_cluster(&cluster_id).await.map_err(|error| error.to_string())?;
        peers.set_cluster_id(&cluster_id);
        return Ok(());
    }
    let settings = &cluster.settings.member;
    if settings.bootstrap && settings.peers.iter().all(|peer| *peer == peers.at.url) {
        return form(cluster, database).await;
    }
    if settings.peers.is_empty() {
        peers.update_status(|status| status.founding = Founding::Listening);
    }
    Ok(())
}

/// Refuses a copy of the folder of a cluster's only voter. It needs nobody to lead, so it would acknowledge writes before the original,
/// which is at the address that the log names, has refused it.
async fn check_sole_voter(cluster: &Cluster) -> Result<(), String> {
    let peers = &cluster.peers;
    let storage_id: StorageId = peers.storage_id;
    let recorded = cluster.core.with_raft_state(move |state| {
        let members = state.membership_state.effective();
        let is_alone = members.voter_ids().eq([storage_id]);
        members.get_node(&storage_id).filter(|_| is_alone).map(|member| member.url.clone())
    });
    let recorded = recorded.await.map_err(|error| error.to_string())?;
    if let Some(url) = recorded.filter(|url| url != peers.at.url.as_str())
        && let Ok(reply) = peers.greet(&url, false).await
    {
        peers.take_answer(&reply);
    }
    peers.stop_reason().map_or(Ok(()), |reason| Err(reason.text))
}

fn spawn_background(shared: &MemberShared, tasks: &Tasks) {
    let (cluster, database) = (&shared.cluster, &shared.database);
    let (reads, reader, log) = (shared.reads.clone(), shared.reader.clone(), shared.log.clone());
    let (introductions, url) = (cluster.peers.clone(), cluster.peers.at.url.to_string());
    let background: [(&'static str, BoxFuture<'static, ()>); 14] = [
        ("timing", Box::pin(warn_of_timing(cluster.clone(), database.clone()))),
        ("introductions", Box::pin(async move { introductions.verify_senders().await })),
        ("addresses", Box::pin(track_addresses(cluster.clone()))),
        ("join", Box::pin(join(cluster.clone(), database.clone(), url))),
        ("displacement", Box::pin(record_displacement(cluster.peers.clone(), database.clone()))),
        ("event log", Box::pin(event_log::run(cluster.clone()))),
        ("restart", Box::pin(become_current(cluster.clone(), reads, reader))),
        ("failover", Box::pin(failover::run(cluster.clone()))),
        ("slow elections", Box::pin(slow_elections::run(cluster.clone(), database.clone()))),
        ("mute", Box::pin(mute_without_majority(cluster.clone()))),
        ("takeover", Box::pin(replace_unreachable_leader(cluster.clone()))),
        ("snapshot repair", Box::pin(snapshot_repair::run(cluster.clone(), shared.snapshots.clone()))),
        ("disk watch", Box::pin(watch_disk(cluster.clone()))),
        (
            "compaction",
            Box::pin(compaction::run(cluster.clone(), log, cluster.settings.member.data_dir.clone())),
        ),
    ];
    for (name, work) in background {
        tasks.spawn_until_stopped(name, work);
    }
}

/// Waits until the node is asked to stop or fails. Then shuts down openraft, and after it the database.
async fn run_until_stopped(cluster: Arc<Cluster>, database: Arc<Database>, env: Environment) {
    tokio::select! {
        biased;
        // Polled first: a failed database ends openraft too, and is the cause to report.
        reason = database.failed() => tracing::error!("{reason}: the node stops"),
        reason = cluster.peers.stop_requested() => {
            tracing::error!("the node stops: {}", reason.text);
            // This node refuses its leader's messages from now on, so its own election timeout would run out.
            cluster.bar_elections();
            if reason.is_for_good {
                // An error has stopped the database, and with it the node.
                let _ = database.condemn().await;
                // Gives the leader time to receive the answer that says what is wrong.
                sleep(cluster.peers.rpc_timeout).await;
            }
        }
        reason = core_failed(&cluster) => tracing::error!("consensus has failed, the node stops: {reason}"),
        () = env.tasks.stopping() => resign(&cluster).await,
    }
    env.tasks.cancel();
    // The database is closed last, because openraft hands entries and votes to it until it has stopped.
    if let Err(error) = cluster.core.shutdown().await {
        tracing::error!(%error, "consensus did not stop cleanly");
    }
    let close = move || {
        database.close();
        Ok(())
    };
    if let Err(error) = env.disk.work(close).await {
        tracing::error!(%error, "the database was not closed cleanly");
    }
}

fn config(settings: &Settings) -> Result<Config, openraft::ConfigError> {
    let config = Config {
        cluster_name: "quorate".to_owned(),
        election_timeout_min: millis(settings.member.election_timeout_min),
        election_timeout_max: millis(settings.member.election_timeout_max),
        heartbeat_interval: millis(settings.limits.heartbeat_interval),
        // `compaction` takes snapshots and purges the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Otherwise a member that was cut off deposes the leader with its higher term when it comes back.
        enable_pre_vote: Some(true),
        // A restarted leader takes part in an election like any other member, because its state machine starts behind.
        enable_leader_restore: Some(false),
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        ..Config::default()
    };
    config.validate()
}

/// Warns once of settings that leave too little room for round trips and syncs.
async fn warn_of_timing(cluster: Arc<Cluster>, database: Arc<Database>) {
    let mut checks = interval(TIMING_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        if let Some(advice) = cluster.timing_advice(sync_time(&database.stats())) {
            return tracing::warn!("{advice}");
        }
    }
}

/// Completes with the reason when openraft has stopped by itself.
async fn core_failed(cluster: &Cluster) -> String {
    // These metrics change seldom, and end with openraft.
    let mut metrics = cluster.roles.clone();
    while metrics.changed().await.is_ok() {}
    match &cluster.core.metrics().borrow_watched().running_state {
        Err(fatal) => fatal.to_string(),
        Ok(()) => "its task has ended".to_owned(),
    }
}
