//! An async client for quorate, a replicated key-value store. It runs on tokio, and works with both modes of a cluster.
//!
//! ```no_run
//! use quorate_client::Client;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let store = Client::new(["http://a:8000", "http://b:8000"])?;
//! let version = store.put("app/limit", 3).await?;
//! let entry = store.get("app/limit").await?.ok_or("it was deleted")?;
//! assert_eq!((entry.value.parse::<u32>()?, entry.version), (3, version));
//!
//! let lock = store.lock("job").await?;
//! println!("the fencing token is {}", lock.token());
//! lock.release().await?;
//!
//! let mut watch = store.watch_prefix("app/").initial().await?;
//! loop {
//!     for event in watch.poll().await? {
//!         println!("{:?} {}", event.kind, event.key);
//!     }
//! }
//! # }
//! ```
//!
//! - A call finds the leader and fails over, within [one deadline](Builder::timeout).
//! - A change is retried with an idempotency key, so it is applied once. If it fails, [`Error`] says whether it may have been applied.
//! - A read reflects every write that was acknowledged before it, unless [told otherwise](Consistency).
//! - A [`Mirror`] serves the reads of a prefix without a request.
//! - A [`Watch`] outlasts any outage, and a [`Lock`] excludes `quorate lock` and the Python client too.
//! - Any future may be dropped: the next call avoids a node that was silent, and locks and leases are released in the background.
//!
//! # Features
//!
//! TLS uses rustls with `aws-lc-rs` by default. A program that uses `ring` turns the default features off, and that one on. With
//! `custom-provider` instead, the client takes the `CryptoProvider` that the program has installed as its default.
//! Without any feature it does so too, and falls back on graviola, which needs a recent x86-64 or ARM64 CPU.
//!
#![doc = include_str!("recipes.md")]

#[doc(hidden)]
pub mod api;
mod builder;
mod client;
pub mod envelope;
mod error;
mod finite;
mod history;
mod lease;
mod lock;
mod mirror;
#[doc(hidden)]
pub mod raw;
mod read;
mod turns;
mod txn;
mod update;
mod value;
mod watch;
mod write;

use std::pin::Pin;
use std::time::Duration;

pub use builder::Builder;
pub use client::Client;
#[doc(hidden)]
pub use error::Hint;
pub use error::{Cause, Error, Rejection, Result};
pub use history::{GetHistory, History, KeyChange, KeyState};
pub use lease::Lease;
pub use lock::{Acquire, Leader, Lock, Lost, Observer};
pub use mirror::Mirror;
pub use read::{Consistency, Get, List};
pub use txn::{Compare, Op, Txn, TxnResult};
pub use value::{Entry, Value};
pub use watch::{Event, EventKind, StartWatch, Watch};
pub use write::{Durability, Write};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Stands in for longer times, which would overflow an `Instant`.
const TIME_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;
