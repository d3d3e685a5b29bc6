//! The holder of a request's token, and the keys that it may use.
//!
//! Every check here looks at the request alone and comes before the store is asked, so a 403 says nothing about what exists.

use std::sync::Arc;

use quorate_client::raw::QUEUE_PREFIX;

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::security::{Grant, Role};
use crate::store::{Command, LeaseId, RETRY_PREFIX, shows_records};

/// The low bits of a lease's number that name its owner. The others are random.
const OWNER_BITS: u32 = 24;

tokio::task_local! {
    /// The caller of the request whose handler runs. A response's stream outlives that, and takes a clone with it.
    pub(super) static CURRENT: Caller;
}

/// Who has sent a request.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// The node asks for no token, so all keys are open.
    Anybody,
    /// It has shown no token.
    Nobody,
    /// It has shown a valid one.
    Holder(Arc<Grant>),
}

impl Api {
    /// The caller of the request whose handler runs. Anywhere else it has no rights.
    pub(in crate::http) fn caller(&self) -> Caller {
        match self.security.has_tokens() {
            true => CURRENT.try_with(Caller::clone).unwrap_or(Caller::Nobody),
            false => Caller::Anybody,
        }
    }
}

impl Caller {
    /// Its token's grant, if it has one.
    pub(crate) fn grant(&self) -> Option<&Arc<Grant>> {
        if let Caller::Holder(grant) = self { Some(grant) } else { None }
    }

    /// Returns true if it gets no details of the cluster.
    pub(crate) fn is_nobody(&self) -> bool {
        matches!(self, Caller::Nobody)
    }

    /// `None` if it may use all keys.
    fn prefixes(&self) -> Option<&[String]> {
        match self {
            Caller::Anybody => None,
            Caller::Nobody => Some(&[]),
            Caller::Holder(grant) => grant.record.prefixes.as_deref(),
        }
    }

    /// Returns true if there are keys that it may not use.
    pub(crate) fn is_restricted(&self) -> bool {
        self.prefixes().is_some()
    }

    /// Returns true if it may use this key, and so every key that begins with it.
    pub(crate) fn sees(&self, key: &str) -> bool {
        // The queue of a lock goes with the lock's key.
        let key = key.trim_prefix(QUEUE_PREFIX);
        self.prefixes().is_none_or(|prefixes| prefixes.iter().any(|prefix| key.starts_with(prefix)))
    }

    /// Fails unless it has at least this role.
    pub(crate) fn check_role(&self, needed: Role) -> Result<(), ApiError> {
        match self {
            Caller::Nobody => Err(ApiError::new(
                Code::Unauthorized,
                "the token is missing: send `authorization: Bearer <token>`",
            )),
            Caller::Holder(grant) if grant.record.role < needed => {
                Err(self.forbidden(&format!("has the role {}, and this needs {needed}", grant.record.role)))
            }
            _ => Ok(()),
        }
    }

    /// Fails unless it may use this key, or all keys with this prefix, in this role.
    pub(crate) fn check(&self, needed: Role, key: &str) -> Result<(), ApiError> {
        self.check_role(needed)?;
        if self.sees(key) { Ok(()) } else { Err(self.outside()) }
    }

    /// Fails if a listing or watch of this prefix or key would show idempotency records to any but an admin. They
    /// hold the values that transactions have read, whenever those were replaced.
    pub(crate) fn check_records(&self, asked: &str) -> Result<(), ApiError> {
        let overlaps = RETRY_PREFIX.starts_with(asked) || asked.starts_with(RETRY_PREFIX);
        if overlaps && shows_records(asked) { self.check_role(Role::Admin) } else { Ok(()) }
    }

