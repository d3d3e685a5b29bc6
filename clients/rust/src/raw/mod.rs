//! The layer below [`Client`](crate::Client), on which the `quorate` commands are built too. It is no stable API.
//!
//! A command differs from a program in its policy. A client retries until its deadline. A command makes one
//! round through the nodes, unless that leaves an outcome unknown, and prints responses as they came.

mod base_url;
mod changes;
mod failover;
mod keep_alive;
mod listing;
mod lock;
mod pools;
mod request;
mod response;
mod subject;
mod tls;
mod token;
mod transport;

pub use crate::client::barrier;
pub use base_url::{BaseUrl, parse_url, unquote};
pub use changes::{Change, Changes, Start};
pub use failover::{Attempts, Nodes, Notify};
pub use keep_alive::{RENEWALS_PER_TTL, renew_until_ended, renewal};
pub use lock::{Contender, QUEUE_PREFIX};
pub(crate) use lock::{LockValue, Moment};
pub(crate) use request::millis;
pub use request::{Effect, NodeRequest, QueryParams, Retry, random_id};
pub use response::Response;
pub(crate) use subject::OrderedMap;
pub use tls::{Trust, pem_sections};
pub use token::{Token, tokens_and_comments, trim_token};
pub use transport::{CONNECT_TIMEOUT, Failure, Transport, http_builder, is_unsent, root_cause, with_query};
