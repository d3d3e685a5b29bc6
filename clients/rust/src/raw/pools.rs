//! A connection pool for each tokio runtime. A connection is driven by a task of the runtime that has opened it,
//! so for every other one it hangs while that runtime is idle.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

pub(super) struct Pools {
    /// The pool of the next runtime. It is built ahead, so that a wrong file shows before any request.
    spare: Option<reqwest::Client>,
    /// A task of the runtime owns its pool, until the runtime ends or the sender is dropped.
    by_runtime: HashMap<Id, (Weak<reqwest::Client>, oneshot::Sender<()>)>,
}

impl Pools {
    pub(super) fn new(first: reqwest::Client) -> Pools {
        Pools { spare: Some(first), by_runtime: HashMap::new() }
    }

    /// The pool of the calling runtime.
    pub(super) fn current(
        &mut self,
        build: impl FnOnce() -> Result<reqwest::Client, String>,
    ) -> Result<Arc<reqwest::Client>, String> {
        let runtime = Handle::current();
        if let Some(pool) = self.by_runtime.get(&runtime.id()).and_then(|(pool, _)| pool.upgrade()) {
            return Ok(pool);
        }

        let pool = Arc::new(self.spare.take().map_or_else(build, Ok)?);
        let (keep, dropped) = oneshot::channel();
        self.by_runtime.retain(|_, (_, keep)| !keep.is_closed());
        self.by_runtime.insert(runtime.id(), (Arc::downgrade(&pool), keep));

        let owned = pool.clone();
        runtime.spawn(async move {
            let _ = dropped.await;
            drop(owned);
        });
        Ok(pool)
    }
}
