//! The settings as they were read, as text, and the table of all settings with their defaults and examples.
//!
//! One table generates the struct that envy fills, the defaults, the examples in errors, `quorate serve --help` and
//! the tables of docs/settings.md. `check` knows what a value means.

use serde::Deserialize;

/// One environment variable.
#[derive(Clone, Copy)]
pub struct Setting {
    /// The variable.
    pub name: &'static str,
    /// The value that holds when it is not set; empty if there is none.
    pub default: &'static str,
    /// A valid value.
    pub example: &'static str,
    /// Its meaning.
    pub what: &'static str,
    /// The heading under which the manual lists it.
    pub group: &'static str,
    read: fn(&RawConfig) -> Option<&str>,
}

impl Setting {
    /// The value that was given, if any: a variable set to nothing counts as not set, as compose files do it.
    pub(super) fn given<'a>(&self, raw: &'a RawConfig) -> Option<&'a str> {
        (self.read)(raw).filter(|value| !value.trim().is_empty())
    }
}

macro_rules! settings {
    ($($group:literal { $($field:ident $name:ident = $default:literal, $example:literal, $what:literal;)* })*) => {
        /// The settings as envy read them: all optional, all text, so that every error can be made at once.
        #[derive(Clone, Default, Deserialize)]
        pub(crate) struct RawConfig {
            $($(pub(super) $field: Option<String>,)*)*
        }

        /// Each setting under its name.
        pub(super) mod names {
            use super::Setting;
            $($(pub(crate) const $name: Setting = Setting {
                name: stringify!($name),
                default: $default,
                example: $example,
                what: $what,
                group: $group,
                read: |raw| raw.$field.as_deref(),
            };)*)*
        }

        /// All settings, in the order in which a person would want to read them.
        pub const SETTINGS: &[Setting] = &[$($(names::$name,)*)*];
    };
}

