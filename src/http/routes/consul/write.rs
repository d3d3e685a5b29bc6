//! Plans a write on this node's copy, and submits it, until its comparisons hold.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::call::{Call, Early};
use crate::http::codec::error::{ApiError, Code};
use crate::http::routes::data::reserved;
use crate::replication::outcome::{ReadError, ReadOptions, Terms, TransactionRequest};
use crate::replication::reason::Reason;
use crate::replication::status::Role;
use crate::security::Role as TokenRole;
use crate::store::consul::{Op, Plan, SessionId, Verb};
use crate::store::{Key, PROBE_PREFIX, Store, Transaction, TransactionOutcome, Version, is_reserved};

/// After this many conflicts a raft member relays the request: writers nearer to the leader would win every time.
const CONFLICTS_MAX: usize = 2;

impl Call {
    /// Checks that the caller may use this key, or all keys with this prefix.
    pub(super) fn check_key(&self, role: TokenRole, key: &str, is_prefix: bool) -> Result<(), ApiError> {
        self.api.caller().check(role, key)?;
        if !is_prefix && (is_reserved(key) || key.starts_with(PROBE_PREFIX)) {
            return Err(reserved::rejection(key));
        }
        match key.is_empty() {
            true => Ok(()),
            false => Ok(crate::http::check_key(key, self.api.limits.max_key_bytes)?),
        }
    }

    /// Carries out operations atomically. The plan has their results, or their errors.
    pub(super) async fn run(&self, ops: &[Op]) -> Result<Plan, Early> {
        let mut written = Vec::new();
        for Op { verb, key, session, .. } in ops {
            self.check_key(
                if verb.writes() { TokenRole::Write } else { TokenRole::Read },
                key,
                verb.is_of_tree(),
            )?;
            written.extend(verb.writes().then(|| key.clone()));
            if matches!(verb, Verb::Lock | Verb::Unlock)
                && let Ok(id) = SessionId::parse(session)
            {
                self.api.caller().check_owner(id.number, "sessions")?;
                written.extend((*verb == Verb::Lock).then(|| id.key()));
            }
        }
        let plan = |store: &Store| {
            let plan = Plan::new(ops, store, self.api.limits.max_body_bytes)
                .map_err(|problem| ApiError::new(Code::TooLarge, format!("{problem}; nothing was stored")))?;
            Ok::<_, ApiError>((plan.transaction.clone(), plan))
        };
        if written.is_empty() {
            self.or_at_leader().await?;
            let replication = &self.api.replication;
            // Reads need no commit, and so cannot conflict, unless another thread has applied a write during the plan.
            let read = async {
                let store = replication.own_store()?;
                let (version, (_, plan)) = (store.highest_version(), plan(&store)?);
                Ok::<_, ApiError>((store.highest_version() == version).then_some(plan))
            };
            if let Some(plan) = replication.list_with(replication.linearizable().into(), read).await? {
                return Ok(plan);
            }
        }
        let (mut plan, outcome) = self.commit(written, plan).await?;
        plan.settle(&outcome);
        Ok(plan)
    }

    /// Returns what `plan` has said along with the transaction that succeeded. It waits for other writers of `keys` at this node, and after a
    /// conflict for those of all keys that it has compared.
    pub(super) async fn commit<T>(
        &self,
        mut keys: Vec<Key>,
        plan: impl Fn(&Store) -> Result<(Transaction, T), ApiError>,
    ) -> Result<(T, Arc<TransactionOutcome>), Early> {
        self.or_at_leader().await?;
        let replication = &self.api.replication;
        let deadline = Instant::now() + self.api.limits.write_timeout;
        let (mut conflicts, mut needed) = (0, 0);
        while Instant::now() < deadline {
            if conflicts >= CONFLICTS_MAX && replication.role() != Role::Leader && self.relayed_by().is_none()
            {
                return Err(Early::Relayed(self.relay().await?.into()));
            }
            let Ok(mut turns) = timeout_at(deadline, self.api.turns.take(&keys)).await else { break };
            self.reach(turns.iter().fold(needed, |needed, turn| needed.max(**turn))).await?;
            let (transaction, said) = plan(&*replication.own_store()?)?;
            let transaction = Arc::new(transaction);
            let request = TransactionRequest { transaction: transaction.clone(), quorum: None };
            let outcome = replication.transact(request, Terms::default()).await?.transaction;
            let outcome =
                outcome.ok_or_else(|| ApiError::new(Code::Internal, "the leader has reported no outcome"))?;
            turns.iter_mut().for_each(|turn| **turn = outcome.version);
            if outcome.succeeded {
                return Ok((said, outcome));
            }
            (conflicts, needed, keys) =
                (conflicts + 1, outcome.version, transaction.keys().cloned().collect());
        }
        let message =
            "other writes have changed its keys for all of WRITE_TIMEOUT: nothing was stored, try again";
        Err(ApiError::unavailable(Reason::Overloaded, message).into())
    }

    /// Waits until this node has applied a version.
    async fn reach(&self, version: Version) -> Result<(), ReadError> {
        if self.api.replication.version() >= version {
            return Ok(());
        }
        let options = ReadOptions { min_version: Some(version), ..ReadOptions::default() };
        self.api.replication.list_with(options.into(), async { Ok(()) }).await
    }
}
