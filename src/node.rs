//! The composition root: config → store, replication, router. Owns every task; starts and stops a node.
//!
//! There are two groups of tasks, because a node stops in this order: it transfers its leadership first, so that other
//! nodes accept writes whatever its own clients do; then it closes the connections, whose open writes still need the
//! links to other nodes; then it stops the replication.

mod backups;
mod error;
mod load;
mod probes;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::address::{ClientUrl, PeerUrl};
use crate::config::{BackupConfig, Config, Limits, MemberConfig, RoleConfig};
use crate::http::{self, ApiSetup, Load};
use crate::mode::Mode;
use crate::net::{Listener, Resolver};
use crate::observe::Observer;
use crate::reason::Unavailable;
use crate::replication::Replication;
use crate::replication::backup::{BackupLimits, Backups, Restore};
use crate::replication::quorum::{
    DiskSettings, Environment, FollowerNode, Leader, LeaderFile, LeaderSettings,
};
use crate::replication::raft::{self, Raft};
use crate::security::{Loaded, Security};
use crate::tasks::Tasks;
use crate::timer::{ExactTimers, unix_ms};
use crate::wire::{
    ClientUrls, Faults, FaultyTransport, HttpTransport, Relay, Transport, TransportSettings, Versions,
};
use backups::Room;
pub use error::StartFailure;

/// A response of a peer may always be this large: the outcome of a forwarded transaction has up to 1 MiB of values, however small its request.
const PEER_RESPONSE_BYTES_MIN: usize = 2 << 20;

/// The time that the replication's own tasks have to end. No client waits for them any more.
const REPLICATION_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node.
pub struct Node {
    addr: SocketAddr,
    shutdown_timeout: Duration,
    connections: Tasks,
    replication: Tasks,
    service: Replication,
}

impl Node {
    /// Binds, builds, starts to serve.
    pub async fn start(config: Config) -> Result<Node, StartFailure> {
        let security = Security::load(config.security.clone()).map_err(StartFailure::Security)?;
        let address = SocketAddr::new(config.host, config.port);
        let bind = |error| StartFailure::Bind { address, error };
        let listener = Listener::bind(address).map_err(bind)?;
        let addr = listener.address().map_err(bind)?;
        let restore = open_restore(&config).await?;
        let (connections, replication_tasks) = (Tasks::new(), Tasks::new());
        let context = NodeContext::new(&config, addr, &security)?;
        let (own_host, is_follower) = (context.advertise.host(), matches!(config.role, RoleConfig::Follower));
        security.serve_at(
            config.advertise_client.as_ref().map_or(own_host, ClientUrl::host),
            (!is_follower || config.advertise.is_some()).then_some(own_host),
        );
        if let Some(exposure) = security.exposure().filter(|_| !addr.ip().to_canonical().is_loopback()) {
            tracing::warn!("{exposure}");
        }
        let room = match &config.role {
            RoleConfig::Member(member) => {
                Room::new(Some(member.data_dir.clone()), member.snapshot_every_bytes)
            }
            _ => Room::new(None, config.checkpoint_every_bytes),
        };
        let replication = match &config.role {
            RoleConfig::Member(member) => {
                let joining = raft::Joining {
                    is_replica: config.is_replica,
                    lookup: Some(context.lookup()),
                    cluster_name: config.cluster_name.clone(),
                    listens_on_loopback: addr.ip().to_canonical().is_loopback(),
                };
                let raft = start_raft(&config, member, joining, &context, restore, &replication_tasks);
                let raft = raft.await?;
                raft.start_contact_probe();
                Replication::Raft(raft)
            }
            _ => start_quorum(&config, &context, restore, &replication_tasks).await?,
        };
        let (store, tasks, time_limit) =
            (replication.clone(), connections.clone(), config.limits.read_timeout);
        let loaded_now = move || {
            let loaded = Loaded::default();
            tasks.spawn_until_stopped(
                "token floor",
                http::find_floor(store.clone(), time_limit, loaded.clone()),
            );
            loaded
        };
        connections.spawn_until_stopped("security files", security.clone().follow_files(loaded_now));
        let machine = replication.machine().clone();
        connections.spawn_until_stopped("store warnings", machine.clone().log_store_warnings(config.memory));

        probes::start(&config, &replication, &context.observer, &replication_tasks);
        let load = Load::default();
        let generator = load::Generator {
            load: load.clone(),
            replication: replication.clone(),
            observer: context.observer.clone(),
        };
        connections.spawn_until_stopped("load switch", generator.follow_switch(connections.clone()));

        let Config { node_id, limits, backup, allow_faults, mut allowed_hosts, cors_origins, .. } = config;
        let shutdown_timeout = limits.shutdown_timeout;
        let (service, of_relay) = (replication.clone(), replication.clone());
        let BackupConfig { backups_max, backup_buffer_bytes, .. } = backup;
        let backups = Backups::new(BackupLimits { backups_max, backup_buffer_bytes });
        if let Some(folder) = backup.backup_dir.clone() {
            let saving = backups::run(
                backup,
                folder,
                room,
                replication.clone(),
                backups.clone(),
                node_id.clone(),
                replication.version(),
            );
            connections.spawn_until_stopped("backups", saving);
        }
        allowed_hosts.push(context.advertise.host().to_owned());
        allowed_hosts.extend(config.advertise_client.map(|url| url.host().to_owned()));
        let router = http::router(ApiSetup {
            node_id,
            cluster_name: config.cluster_name,
            addr,
            advertise: context.advertise,
            client_urls: context.client_urls,
            relay: Relay::new(security.clone(), move || of_relay.cluster_id()),
            security: security.clone(),
            limits: limits.clone(),
            memory: config.memory,
            peer_stream: config.peer_stream,
            consul_api: config.consul_api,
            replication,
            machine,
            backups,
            allowed_hosts,
            cors_origins,
            observer: context.observer,
            load,
            faults: allow_faults.then_some(context.faults),
            tasks: connections.clone(),
        });
        connections.spawn("accept", http::serve(listener, router, limits, security, connections.clone()));
        Ok(Node { addr, shutdown_timeout, connections, replication: replication_tasks, service })
    }