settings! {
    "Main settings" {
        mode MODE = "quorum", "quorum", "how writes are replicated: quorum (a fixed leader) or raft (an elected one)";
        role ROLE = "", "leader", "quorum mode: leader or follower; required";
        followers FOLLOWERS = "", "http://127.0.0.1:8001,http://127.0.0.1:8002,http://127.0.0.1:8003", "quorum-mode leader: the addresses of up to 64 followers, separated by commas";
        write_quorum WRITE_QUORUM = "3", "3", "followers that must hold a write before it is acknowledged, or all; the leader does not count. In raft mode, a majority is the default and the minimum";
        peers PEERS = "", "127.0.0.1:9000,127.0.0.1:9001", "raft mode: members to ask when this node joins or has moved, or one DNS name of all; without it, a new node forms a cluster unless a member calls it within a second";
        data_dir DATA_DIR = "", "./data/node1", "directory of this node's data; ./data/<NODE_ID> if not set. In quorum mode, `:memory:` means none. A leader keeps only the ids of its cluster there";
        host HOST = "127.0.0.1", "127.0.0.1", "IP address to listen on; any but loopback needs CLUSTER_TOKEN, or both AUTH_FILE and PEER_TLS=require";
        port PORT = "5000", "5000", "port for clients and other nodes; 0 lets the system choose";
        advertise ADVERTISE = "", "node1.example.org:5000", "host:port at which other nodes reach this one; the address it listens on if not set. Required with HOST=0.0.0.0, except on a follower, which uses the host name";
        cluster_token CLUSTER_TOKEN = "", "a-long-random-text", "bearer token that all nodes share; clients need it too, unless it is local-only or ALLOW_ANONYMOUS is 1";
        allow_anonymous ALLOW_ANONYMOUS = "", "1", "1 lets clients read and write without CLUSTER_TOKEN, unless there is an AUTH_FILE or a TLS_CLIENT_CA";
    }

    "Names and connections" {
        node_id NODE_ID = "", "follower1", "the node's name in responses and logs; <role>-<port> or node-<port> if not set. Each raft member needs its own, and so do nodes that share a working directory";
        server_id SERVER_ID = "", "follower1", "another name for NODE_ID";
        cluster_name CLUSTER_NAME = "", "orders-prod", "the same name on all nodes of a cluster, of up to 255 characters; it keeps an empty node out of any other";
        advertise_client ADVERTISE_CLIENT = "", "https://store.example.org/node1", "URL at which clients reach this node, for 421 responses and links; it may have https and a path. ADVERTISE if not set";
        max_connections MAX_CONNECTIONS = "10000", "10000", "open connections, at least 32. A quarter, at most 64, is reserved for other nodes. At the limit, clients that were idle for 1s are closed, and new ones wait up to 3s before a 503";
        consul_api CONSUL_API = "0", "1", "1 serves Consul's KV and session API below /v1/";
        peer_stream PEER_STREAM = "1", "0", "0 sends and accepts every message between nodes as a POST, never on an upgraded connection";
    }

    "Quorum mode" {
        durability DURABILITY = "disk", "memory", "leader: where the quorum must hold a write that has no `?durability=`: disk or memory. Followers with `DATA_DIR=:memory:` need memory";
        min_delay MIN_DELAY = "0.1ms", "0.1ms", "leader: shortest delay injected before an entry goes to a follower";
        max_delay MAX_DELAY = "1ms", "1ms", "leader: longest delay injected before an entry goes to a follower; set both to 0 for none";
        recovery_wait RECOVERY_WAIT = "2s", "2s", "leader: how long its start waits for all followers when enough have responded";
        max_tail MAX_TAIL = "65536", "65536", "leader: versions that it may be ahead of its quorum before writes get 503";
        backlog_max_bytes BACKLOG_MAX_BYTES = "64MiB", "64MiB", "leader: entries kept for followers that lag. One that lags more gets a snapshot; if the quorum does, writes get 503";
    }

    "Raft mode" {
        expect_nodes EXPECT_NODES = "", "3", "raft mode: voters of a new cluster, this one included; it is formed once all of them see each other. A read replica ignores it";
        bootstrap BOOTSTRAP = "0", "1", "raft mode: 1 forms a cluster if DATA_DIR is empty and all of PEERS report that they belong to none";
        voter VOTER = "1", "1", "raft mode: 0 makes this node a read replica, which never votes or leads; fixed once it has joined. A replica needs PEERS, and excludes BOOTSTRAP and RESTORE_FROM";
        synchronous SYNCHRONOUS = "full", "full", "raft mode: fsync at every commit (full), occasionally (normal) or never (off); the last two may lose acknowledged writes in a power cut";
        snapshot_every SNAPSHOT_EVERY = "10000", "10000", "raft mode: entries of the log between snapshots";
        snapshot_every_bytes SNAPSHOT_EVERY_BYTES = "64MiB", "64MiB", "bytes of the raft log between snapshots, if they come first, but at least the size of the last snapshot. A quarter of it, at most 64MiB, stays in memory. In quorum mode: bytes of a follower's journal between checkpoints, but at least half a checkpoint";
        unsynced_max_bytes UNSYNCED_MAX_BYTES = "64MiB", "64MiB", "raft mode: bytes of entries that may wait for the leader's disk before writes get 503";
    }

    "Timeouts" {
        write_timeout WRITE_TIMEOUT = "2s", "2s", "time for a write to reach its quorum. In quorum mode, the default is twice MAX_DELAY if that is longer";
        read_timeout READ_TIMEOUT = "2s", "2s", "longest wait of a read";
        heartbeat_interval HEARTBEAT_INTERVAL = "100ms", "100ms", "time between heartbeats, and until one counts as missed. In raft mode the default is 50ms, and it must be below ELECTION_TIMEOUT_MIN";
        max_missed_heartbeats MAX_MISSED_HEARTBEATS = "5", "5", "missed heartbeats in a row after which a follower is down";
        election_timeout_min ELECTION_TIMEOUT_MIN = "150ms", "150ms", "raft mode: shortest random wait before an election is repeated";
        election_timeout_max ELECTION_TIMEOUT_MAX = "300ms", "300ms", "raft mode: time without the leader before an election, and the longest random wait";
        header_timeout HEADER_TIMEOUT = "10s", "10s", "time for a request's headers to arrive, and again for its body; large messages of nodes get more. A watcher that is unreachable for three times as long is disconnected";
        shutdown_timeout SHUTDOWN_TIMEOUT = "5s", "5s", "time for requests in flight when the node stops; a partly received one gets 500ms";
    }

    "Security" {
        auth_file AUTH_FILE = "", "./tokens", "file of the tokens that clients need, as `quorate token` writes it";
        cluster_token_file CLUSTER_TOKEN_FILE = "", "/run/secrets/cluster-token", "file that holds CLUSTER_TOKEN, such as a Docker secret; the tokens on further lines are accepted too, so it can be rotated without a restart";
        tls_cert TLS_CERT = "", "certs/node1.pem", "PEM file of the certificate for clients, with its chain; they must then use https";
        tls_key TLS_KEY = "", "certs/node1.key", "PEM file of its private key";
        tls_client_ca TLS_CLIENT_CA = "", "certs/client-ca.pem", "PEM file of the CAs from which every client needs a certificate";
        peer_tls PEER_TLS = "", "prefer", "mutual TLS between nodes: off, prefer (where the other node has it) or require; require if PEER_TLS_CERT is set";
        peer_tls_cert PEER_TLS_CERT = "", "certs/node1.pem", "PEM file of the certificate for other nodes, with its chain";
        peer_tls_key PEER_TLS_KEY = "", "certs/node1.key", "PEM file of its private key";
        peer_tls_ca PEER_TLS_CA = "", "certs/ca.pem", "PEM file of the CAs whose certificates make their holders nodes";
        allowed_hosts ALLOWED_HOSTS = "", "store.example.org", "host names under which browsers may open this node, such as store.example.org. IP addresses, names without a dot, ADVERTISE and ADVERTISE_CLIENT are always allowed";
        cors_origins CORS_ORIGINS = "", "https://app.example.org", "origins whose pages may use this node through any visitor's browser, separated by commas; * for all";
    }

    "Backups" {
        backup_dir BACKUP_DIR = "", "./backups", "directory into which the leader writes backups; none if not set";
        backup_every BACKUP_EVERY = "1h", "1h", "time between backups in BACKUP_DIR; one is left out if nothing has changed";
        backup_keep BACKUP_KEEP = "24", "24", "backups kept in BACKUP_DIR; older ones are removed";
        restore_from RESTORE_FROM = "", "./backup-2026-01-31", "file of a backup that an empty cluster begins with: for the leader, or in raft mode the member that forms the cluster";
        backups_max BACKUPS_MAX = "2", "2", "backups read from this node at a time";
        backup_buffer_bytes BACKUP_BUFFER_BYTES = "48MiB", "48MiB", "memory for the old values of keys that are overwritten during backups, shared by all of them; beyond it they are cut off";
    }

    "Request limits" {
        max_key_bytes MAX_KEY_BYTES = "1024", "1024", "longest key";
        max_body_bytes MAX_BODY_BYTES = "1MiB", "1MiB", "largest request body of a client";
        max_peer_body_bytes MAX_PEER_BODY_BYTES = "64MiB", "64MiB", "largest request body of a peer";
        batch_max_bytes BATCH_MAX_BYTES = "1MiB", "1MiB", "entries in one message to a follower (one entry may be larger)";
        max_json_depth MAX_JSON_DEPTH = "128", "128", "deepest nesting of a JSON body";
        max_number_chars MAX_NUMBER_CHARS = "1000", "1000", "longest number in a JSON body, in characters, because some parsers reject huge integers; stored ones are still served";
        txn_ops_max TXN_OPS_MAX = "128", "128", "comparisons of a transaction, and operations in each of its branches";
        max_waiting_reads MAX_WAITING_READS = "10000", "10000", "reads that wait at a time";
    }

    "Watches, leases and retries" {
        max_watches MAX_WATCHES = "10000", "10000", "watches open at a time; raise MAX_CONNECTIONS with it";
        watch_buffer_bytes WATCH_BUFFER_BYTES = "1MiB", "1MiB", "changes that wait for the reader of a watch; beyond it the watch is cut off";
        watch_history_bytes WATCH_HISTORY_BYTES = "64MiB", "64MiB", "changes kept for watches that resume";
        key_history_bytes KEY_HISTORY_BYTES = "16MiB", "16MiB", "changes kept with the values that they replaced, for `quorate history` and `revert`; 0 keeps none";
        leases_max LEASES_MAX = "65536", "65536", "leases at a time, including the sessions and lock delays of Consul's API";
        idempotency_ttl IDEMPOTENCY_TTL = "10m", "10m", "how long the outcome of a request with an Idempotency-Key is remembered, from 1s to 7d";
        idempotency_max IDEMPOTENCY_MAX = "65536", "65536", "such outcomes that are remembered; of more, the oldest are forgotten";
        idempotency_max_bytes IDEMPOTENCY_MAX_BYTES = "256MiB", "256MiB", "bytes of such outcomes; beyond it the oldest are forgotten. The leader's value applies";
    }

    "Experiments" {
        allow_faults ALLOW_FAULTS = "0", "1", "1 lets clients delay, lose and cut off messages to other nodes: PUT /faults";
        predict_rows PREDICT_ROWS = "4096", "4096", "leader: sampled writes that predictions are made from; 0 records none";
        probe_reads PROBE_READS = "5", "5", "leader: reads of followers a second that measure how stale they are; 0: none";
        probe_writes PROBE_WRITES = "0", "5", "leader in quorum mode: own writes a second (at most 5) below `_quorate/probe/`, with each quorum in turn, that measure latencies; 0: none";
    }

    "Memory limits" {
        max_memory_bytes MAX_MEMORY_BYTES = "", "1GiB", "memory that this node may use, to which the store and the buffers are scaled; if not set, the least of the cgroup's limit, `ulimit -v`, `ulimit -d` and the RAM";
        max_store_bytes MAX_STORE_BYTES = "", "256MiB", "size of the store above which writes that grow it get 507; if not set, a quarter of what MAX_MEMORY_BYTES leaves after 64MiB. A store that is already larger still loads, and can shrink";
    }

    "Process" {
        log LOG = "info", "info", "what is logged: error, warn, info, debug, trace, or target=level, separated by commas. `quorate::http=debug` logs each failed request with the `trace_id` of its traceparent header, and `quorate::replication::raft=debug` logs that id at the leader for a forwarded write";
        log_format LOG_FORMAT = "text", "json", "how the log is written: text, or json: one JSON object a line";
        worker_threads WORKER_THREADS = "1", "1", "threads of the runtime; on shared cores, a second one costs more CPU time than it gains";
    }
}
