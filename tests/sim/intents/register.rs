//! One key that only compare-and-swaps change. Each writes a number of its own, and has as its *parent* the
//! number that it expects. The chain of parents from the final value must have every swap that was
//! acknowledged or seen, so a fork and a lost write both show.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quorate::store::consul::{Item, Op, Verb};
use quorate::store::{Action, Change, Comparison, Expected, Intent, Key, Transaction, Version};

use super::client::{Reply, change_all};
use super::{Client, LASTING};

/// The number and the version of the missing key.
const MISSING: u64 = 0;

#[derive(Default)]
pub struct Register(Mutex<History>);

#[derive(Default)]
struct History {
    /// The parent of each swap, and what its client was told.
    swaps: BTreeMap<u64, (u64, Reply)>,
    /// The version of each swap that was acknowledged or seen.
    applied: BTreeMap<u64, Version>,
}

impl History {
    fn note_applied(&mut self, number: u64, version: Version) {
        assert_eq!(
            *self.applied.entry(number).or_insert(version),
            version,
            "swap {number} was applied twice"
        );
    }
}

fn key() -> Key {
    format!("{LASTING}register").into()
}

impl Register {
    async fn read(&self, client: &Client<'_>) -> Option<(u64, Version)> {
        let read = client.read(&[key()]).await?.remove(0);
        let Some(value) = read.value else { return Some((MISSING, MISSING)) };
        let bytes = Item::parse(value.as_str(), read.version).bytes;
        let number = u64::from_be_bytes(bytes.try_into().expect("a swap has written it"));
        self.0.lock().note_applied(number, read.version);
        Some((number, read.version))
    }

    /// Reads the key, and lets two swaps race for it.
    pub async fn swap(&self, client: &Client<'_>) -> Option<()> {
        let (parent, index) = self.read(client).await?;
        let numbers = [client.unique(), client.unique()];
        let [one, other] =
            numbers.map(|number| match parent == MISSING || client.draw(fastrand::Rng::bool) {
                true => (by_index(index, number), "swaps by index"),
                false => (by_bytes(client, parent, number), "swaps by bytes"),
            });
        let replies = client.race(one.0, other.0).await;
        let history = &mut *self.0.lock();
        for (number, kind, reply) in [(numbers[0], one.1, replies.0), (numbers[1], other.1, replies.1)] {
            if let Reply::Done(outcome) = &reply {
                client.count(if outcome.succeeded { kind } else { "swaps that lost" });
                if outcome.succeeded {
                    history.note_applied(number, outcome.version);
                }
            }
            history.swaps.insert(number, (parent, reply));
        }
        Some(())
    }

    /// Checks all swaps against the final value. `None` if that cannot be read now.
    pub async fn judge(&self, client: &Client<'_>) -> Option<()> {
        let (last, _) = self.read(client).await?;
        let History { swaps, applied } = &*self.0.lock();
        let chain =
            BTreeSet::from_iter(std::iter::successors(Some(last), |number| Some(swaps.get(number)?.0)));
        for (number, (parent, reply)) in swaps {
            let is_kept = chain.contains(number);
            assert!(
                is_kept || !applied.contains_key(number),
                "swap {number} of {parent} is forked off or lost"
            );
            match reply {
                Reply::Unknown if is_kept => client.count("swaps of unknown outcome seen"),
                Reply::Done(outcome) => {
                    assert_eq!(is_kept, outcome.succeeded, "swap {number} was told the wrong result");
                    assert_ne!(*parent, last, "swap {number} has lost against nobody");
                }
                _ => assert!(!is_kept, "swap {number} is stored, and was told {reply:?}"),
            }
        }
        Some(())
    }
}

fn by_index(index: Version, number: u64) -> Action {
    let bytes = number.to_be_bytes().into();
    Intent::Consul(vec![Op { verb: Verb::Cas, key: key(), bytes, index, ..Op::default() }]).into()
}

/// The parent may have Consul's attributes, with which the same bytes are another value.
fn by_bytes(client: &Client<'_>, parent: u64, number: u64) -> Action {
    let value = |number: u64| Item { bytes: number.to_be_bytes().into(), ..Item::default() }.to_value();
    let swap = Transaction {
        comparisons: vec![Comparison { key: key(), expected: Expected::Value(value(parent)) }],
        retry: client.maybe_retry_key(),
        ..change_all(&[key()], Change::put(value(number)))
    };
    Action::from(swap).comparing_bytes(vec![0])
}