    /// The address it listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Checks that it can do its job now, as `/ready` does.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        self.service.ready()
    }

    /// Completes when the node wants to stop by itself: one of its tasks has failed.
    pub async fn failed(&self) {
        tokio::select! {
            () = self.connections.stopping() => {}
            () = self.replication.stopping() => {}
        }
    }

    /// Stops: gives up its leadership, takes no new requests, lets open ones finish within `SHUTDOWN_TIMEOUT`, ends every
    /// task.
    pub async fn stop(self) {
        if let Replication::Raft(raft) = &self.service {
            raft.step_down().await;
        }
        self.connections.cancel();
        if !self.connections.join(self.shutdown_timeout).await {
            tracing::warn!("requests were still open after SHUTDOWN_TIMEOUT and were cut off");
        }
        self.service.close().await;
        self.replication.cancel();
        if !self.replication.join(REPLICATION_STOP_TIMEOUT).await {
            tracing::warn!("replication did not stop in time and was aborted");
        }
    }
}

/// The backup that the cluster is to begin with, checked to its end. A follower gets its data from its leader.
async fn open_restore(config: &Config) -> Result<Option<Restore>, StartFailure> {
    let Some(path) = config.backup.restore_from.clone() else { return Ok(None) };
    if matches!(config.role, RoleConfig::Follower) {
        return Ok(None);
    }
    let Limits { max_key_bytes, max_body_bytes, .. } = config.limits;
    let opening = tokio::task::spawn_blocking(move || Restore::open(&path, max_key_bytes, max_body_bytes));
    let restore = opening.await.map_err(|error| error.to_string()).flatten();
    restore.map(Some).map_err(StartFailure::Restore)
}

/// The parts of a node that both modes need.
struct NodeContext {
    /// The way to other nodes.
    transport: Arc<dyn Transport>,
    /// The way to nodes whose names are not known yet.
    unnamed_transport: Arc<dyn Transport>,
    /// The address at which others reach this node.
    advertise: PeerUrl,
    /// The addresses at which clients reach this node and the others.
    client_urls: ClientUrls,
    /// The faults in messages that were set by hand.
    faults: Faults,
    /// The place where the node records its measurements.
    observer: Observer,
}

impl NodeContext {
    /// For a node that listens at `addr`: that is its own address too, unless `ADVERTISE` is set.
    fn new(config: &Config, addr: SocketAddr, security: &Security) -> Result<NodeContext, StartFailure> {
        let mode = if matches!(config.role, RoleConfig::Member(_)) { Mode::Raft } else { Mode::Quorum };
        let advertise = match &config.advertise {
            Some(advertise) => advertise.clone(),
            None => own_url(addr, host_name().as_deref()).map_err(StartFailure::Transport)?,
        };
        let with_tls = || ClientUrl::parse(&format!("https://{}", advertise.authority())).ok();
        let client_url =
            config.advertise_client.clone().or_else(|| with_tls().filter(|_| security.serves_https()));
        let client_urls = ClientUrls::new(&advertise, client_url);
        let transport_with = |security: Security| {
            let transport = HttpTransport::new(TransportSettings {
                reply_bytes_max: config.limits.max_peer_body_bytes.max(PEER_RESPONSE_BYTES_MIN),
                offers_streams: config.peer_stream,
                versions: Versions::new(mode),
                client_urls: client_urls.clone(),
                resolver: Resolver::system(),
                security,
            });
            transport.map(Arc::new).map_err(StartFailure::Transport)
        };
        let transport: Arc<dyn Transport> = transport_with(security.clone())?;
        let unnamed_transport = transport_with(security.for_any_host())?;
        let faults = Faults::default();
        let transport = match config.allow_faults {
            true => Arc::new(FaultyTransport::new(transport, faults.clone(), mode == Mode::Raft)),
            false => transport,
        };
        Ok(NodeContext {
            transport,
            unnamed_transport,
            advertise,
            client_urls,
            faults,
            observer: Observer::new(config.observe.predict_rows),
        })
    }

