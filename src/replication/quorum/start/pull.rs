//! Reads the stores of the followers that a starting leader has chosen, page by page.
//!
//! The followers have promised, so what they hold does not change. Leader and follower work at the same time: while a page is stored, the
//! next one is read and sent.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use futures::future::join_all;
use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use tokio::task::yield_now;

use super::{Adoption, Recovery};
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::store::{Store, Version};
use crate::wire::{
    Addressee, Header, Incarnation, PeerError, PeerPath, PullReply, PullRequest, decode, encode,
};

/// Tries of one page of a follower's store before that follower counts as gone.
const PULL_TRIES: u32 = 3;

/// Entries that are stored before the leader looks whether more of the next page has come.
const ENTRIES_AT_ONCE: usize = 256;

impl Recovery<'_> {
    /// Fills the store with all that the base has, and what the others have above it. Fails with the follower that went away, and leaves
    /// nothing then: the next adoption may be of other data.
    pub(super) async fn pull(&self, adoption: &Adoption) -> Result<(), PeerUrl> {
        let lost = OnceLock::new();
        let above_base = adoption.others.iter().map(|url| (url, adoption.applied_through));
        let pulls = adoption.base.iter().map(|base| (base, 0)).chain(above_base).map(async |(url, above)| {
            let Err(error) = self.pull_from(url, above, &lost).await else { return };
            match &error {
                PeerError::Refused(refusal) => {
                    tracing::warn!(target: REPEATED, follower = %url, problem = refusal.message, "pull rejected");
                }
                _ => tracing::debug!(follower = %url, %error, "pull failed"),
            }
            lost.get_or_init(|| url.clone());
        });
        // No request is dropped: to the transport that is silence, and it would hold back the next messages to a sound follower.
        join_all(pulls).await;
        let Some(lost) = lost.into_inner() else { return Ok(()) };
        self.shared.store.clear();
        Err(lost)
    }

    /// Ends early, with the page that is in flight, once another follower is `lost`.
    async fn pull_from(
        &self,
        url: &PeerUrl,
        above: Version,
        lost: &OnceLock<PeerUrl>,
    ) -> Result<(), PeerError> {
        let to = self.answers.get(url).map_or(Incarnation(0), |answer| answer.incarnation);
        let request = |after| PullRequest { header: Header { epoch: self.epoch, to }, above, after };
        // This needs no lock: the leader does not serve yet, so nobody else uses its store.
        let store = &self.shared.store;
        let mut page = self.pull_page(url, request(None)).await?;
        loop {
            // While this page is stored, the follower reads the next one.
            let next = async {
                match next_after(&page)?.filter(|_| lost.get().is_none()) {
                    Some(after) => self.pull_page(url, request(Some(after))).await.map(Some),
                    None => Ok(None),
                }
            };
            let (next, stored) = futures::join!(next, store_page(&page, store));
            stored?;
            match next? {
                Some(next) => page = next,
                None => return Ok(()),
            }
        }
    }

    /// Asks for a page, and again if there is no answer: after giving up, the store would have to be read from its beginning.
    async fn pull_page(&self, url: &PeerUrl, request: PullRequest) -> Result<Bytes, PeerError> {
        let (body, mut tries) = (encode(&request), 1);
        loop {
            let deadline = self.shared.settings.limits.down_after() * self.pull_timeout_factor;
            let answer =
                self.shared.env.transport.post(url, PeerPath::Pull, body.clone().into(), deadline).await;
            match answer.and_then(|answer| answer.of(Addressee::Node(request.header.to.0))) {
                Err(PeerError::NoResponse(_)) if tries < PULL_TRIES => tries += 1,
                answer => return answer,
            }
        }
    }
}

/// The key to continue after, as the page names it; `None` after the last page. Reads no further than to there.
fn next_after(page: &[u8]) -> Result<Option<String>, PeerError> {
    struct NextPage(Option<Option<String>>);

    impl<'de> Visitor<'de> for &mut NextPage {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a page")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut page: A) -> Result<(), A::Error> {
            while let Some(name) = page.next_key::<&str>()? {
                if name == "next" {
                    self.0 = Some(page.next_value()?);
                    return Ok(());
                }
                page.next_value::<IgnoredAny>()?;
            }
            Ok(())
        }
    }

    let mut next = NextPage(None);
    // It complains about the rest of the page, which is read later.
    let read = serde_json::Deserializer::from_slice(page).deserialize_map(&mut next);
    match (next.0, read) {
        (Some(next), _) => Ok(next),
        (None, Ok(())) => Ok(None),
        (None, Err(error)) => Err(PeerError::Garbled(error.to_string())),
    }
}

async fn store_page(page: &[u8], store: &Store) -> Result<(), PeerError> {
    let reply: PullReply = decode(page).map_err(PeerError::Garbled)?;
    for (nth, entry) in reply.entries.into_iter().enumerate() {
        store.apply(&entry.try_into().map_err(PeerError::Garbled)?);
        // The next page is larger than what the system keeps of it: unless it is read meanwhile, its follower has to wait.
        if nth % ENTRIES_AT_ONCE == 0 {
            yield_now().await;
        }
    }
    Ok(())
}
