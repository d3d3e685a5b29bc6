//! Times the Rust client and redis-rs, each on a runtime with one thread.

use std::collections::HashMap;
use std::error::Error;

use futures::StreamExt;
use futures::future::try_join_all;
use quorate::bench::load::KEY_PREFIX;
use quorate_client::{Client, Consistency, Op, Txn, Value};
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, FromRedisValue, Pipeline, cmd, pipe};
use tokio::runtime::Runtime;

use super::{
    BATCH, Feature, Record, TASKS, Target, check, document, large_value, repeat, small_value, timed,
};

const KEY: &str = "rust";
/// The calls of each task in one round, so that few are spent on waiting for the last task.
const TASK_CALLS: usize = 20;
/// Releases a lock of Valkey only for its holder.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";

pub(super) type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// What is written, and expected of reads.
struct Inputs {
    value: String,
    bytes: Vec<u8>,
    document: Vec<Record>,
    batch: Vec<String>,
}

/// Returns the calls per second.
pub(super) fn per_second(feature: Feature, target: &Target) -> Result<f64, String> {
    let batch = (0..BATCH).map(|nth| format!("transaction/{nth}")).collect();
    let inputs = Inputs { value: small_value(), bytes: large_value(), document: document(), batch };
    let measure = if target.peer.is_own() { quorate } else { valkey };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let rate = runtime.map_err(Into::into).and_then(|runtime| measure(feature, &inputs, target, &runtime));
    let calls = if feature == Feature::GetInTasks { TASKS * TASK_CALLS } else { 1 };
    rate.map(|rate| rate * calls as f64).map_err(|error| error.to_string())
}

/// Repeats a call that returns whether its result was right.
pub(super) fn rate(runtime: &Runtime, mut call: impl AsyncFnMut() -> Result<bool>) -> Result<f64> {
    Ok(repeat(|| {
        let (time, is_right) = timed(|| runtime.block_on(call()));
        check(is_right.map_err(|error| error.to_string())?, "of the Rust call").map(|()| time)
    })?)
}

async fn in_tasks(call: impl AsyncFn() -> Result<bool>) -> Result<bool> {
    let task = async || {
        let mut is_right = true;
        for _ in 0..TASK_CALLS {
            is_right &= call().await?;
        }
        Result::<bool>::Ok(is_right)
    };
    Ok(!try_join_all((0..TASKS).map(|_| task())).await?.contains(&false))
}

fn quorate(feature: Feature, inputs: &Inputs, target: &Target, runtime: &Runtime) -> Result<f64> {
    let _context = runtime.enter();
    let Inputs { value, bytes, document, batch } = inputs;
    let builder = Client::builder().urls([format!("http://{}", target.cluster.leader)]);
    let store = builder.consistency(Consistency::Session).build()?;

    let mut last_version = 0;
    let mut is_new = |version| std::mem::replace(&mut last_version, version) < version;
    let (mut count, mut watch) = runtime.block_on(async {
        store.put("bytes", Value::from_bytes(bytes)).await?;
        store.put("document", document).await?;
        for nth in 0..BATCH {
            store.put("history", nth).await?;
        }
        store.put(KEY, value).await?;
        let count: i64 = store.increment("counter", 1).await?.value.parse()?;
        Result::<_>::Ok((count, store.watch(KEY).await?))
    })?;

    let read = async |key, consistency| {
        Result::<Value>::Ok(store.get(key).consistency(consistency).await?.ok_or("the key is missing")?.value)
    };
    let get = async |consistency| Ok(read(KEY, consistency).await?.parse::<String>()? == *value);

    rate(runtime, async || {
        count += 1;
        Ok(match feature {
            Feature::Get => get(Consistency::Session).await?,
            Feature::GetLatest => get(Consistency::Latest).await?,
            Feature::GetMissing => store.get("missing").await?.is_none(),
            Feature::GetInTasks => in_tasks(async || get(Consistency::Session).await).await?,
            Feature::Put => is_new(store.put(KEY, value).await?),
            Feature::Increment => store.increment("counter", 1).await?.value.parse::<i64>()? == count,
            Feature::Update => {
                let entry = store.update("counter", |count: Option<i64>| count.unwrap_or(0) + 1).await?;
                entry.value.parse::<i64>()? == count
            }
            Feature::Delete => is_new(store.put("brief", value).await?) && store.delete("brief").await?,
            Feature::GetBytes => read("bytes", Consistency::Session).await?.bytes().as_ref() == Some(bytes),
            Feature::PutBytes => is_new(store.put("bytes", Value::from_bytes(bytes)).await?),
            Feature::GetDocument => {
                read("document", Consistency::Session).await?.parse::<Vec<Record>>()? == *document
            }
            Feature::PutDocument => is_new(store.put("document", document).await?),
            Feature::Transaction => {
                let done = store.txn(Txn::new().then(batch.iter().map(|key| Op::put(key, value)))).await?;
                done.succeeded && is_new(done.version)
            }
            Feature::Lock => store.lock("lock").await?.release().await.is_ok(),
            Feature::Watch => store.put(KEY, value).await? == watch.next().await?.version,
            Feature::History => store.history("history").limit(BATCH).await?.changes.len() == BATCH,
            Feature::List => store.list(KEY_PREFIX).await?.len() as u64 == target.work.keys,
        })
    })
}

