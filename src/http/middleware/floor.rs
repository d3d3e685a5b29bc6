//! The one rule for the key history, the log and watches: unless it is an admin's, a token sees no value that
//! was replaced before this node knew the token.

use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::replication::history::Applied;
use crate::security::Role;

impl Api {
    /// The position above which the caller may see changes. `None` if it may see all that the node keeps.
    pub(in crate::http) fn floor(&self) -> Result<Option<Applied>, ApiError> {
        let caller = self.caller();
        let Some(grant) = caller.grant().filter(|grant| grant.record.role < Role::Admin) else {
            return Ok(None);
        };
        let recovered = self.replication.recovered()?;

        // A follower that has gone over to another history got all of that after it knew the token.
        let loaded = self.security.loaded(grant);
        let loaded = loaded.filter(|loaded| loaded.history_id == self.replication.history_id());
        let loaded = loaded.map(|loaded| Applied { version: loaded.version, index: loaded.index });
        Ok(Some(loaded.unwrap_or_default().max(recovered)))
    }
}
