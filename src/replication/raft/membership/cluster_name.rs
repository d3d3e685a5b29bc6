//! `CLUSTER_NAME`: a node without data has no cluster id yet, so its name decides which cluster it may form or join.

use crate::wire::{Refusal, RefusalReason};

/// Fails unless the node without data and the other one have the same name, or neither has one.
pub(super) fn check(of_empty: Option<&str>, of_other: Option<&str>) -> Result<(), Refusal> {
    if of_empty == of_other {
        return Ok(());
    }
    let [of_empty, of_other] =
        [of_empty, of_other].map(|name| name.map_or("not set".to_owned(), |name| format!("{name:?}")));
    let message = format!(
        "CLUSTER_NAME is {of_empty} on the new node, but {of_other} on its peer: check the address, or give both the same"
    );
    Err(Refusal::new(RefusalReason::WrongCluster, message))
}