/// A connection whose writes wait for their replicas.
pub(super) struct Replicated {
    pub connection: MultiplexedConnection,
    pub copies: usize,
}

impl Replicated {
    /// Sends the commands and their `WAIT` in one round trip. Returns the result of the one that is not ignored.
    pub(super) async fn write<T: FromRedisValue>(&self, commands: &mut Pipeline) -> Result<T> {
        let commands = commands.cmd("WAIT").arg(self.copies).arg(1000);
        let (result, copies): (T, usize) = commands.query_async(&mut self.connection.clone()).await?;
        check(copies >= self.copies, "too few copies")?;
        Ok(result)
    }

    /// Runs the commands atomically. Returns false if a watched key has changed.
    async fn transact(&self, add: impl FnOnce(&mut Pipeline)) -> Result<bool> {
        let mut commands = pipe();
        add(commands.cmd("MULTI").ignore());
        Ok(self.write::<Option<Vec<String>>>(commands.cmd("EXEC")).await?.is_some())
    }

    async fn get<T: FromRedisValue>(&self, key: &str) -> Result<T> {
        Ok(self.connection.clone().get(key).await?)
    }

    pub(super) async fn list(&self) -> Result<HashMap<String, Vec<u8>>> {
        let mut connection = self.connection.clone();
        let mut entries = HashMap::new();
        let mut cursor = 0_u64;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(format!("{KEY_PREFIX}*")).arg("COUNT").arg(1000);
            let keys: Vec<String>;
            (cursor, keys) = scan.query_async(&mut connection).await?;

            if !keys.is_empty() {
                let values: Vec<Vec<u8>> = cmd("MGET").arg(&keys).query_async(&mut connection).await?;
                entries.extend(keys.into_iter().zip(values));
            }
            if cursor == 0 {
                return Ok(entries);
            }
        }
    }
}

fn valkey(feature: Feature, inputs: &Inputs, target: &Target, runtime: &Runtime) -> Result<f64> {
    let Inputs { value, bytes, document, batch } = inputs;
    let client = redis::Client::open(format!("redis://{}", target.cluster.leader))?;
    let mut connection = runtime.block_on(client.get_multiplexed_async_connection())?;
    let store = Replicated { connection: connection.clone(), copies: target.copies() };

    let (mut count, mut events) = runtime.block_on(async {
        let mut commands = pipe();
        commands.set(KEY, value).set("bytes", bytes).set("document", serde_json::to_vec(document)?);
        for nth in 0..BATCH {
            commands.cmd("XADD").arg("history").arg("*").arg("value").arg(nth);
        }
        commands.exec_async(&mut connection).await?;

        let mut events = client.get_async_pubsub().await?;
        events.subscribe(KEY).await?;
        let count: i64 = connection.incr("counter", 1).await?;
        Result::<_>::Ok((count, events.into_on_message()))
    })?;

    let get = async || Ok(store.get::<String>(KEY).await? == *value);
    rate(runtime, async || {
        count += 1;
        Ok(match feature {
            Feature::Get | Feature::GetLatest => get().await?,
            Feature::GetMissing => store.get::<Option<String>>("missing").await?.is_none(),
            Feature::GetInTasks => in_tasks(&get).await?,
            Feature::Put => store.write(pipe().set(KEY, value)).await?,
            Feature::Increment => store.write::<i64>(pipe().incr("counter", 1)).await? == count,
            Feature::Update => {
                let mut read = pipe();
                let read = read.cmd("WATCH").arg("counter").ignore().get("counter");
                let (before,): (i64,) = read.query_async(&mut connection).await?;
                store.transact(|commands| _ = commands.set("counter", before + 1).ignore()).await?
                    && before + 1 == count
            }
            Feature::Delete => {
                store.write(pipe().set("brief", value)).await? && store.write(pipe().del("brief")).await?
            }
            Feature::GetBytes => store.get::<Vec<u8>>("bytes").await? == *bytes,
            Feature::PutBytes => store.write(pipe().set("bytes", bytes)).await?,
            Feature::GetDocument => {
                serde_json::from_str::<Vec<Record>>(&store.get::<String>("document").await?)? == *document
            }
            Feature::PutDocument => {
                store.write(pipe().set("document", serde_json::to_vec(document)?)).await?
            }
            Feature::Transaction => {
                store
                    .transact(|commands| batch.iter().for_each(|key| _ = commands.set(key, value).ignore()))
                    .await?
            }
            Feature::Lock => {
                store.write(pipe().cmd("SET").arg("lock").arg(count).arg("NX").arg("EX").arg(10)).await?
                    && store.write(pipe().cmd("EVAL").arg(RELEASE).arg(1).arg("lock").arg(count)).await?
            }
            Feature::Watch => {
                store.write(pipe().publish(KEY, value).ignore().set(KEY, value)).await?
                    && events.next().await.is_some_and(|event| event.get_payload_bytes() == value.as_bytes())
            }
            Feature::History => {
                let mut range = cmd("XREVRANGE");
                range.arg("history").arg("+").arg("-").arg("COUNT").arg(BATCH);
                range.query_async::<Vec<(String, Vec<String>)>>(&mut connection).await?.len() == BATCH
            }
            Feature::List => store.list().await?.len() as u64 == target.work.keys,
        })
    })
}
