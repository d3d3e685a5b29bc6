//! A watch of the keys that its caller may use.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::http::codec::error::ApiError;
use crate::http::codec::response::BytesAs;
use crate::http::middleware::caller::Caller;
use crate::machine::watch::{self, ChangeBatch, Filter, Watched};
use crate::security::Role;

/// The narrowest filter for what `caller` may see of `asked`, and the caller by which its changes must still be filtered.
pub(crate) fn narrow(asked: Filter, caller: Caller) -> Result<(Filter, Caller), ApiError> {
    let filter = match asked {
        Filter::Key(key) => {
            caller.check(Role::Read, &key)?;
            caller.check_records(&key)?;
            Filter::Key(key)
        }
        Filter::Prefix(prefix) => Filter::Prefix(caller.narrow(&prefix)?.into()),
    };
    // Such watches share the text of their events.
    let caller = if caller.sees(filter.prefix()) { Caller::Anybody } else { caller };
    Ok((filter, caller))
}

/// A watch that leaves out the changes which `caller` may not see.
pub(super) struct Watch {
    all: watch::Watch,
    pub caller: Caller,
    /// The history of all its changes.
    pub history_id: Option<String>,
    pub bytes_as: BytesAs,
}

impl Watch {
    pub(super) fn new(
        all: watch::Watch,
        caller: Caller,
        history_id: Option<String>,
        bytes_as: BytesAs,
    ) -> Watch {
        Watch { all, caller, history_id, bytes_as }
    }

    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Watched {
        loop {
            match self.all.next().await {
                Watched::Changes(batch) if self.caller.is_restricted() => {
                    let visible = batch.changes.iter().filter(|change| self.caller.sees(&change.entry.key));
                    let changes: Vec<_> = visible.cloned().collect();
                    if !changes.is_empty() {
                        return Watched::Changes(Arc::new(ChangeBatch::new(changes)));
                    }
                }
                watched => return watched,
            }
        }
    }
}

impl Deref for Watch {
    type Target = watch::Watch;

    fn deref(&self) -> &watch::Watch {
        &self.all
    }
}

impl DerefMut for Watch {
    fn deref_mut(&mut self) -> &mut watch::Watch {
        &mut self.all
    }
}