    /// The longest prefix that has all the keys below `asked` which it may use. Fails if there can be none.
    pub(crate) fn narrow(&self, asked: &str) -> Result<String, ApiError> {
        self.check_records(asked)?;
        if self.sees(asked) {
            return Ok(asked.to_owned());
        }
        let below =
            self.prefixes().into_iter().flatten().map(String::as_str).filter(|own| own.starts_with(asked));
        let common = below.reduce(|one, other| {
            let same = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
            &one[..same.map(|(c, _)| c.len_utf8()).sum()]
        });
        common.map(str::to_owned).ok_or_else(|| self.outside())
    }

    /// The name under which its `Idempotency-Key` is stored. A step stays one, of a command that no other name can join.
    pub(crate) fn retry_name(&self, name: &str) -> Option<String> {
        let grant = self.grant()?;
        let digest = grant.digest(name.as_bytes());
        let Some(Command { start, id }) = Command::of_name(name) else { return Some(digest) };

        let id = u64::from_str_radix(&grant.digest(&id.to_be_bytes())[..16], 16).unwrap_or_default();
        Some(format!("{}{digest}", Command { start, id }))
    }

    /// A lease's number that names this caller as its owner, so that ownership needs no record and cannot lag.
    pub(crate) fn lease_number(&self, random: u64) -> u64 {
        let Some(grant) = self.grant() else { return random };
        let high = random >> OWNER_BITS;
        let digest = grant.digest(format!("{high} {}", serde_json::json!(grant.record.prefixes)).as_bytes());
        high << OWNER_BITS | u64::from_str_radix(&digest[..OWNER_BITS as usize / 4], 16).unwrap_or_default()
    }

    /// A lease reaches its keys, so a token with prefixes may use only those that were granted to its name with the same prefixes.
    pub(crate) fn check_lease(&self, lease: LeaseId) -> Result<(), ApiError> {
        self.check_owner(lease.number(), "leases")
    }

    /// The same for any `kind` of things that have a [number](Caller::lease_number).
    pub(crate) fn check_owner(&self, number: u64, kind: &str) -> Result<(), ApiError> {
        let is_own = || self.grant().is_some() && self.lease_number(number) == number;
        if !self.is_restricted() || is_own() {
            Ok(())
        } else {
            Err(self.forbidden(&format!("may use only its own {kind}")))
        }
    }

    fn outside(&self) -> ApiError {
        match self.prefixes().unwrap_or_default() {
            [] => self.forbidden("has an empty list of prefixes, and may use no key"),
            prefixes => self.forbidden(&format!("may use only keys that begin with one of {prefixes:?}")),
        }
    }

    fn forbidden(&self, why: &str) -> ApiError {
        let name = self.grant().map_or("", |grant| &grant.record.name);
        ApiError::new(Code::Forbidden, format!("the token {name} {why}: nothing was done"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::Ttl;

    fn holder(name: &str, prefixes: &[&str]) -> Caller {
        Caller::Holder(Grant::named(name, Role::Write, prefixes))
    }

    #[test]
    fn a_prefix_is_narrowed_to_what_the_token_has_below_it() {
        let caller = holder("a", &["app/ä/", "app/ö/", "b/"]);
        let narrowed = ["", "a", "b", "b/1", "app/ä"].map(|asked| caller.narrow(asked).unwrap());
        assert_eq!(narrowed, ["", "app/", "b/", "b/1", "app/ä/"]);
        assert!(caller.narrow("app/x").is_err() && Caller::Nobody.narrow("").is_err());
    }

    #[test]
    fn a_lease_belongs_to_a_name_and_its_prefixes() {
        let (owner, ttl) = (holder("a", &["a/"]), Ttl::new(Duration::from_secs(9)).unwrap());
        let lease = LeaseId::new(ttl, owner.lease_number(u64::MAX));
        let callers = [owner, holder("a", &["b/"]), holder("b", &[]), holder("b", &["a/"]), Caller::Nobody];
        assert_eq!(
            callers.map(|caller| caller.check_lease(lease).is_ok()),
            [true, false, true, false, false]
        );
    }
}
