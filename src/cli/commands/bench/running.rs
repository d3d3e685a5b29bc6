//! What a benchmark of a running cluster needs besides the load: the leader's delays, and keys that are nobody else's.

use serde::Deserialize;

use crate::bench::Settings;
use crate::bench::ideal::Uniform;
use crate::bench::load::KEY_PREFIX;
use crate::cli::output::remark;
use crate::config::parse_duration;
use crate::store::PROBE_PREFIX;
use crate::wire::{HttpClient, PeerUrl};

/// A new prefix for each run, so that no key of a user or of another run is overwritten or deleted.
///
/// Probes stay out of the key history, and their `memory` writes do not make a restarted leader wait for all
/// followers.
pub(super) fn key_prefix(is_ordinary: bool) -> String {
    let directory: &str = if is_ordinary { "" } else { PROBE_PREFIX };
    format!("{directory}{KEY_PREFIX}{:06x}-", fastrand::u32(..1 << 24))
}

/// The delays that the leader injects now. `None` if it reports none, as in raft mode.
pub(super) async fn delays(client: &HttpClient, leader: &PeerUrl) -> Option<Uniform> {
    #[derive(Deserialize)]
    struct Config {
        min_delay: String,
        max_delay: String,
    }
    let response = client.get(&format!("{leader}/config"), &[]).await.ok()?;
    let config: Config = serde_json::from_slice(&response.body).ok()?;
    Some(Uniform {
        min: parse_duration(&config.min_delay).ok()?,
        max: parse_duration(&config.max_delay).ok()?,
    })
}

/// Deletes the keys of the run. If that fails, as with too many keys, the measurements still hold.
///
/// This write has the cluster's own durability: after a `memory` delete, a power cut could bring the keys back.
pub(super) async fn delete_keys(client: &HttpClient, settings: &Settings) {
    #[derive(Deserialize)]
    struct Done {
        deleted: u64,
    }
    let body = serde_json::json!({"prefix": settings.key_prefix}).to_string();
    let response = client.post(&format!("{}/delete_prefix", settings.leader), &[], body.into()).await;
    let done: Option<Done> = response.ok().and_then(|response| serde_json::from_slice(&response.body).ok());
    if done.is_none_or(|done| done.deleted == 0) {
        remark_keys_left(settings);
    }
}

pub(super) fn remark_keys_left(settings: &Settings) {
    remark(&format!(
        "the keys of this run are still in the cluster; to remove them: quorate delete --in-parts --prefix {}",
        settings.key_prefix
    ));
}
