//! The one rule for the key history, the log and watches: unless it is an admin's, a token sees no value that
//! was replaced before this node knew the token.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::reason::Reason;
use crate::replication::Replication;
use crate::replication::history::Applied;
use crate::security::{Loaded, Reached, Role};

/// The pause before a node tries again to catch up.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Sets `loaded` once this node has every change that was made so far. Each try takes up to `time_limit`.
pub(crate) async fn find_floor(replication: Replication, time_limit: Duration, loaded: Loaded) {
    while replication.catch_up(Instant::now() + time_limit).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
    let Applied { version, index } = replication.applied();
    _ = loaded.set(Reached { history_id: replication.history_id(), version, index });
}

impl Api {
    /// The position above which the caller may see changes. `None` if it may see all that the node keeps.
    pub(in crate::http) async fn floor(&self) -> Result<Option<Applied>, ApiError> {
        let caller = self.caller();
        let Some(grant) = caller.grant().filter(|grant| grant.record.role < Role::Admin) else {
            return Ok(None);
        };
        let recovered = self.replication.recovered()?;
        let Some(loaded) = self.security.loaded(grant) else { return Ok(Some(recovered)) };

        let reached = timeout(self.limits.read_timeout, loaded.wait()).await.map_err(|_| {
            let message =
                "this node has not caught up with its leader since it loaded this token: ask another one";
            ApiError::unavailable(Reason::NotCaughtUp, message)
        })?;
        // A follower that has gone over to another history got all of that after it knew the token.
        let loaded = (reached.history_id == self.replication.history_id())
            .then_some(Applied { version: reached.version, index: reached.index });
        Ok(Some(loaded.unwrap_or_default().max(recovered)))
    }
}