    fn lookup(&self) -> raft::Lookup {
        raft::Lookup { resolver: Resolver::system(), transport: self.unnamed_transport.clone() }
    }
}

/// The address of a node without `ADVERTISE`: the one it listens on. `0.0.0.0` is no address that anybody could use, so a follower
/// that listens on all addresses (others must be told theirs) is named by its host.
fn own_url(addr: SocketAddr, host_name: Option<&str>) -> Result<PeerUrl, String> {
    let named = host_name.filter(|_| addr.ip().is_unspecified());
    let named = named.and_then(|name| PeerUrl::parse(&format!("{name}:{}", addr.port())).ok());
    named.map_or_else(|| PeerUrl::parse(&addr.to_string()), Ok)
}

/// The host name of this machine or container, if it is known.
pub(crate) fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Starts a member in raft mode; its tasks go into `tasks`.
async fn start_raft(
    config: &Config,
    member: &MemberConfig,
    joining: raft::Joining,
    context: &NodeContext,
    restore: Option<Restore>,
    tasks: &Tasks,
) -> Result<Raft, StartFailure> {
    let env = raft::Environment {
        advertise: context.advertise.clone(),
        transport: context.transport.clone(),
        disk: raft::Disk::Threads,
        tasks: tasks.clone(),
        seed: fastrand::u64(..),
        unix_ms: Arc::new(unix_ms),
        observer: context.observer.clone(),
    };
    let settings = raft::Settings {
        node_id: config.node_id.clone(),
        member: member.clone(),
        limits: config.limits.clone(),
        restore,
    };
    Ok(Raft::start(settings, joining, config.memory, env).await?)
}

/// Starts this node's part in quorum mode; its tasks go into `tasks`.
async fn start_quorum(
    config: &Config,
    context: &NodeContext,
    restore: Option<Restore>,
    tasks: &Tasks,
) -> Result<Replication, StartFailure> {
    let env = Environment {
        node_id: config.node_id.clone(),
        advertise: context.advertise.clone(),
        transport: context.transport.clone(),
        timers: Arc::new(ExactTimers),
        tasks: tasks.clone(),
        seed: fastrand::u64(..),
        unix_ms: Arc::new(unix_ms),
        observer: context.observer.clone(),
        faults: context.faults.clone(),
    };
    let (limits, cluster_name) = (config.limits.clone(), config.cluster_name.clone());
    let unusable =
        |directory: &Path, error| StartFailure::Directory { folder: directory.display().to_string(), error };
    match (&config.role, &config.data_dir) {
        (RoleConfig::Leader(leader), directory) => {
            // Nothing is served yet, so this may block.
            let open = |directory| LeaderFile::open(directory).map_err(|error| unusable(directory, error));
            let file = directory.as_deref().map(open).transpose()?;
            let settings = LeaderSettings { leader: leader.clone(), limits, restore, file };
            Ok(Replication::Leader(Leader::start(
                settings,
                config.durability,
                config.memory,
                cluster_name,
                env,
            )))
        }
        (_, None) => Ok(Replication::Follower(FollowerNode::start(limits, cluster_name, env))),
        (_, Some(directory)) => {
            let disk =
                DiskSettings::new(directory.clone(), config.checkpoint_every_bytes, raft::Disk::Threads);
            let follower = FollowerNode::start_with_disk(limits, disk, cluster_name, env).await;
            follower.map(Replication::Follower).map_err(|error| unusable(directory, error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a follower in a container that calls itself `http://0.0.0.0:5000`.
    #[test]
    fn a_node_that_listens_everywhere_is_named_by_its_host() {
        let url = |addr: &str, host| own_url(addr.parse().unwrap(), host).unwrap().to_string();
        assert_eq!(url("0.0.0.0:5000", Some("follower1")), "http://follower1:5000");
        assert_eq!(url("[::]:5000", Some("follower1")), "http://follower1:5000");
        assert_eq!(url("10.0.0.7:5000", Some("follower1")), "http://10.0.0.7:5000");
        assert_eq!(url("0.0.0.0:5000", Some("not a host")), "http://0.0.0.0:5000");
    }
}
