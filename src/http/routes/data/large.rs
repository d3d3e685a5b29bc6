//! Small requests that work on much of the store in one step.

use axum::http::Uri;
use tokio::sync::OwnedSemaphorePermit;

use crate::http::Api;
use crate::http::turns::whole_turn;
use crate::replication::outcome::Reads;
use crate::store::Entry;

/// About what a listing has that needs no turn.
pub(super) const SMALL_KEYS_MAX: usize = 100;
const SMALL_TREE_BYTES_MAX: usize = 20 << 10;

/// Keys of a tree that are counted for its share of the bytes in flight, and what each adds to its size.
const COUNTED_KEYS_MAX: usize = 4_096;
const KEY_SHARE_BYTES: usize = 128;

/// Returns true if these keys and prefixes hold more than a listing that needs no turn.
pub(crate) fn is_large<'a>(api: &Api, parts: impl IntoIterator<Item = Reads<'a>>) -> bool {
    let Ok(store) = api.own_store() else { return false };
    let (mut keys, mut bytes) = (0, 0);
    parts.into_iter().any(|part| {
        bytes += match part {
            Reads::Key(key) => store
                .get(key)
                .and_then(|held| held.change.into_value())
                .map_or(0, |value| value.as_str().len()),
            Reads::Prefix(prefix) => {
                let page = store.page(prefix, None, SMALL_KEYS_MAX + 1);
                keys += page.len();
                page.iter().map(Entry::size_bytes).sum()
            }
            Reads::All => return true,
        };
        keys > SMALL_KEYS_MAX || bytes > SMALL_TREE_BYTES_MAX
    })
}

/// Precedes a write that visits these trees. A raft leader does that in the queue of all writes, so there they
/// count as bytes in flight: keep the share until the write is done.
pub(crate) async fn admit_trees(api: &Api, uri: &Uri, prefixes: &[&str]) -> Option<OwnedSemaphorePermit> {
    if !is_large(api, prefixes.iter().copied().map(Reads::Prefix)) {
        return None;
    }
    whole_turn().await;
    if !api.replication.is_raft() {
        return None;
    }
    let bytes = api.own_store().map_or(0, |store| {
        let entries = prefixes.iter().flat_map(|prefix| store.page(prefix, None, COUNTED_KEYS_MAX));
        entries.take(COUNTED_KEYS_MAX).map(|entry| entry.size_bytes() + KEY_SHARE_BYTES).sum()
    });
    Some(api.bodies.take_for_trees(uri, bytes).await)
}
