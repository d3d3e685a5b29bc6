//! HTTP: routes to calls and back.
//!
//! The only place that knows status codes, and the only one that uses `axum` and `hyper`. The form of a request is checked here;
//! [`Replication`](crate::replication::Replication) decides what it means. Every error is JSON and carries `node_id`
//! (`codec/error.rs` has the table).
//!
//! ```text
//! server/       accepts connections, limits their number and time, and gives each to hyper
//! turns/        the order in which connections get the thread
//! middleware/   the gate: every request is counted, and denied unless its route is open or its token allows it
//! router.rs     the table of routes
//! extract.rs    what handlers take of a request
//! audit.rs      the log of who has changed what
//! ids.rs        the cluster and the history that a request is meant for
//! routes/       the handlers
//!   data/         /write /delete /read /api/command (read_write.rs), /kv, /txn, /lease, /data, /watch, /history
//!   consul/       /v1: Consul's KV and session API
//!   admin/        /cluster, /config, /faults, /backup
//!   observe/      /health /ready, /api/status /api/logs, /api/events, /metrics, /predict
//!   peer/         /replicate and the other messages of nodes, as POSTs or on a stream
//!   dashboard.rs  / and the files of ui/
//! state/        what the handlers share
//! codec/        bodies, queries, responses and errors
//! openapi/      /openapi.json
//! ```

mod audit;
mod codec;
mod extract;
mod ids;
#[cfg(feature = "internals")]
pub(crate) mod internals;
mod middleware;
mod openapi;
mod router;
mod routes;
mod server;
mod state;
mod turns;

pub(crate) use codec::json::{Bounds, check_key, parse_value};
pub(crate) use middleware::floor::find_floor;
pub(crate) use router::router;
pub(crate) use server::serve;
use state::Api;
pub(crate) use state::{ApiSetup, Load};
