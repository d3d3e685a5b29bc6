//! Times the Rust client's mirror and the client-side cache of redis-rs, each on a runtime with one thread.

use std::num::NonZeroUsize;

use quorate::bench::load::{KEY_PREFIX, Workload};
use quorate_client::{Client, Mirror};
use redis::caching::CacheConfig;
use redis::{AsyncCommands, AsyncConnectionConfig, pipe};
use tokio::runtime::Runtime;

use super::rust::{Replicated, Result, rate};
use super::{Mirrored, Target, check, small_value};

/// The reads that are timed together. One takes less time than the clock and the runtime do.
const READS: usize = 1_000;

/// What the store holds.
struct Inputs {
    /// In a random order.
    keys: Vec<String>,
    value: String,
    /// Has the prefix, but is none of `keys`.
    changed_key: String,
}

/// Returns the calls per second.
pub(super) fn per_second(call: Mirrored, target: &Target) -> Result<f64, String> {
    let digits = Workload::new(target.work.keys, 0, 1, 1).key_digits();
    let mut keys = Vec::from_iter((0..target.work.keys).map(|nth| format!("{KEY_PREFIX}{nth:0digits$}")));
    fastrand::shuffle(&mut keys);
    let inputs = Inputs { keys, value: small_value(), changed_key: format!("{KEY_PREFIX}changed") };
    let measure = if target.peer.is_own() { mirror } else { cache };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let rate = runtime.map_err(Into::into).and_then(|runtime| measure(call, &inputs, target, &runtime));
    let calls = if call == Mirrored::Get { READS } else { 1 };
    rate.map(|rate| rate * calls as f64).map_err(|error| error.to_string())
}

fn mirror(call: Mirrored, inputs: &Inputs, target: &Target, runtime: &Runtime) -> Result<f64> {
    let _context = runtime.enter();
    let Inputs { keys, value, changed_key } = inputs;
    let url = format!("http://{}", target.cluster.leader);
    let store = Client::new([&url])?;
    let writer = Client::new([&url])?;
    runtime.block_on(async { writer.delete(changed_key).await })?;

    let has = |mirror: &Mirror, key: &str, expected: &str| -> Result<bool> {
        let Some(entry) = mirror.get(key)? else { return Ok(false) };
        Ok(entry.value.parse::<&str>()? == expected)
    };
    if call == Mirrored::Load {
        return rate(runtime, async || has(&store.mirror(KEY_PREFIX).await?, &keys[0], value));
    }

    let mirror = runtime.block_on(store.mirror(KEY_PREFIX))?;
    if call == Mirrored::Get {
        let mut keys = keys.iter().cycle();
        return rate(runtime, async || {
            keys.by_ref().take(READS).try_fold(true, |is_right, key| Ok(is_right & has(&mirror, key, value)?))
        });
    }

    let mut seen = 0;
    rate(runtime, async || {
        let new_value = fastrand::u64(..).to_string();
        writer.put(changed_key, &new_value).await?;
        while !has(&mirror, changed_key, &new_value)? {
            seen = mirror.changed(seen).await?;
        }
        Ok(true)
    })
}

fn cache(call: Mirrored, inputs: &Inputs, target: &Target, runtime: &Runtime) -> Result<f64> {
    let Inputs { keys, value, changed_key } = inputs;
    let client = redis::Client::open(format!("redis://{}?protocol=resp3", target.cluster.leader))?;
    let connection = runtime.block_on(client.get_multiplexed_async_connection())?;
    let store = Replicated { connection, copies: target.copies() };
    runtime.block_on(store.write::<usize>(pipe().del(changed_key)))?;
    if call == Mirrored::Load {
        return rate(runtime, async || Ok(store.list().await?.len() == keys.len()));
    }

    // Each shard of the cache gets an equal part of its size, but not of the keys.
    let size = NonZeroUsize::new(4 * keys.len() + 10_000).ok_or("the cache has no size")?;
    let config = AsyncConnectionConfig::new().set_cache_config(CacheConfig::new().set_size(size));
    let mut cached = runtime.block_on(client.get_multiplexed_async_connection_with_config(&config))?;
    for key in keys {
        runtime.block_on(cached.get::<_, String>(key))?;
    }

    if call == Mirrored::Get {
        let mut cycle = keys.iter().cycle();
        let rate = rate(runtime, async || {
            let mut is_right = true;
            for key in cycle.by_ref().take(READS) {
                is_right &= cached.get::<_, String>(key).await? == *value;
            }
            Ok(is_right)
        })?;
        let misses = cached.get_cache_statistics().map(|statistics| statistics.miss);
        check(misses == Some(keys.len()), "a measured read has missed the cache")?;
        return Ok(rate);
    }

    rate(runtime, async || {
        let new_value = fastrand::u64(..).to_string();
        let is_set = store.write(pipe().set(changed_key, &new_value)).await?;
        // It has no call that waits for a change, and a hit does not let the connection's task run.
        while cached.get::<_, String>(changed_key).await? != new_value {
            tokio::task::yield_now().await;
        }
        Ok(is_set)
    })
}
