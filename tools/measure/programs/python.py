"""Times one call of the Python client, or its counterpart at a peer, and prints the calls per second.

The only argument is `Settings` as JSON. Each call returns whether its result was right.
"""

import asyncio
import itertools
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import redis
import redis.asyncio
import redis.cache
import redis.utils

import quorate

HOST = "127.0.0.1"
KEY = "python"
SCAN_COUNT = 1000
WAIT_MS = 1000
GET_MANY_KEYS = [f"many/{nth}" for nth in range(64)]

Call = Callable[[], bool]


@dataclass(frozen=True)
class Settings:
    system: str
    suite: str
    call: str
    port: int
    # The replicas that a write to Valkey waits for.
    copies: int
    # The store has this many keys with this prefix.
    prefix: str
    keys: int
    value: str
    large_bytes: int
    # The length of the large JSON value.
    records: int
    batch: int
    tasks: int
    warm_up_s: float
    measured_s: float

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}"

    def document(self) -> list[dict[str, Any]]:
        return [{"id": nth, "name": f"user {nth}", "tags": ["red", "green"], "on": True} for nth in range(self.records)]

    def batch_keys(self) -> list[str]:
        return [f"transaction/{nth}" for nth in range(self.batch)]

    def stored_keys(self) -> list[str]:
        """The keys that the store has, in a random order."""
        digits = len(str(self.keys - 1))
        return random.sample([f"{self.prefix}{nth:0{digits}}" for nth in range(self.keys)], self.keys)

    @property
    def changed_key(self) -> str:
        return f"{self.prefix}changed"


def has(entry: quorate.Entry | None, expected: object) -> bool:
    return entry is not None and entry.value == expected


def quorate_calls(settings: Settings) -> dict[str, Call]:
    store = quorate.Client(settings.url, consistency="session")
    value = settings.value
    large = random.randbytes(settings.large_bytes)
    document = settings.document()
    batch_keys = settings.batch_keys()

    store.put("bytes", large)
    store.put("document", document)
    for nth in range(settings.batch):
        store.put("history", nth)
    last_version = store.put(KEY, value)
    events = store.watch(KEY)
    counts = itertools.count(store.increment("counter").value + 1)

    def is_new(version: int) -> bool:
        nonlocal last_version
        before, last_version = last_version, version
        return version > before

    def lock() -> bool:
        with store.lock("lock") as held:
            return held.owned()

    def transaction() -> bool:
        result = store.txn(then=[quorate.Put(key, value) for key in batch_keys])
        return result.succeeded and is_new(result.version)

    def list_all() -> bool:
        entries = store.list(settings.prefix)
        return len(entries) == settings.keys and has(entries[-1], value)

    return {
        "get": lambda: has(store.get(KEY), value),
        "get_latest": lambda: has(store.get(KEY, consistency="latest"), value),
        "get_missing": lambda: store.get("missing") is None,
        "put": lambda: is_new(store.put(KEY, value)),
        "increment": lambda: has(store.increment("counter"), next(counts)),
        "update": lambda: has(store.update("counter", lambda count: count + 1), next(counts)),
        "delete": lambda: is_new(store.put("brief", value)) and store.delete("brief"),
        "get_bytes": lambda: has(store.get("bytes"), large),
        "put_bytes": lambda: is_new(store.put("bytes", large)),
        "get_document": lambda: has(store.get("document"), document),
        "put_document": lambda: is_new(store.put("document", document)),
        "watch": lambda: store.put(KEY, value) == next(events).version,
        "history": lambda: len(store.history("history", limit=settings.batch).changes) == settings.batch,
        "lock": lock,
        "transaction": transaction,
        "list": list_all,
    }


def scan(store: Any, prefix: str) -> dict[bytes, bytes]:
    """Reads all keys with a prefix from Valkey or Redis."""
    entries: dict[bytes, bytes] = {}
    cursor = 0
    while True:
        cursor, keys = store.scan(cursor, match=f"{prefix}*", count=SCAN_COUNT)
        if keys:
            entries.update(zip(keys, store.mget(keys), strict=True))
        if cursor == 0:
            return entries


def valkey_calls(settings: Settings) -> dict[str, Call]:
    # Its pool gives a single thread the same connection each time, as `WAIT` needs it.
    store: Any = redis.Redis(HOST, settings.port)
    value = settings.value.encode()
    large = random.randbytes(settings.large_bytes)
    document = settings.document()
    batch_keys = settings.batch_keys()

    store.mset({KEY: value, "bytes": large, "document": json.dumps(document)})
    for nth in range(settings.batch):
        store.xadd("history", {"value": nth})
    subscription = store.pubsub(ignore_subscribe_messages=True)
    subscription.subscribe(KEY)
    events = subscription.listen()
    counts = itertools.count(store.incr("counter") + 1)

    def is_replicated() -> bool:
        return bool(store.wait(settings.copies, WAIT_MS) >= settings.copies)

    def write(expected: object, *command: str | bytes) -> bool:
        """Sends a write and its `WAIT` in one round trip."""
        pipeline = store.pipeline(transaction=False).execute_command(*command)
        result, copies = pipeline.wait(settings.copies, WAIT_MS).execute()
        return bool(result == expected and copies >= settings.copies)

    def update() -> bool:
        with store.pipeline() as pipeline:
            pipeline.watch("counter")
            count = int(pipeline.get("counter")) + 1
            pipeline.multi()
            pipeline.set("counter", count).execute()
        return count == next(counts) and is_replicated()

    def watch() -> bool:
        pipeline = store.pipeline(transaction=False).set(KEY, value).publish(KEY, value)
        *_, copies = pipeline.wait(settings.copies, WAIT_MS).execute()
        return bool(copies >= settings.copies and next(events)["data"] == value)

    def lock() -> bool:
        with store.lock("lock", timeout=10):
            was_replicated = is_replicated()
        return was_replicated and is_replicated()

    def transaction() -> bool:
        pipeline = store.pipeline(transaction=True)
        for key in batch_keys:
            pipeline.set(key, value)
        return all(pipeline.execute()) and is_replicated()

    def list_all() -> bool:
        entries = scan(store, settings.prefix)
        return len(entries) == settings.keys and entries.popitem()[1] == value

    return {
        "get": lambda: store.get(KEY) == value,
        # Valkey has only one kind of read.
        "get_latest": lambda: store.get(KEY) == value,
        "get_missing": lambda: store.get("missing") is None,
        "put": lambda: write(True, "SET", KEY, value),
        "increment": lambda: write(next(counts), "INCR", "counter"),
        "update": update,
        "delete": lambda: write(True, "SET", "brief", value) and write(1, "DEL", "brief"),
        "get_bytes": lambda: store.get("bytes") == large,
        "put_bytes": lambda: write(True, "SET", "bytes", large),
        "get_document": lambda: json.loads(store.get("document")) == document,
        "put_document": lambda: write(True, "SET", "document", json.dumps(document, separators=(",", ":"))),
        "watch": watch,
        "history": lambda: len(store.xrevrange("history", count=settings.batch)) == settings.batch,
        "lock": lock,
        "transaction": transaction,
        "list": list_all,
    }


def raft_calls(settings: Settings) -> dict[str, Call]:
    store = quorate.Client(settings.url)
    value = settings.value
    store.txn(then=[quorate.Put(key, value) for key in [KEY, *GET_MANY_KEYS]])

    def lock() -> bool:
        with store.lock("lock") as held:
            return held.owned()

    def get_many() -> bool:
        entries = store.get_many(GET_MANY_KEYS)
        return len(entries) == len(GET_MANY_KEYS) and all(has(entry, value) for entry in entries)

    return {
        "get": lambda: has(store.get(KEY), value),
        "put": lambda: store.put(KEY, value) > 0,
        "lock": lock,
        "get_many": get_many,
    }


def etcd_calls(settings: Settings) -> dict[str, Call]:
    # Only these rows need it.
    import pyetcd  # type: ignore[import-not-found]

    store = pyetcd.client(HOST, settings.port)
    value = settings.value.encode()
    for key in [KEY, *GET_MANY_KEYS]:
        store.put(key, value)

    def lock() -> bool:
        held = store.lock("lock")
        return bool(held.acquire() and held.release())

    def get_many() -> bool:
        _, ranges = store.transaction([], [store.transactions.get(key) for key in GET_MANY_KEYS], [])
        return len(ranges) == len(GET_MANY_KEYS) and all(found == value for [(found, _)] in ranges)

    return {
        "get": lambda: store.get(KEY)[0] == value,
        "put": lambda: store.put(KEY, value).header.revision > 0,
        "lock": lock,
        "get_many": get_many,
    }


def measure_mirror(settings: Settings) -> float:
    keys = itertools.cycle(settings.stored_keys())
    numbers = itertools.count()
    seen = 0

    def load() -> bool:
        with store.mirror(settings.prefix) as loaded:
            return has(loaded.get(next(keys)), settings.value)

    def change() -> bool:
        nonlocal seen
        number = next(numbers)
        writer.put(settings.changed_key, number)
        while not has(mirror.get(settings.changed_key), number):
            seen = mirror.changed(seen)
        return True

    with quorate.Client(settings.url) as store, quorate.Client(settings.url) as writer:
        writer.delete(settings.changed_key)
        if settings.call == "load":
            return measure(load, settings)

        with store.mirror(settings.prefix) as mirror:
            calls = {"get": lambda: has(mirror.get(next(keys)), settings.value), "change": change}
            return measure(calls[settings.call], settings)


async def measure_asyncio_mirror(settings: Settings) -> float:
    keys = itertools.cycle(settings.stored_keys())
    numbers = itertools.count()
    seen = 0

    async def load() -> bool:
        async with store.mirror(settings.prefix) as loaded:
            return has(loaded.get(next(keys)), settings.value)

    async def change() -> bool:
        nonlocal seen
        number = next(numbers)
        await writer.put(settings.changed_key, number)
        while not has(mirror.get(settings.changed_key), number):
            seen = await mirror.changed(seen)
        return True

    async with quorate.AsyncClient(settings.url) as store, quorate.AsyncClient(settings.url) as writer:
        await writer.delete(settings.changed_key)
        if settings.call == "load":
            return await measure_in_tasks(load, 1, settings)

        async with store.mirror(settings.prefix) as mirror:
            if settings.call == "change":
                return await measure_in_tasks(change, 1, settings)
            return measure(lambda: has(mirror.get(next(keys)), settings.value), settings)


def measure_redis_cache(settings: Settings) -> float:
    keys = itertools.cycle(settings.stored_keys())
    numbers = itertools.count()
    value = settings.value.encode()

    store: Any = redis.Redis(HOST, settings.port)
    store.delete(settings.changed_key)
    if settings.call == "load":
        return measure(lambda: scan(store, settings.prefix)[next(keys).encode()] == value, settings)

    cache_config = redis.cache.CacheConfig(max_size=settings.keys + 1)
    cached: Any = redis.Redis(HOST, settings.port, protocol=3, cache_config=cache_config)
    for key in itertools.islice(keys, settings.keys):
        cached.get(key)
    if cached.get_cache().size != settings.keys:
        sys.exit("the cache lacks keys")

    def change() -> bool:
        number = b"%d" % next(numbers)
        pipeline = store.pipeline(transaction=False).set(settings.changed_key, number)
        _, copies = pipeline.wait(settings.copies, WAIT_MS).execute()
        # It has no call that waits for a change.
        while cached.get(settings.changed_key) != number:
            pass
        return bool(copies >= settings.copies)

    calls = {"get": lambda: cached.get(next(keys)) == value, "change": change}
    return measure(calls[settings.call], settings)


def measure(call: Call, settings: Settings) -> float:
    """Returns the calls per second after a warm-up."""
    repeat(call, settings.warm_up_s)
    return repeat(call, settings.measured_s)


def repeat(call: Call, seconds: float) -> float:
    """Returns the calls per second."""
    calls = 0
    start = time.perf_counter()
    while (spent := time.perf_counter() - start) < seconds:
        if not call():
            sys.exit("wrong result")
        calls += 1
    return calls / spent


async def repeat_in_tasks(call: Callable[[], Awaitable[bool]], tasks: int, seconds: float) -> float:
    """Returns the calls per second of all tasks together."""

    async def task() -> int:
        calls = 0
        while time.perf_counter() - start < seconds:
            if not await call():
                sys.exit("wrong result")
            calls += 1
        return calls

    start = time.perf_counter()
    calls = sum(await asyncio.gather(*(task() for _ in range(tasks))))
    return calls / (time.perf_counter() - start)


async def measure_in_tasks(call: Callable[[], Awaitable[bool]], tasks: int, settings: Settings) -> float:
    await repeat_in_tasks(call, tasks, settings.warm_up_s)
    return await repeat_in_tasks(call, tasks, settings.measured_s)


async def get_in_tasks(settings: Settings) -> float:
    async def get_from_quorate() -> bool:
        entry = await ours.get(KEY)
        return entry is not None and bool(entry.value == settings.value)

    async def get_from_valkey() -> bool:
        return bool(await theirs.get(KEY) == settings.value.encode())

    if settings.system == "quorate":
        async with quorate.AsyncClient(settings.url, consistency="session") as ours:
            await ours.put(KEY, settings.value)
            return await measure_in_tasks(get_from_quorate, settings.tasks, settings)

    async with redis.asyncio.Redis(host=HOST, port=settings.port) as theirs:
        await theirs.set(KEY, settings.value)
        return await measure_in_tasks(get_from_valkey, settings.tasks, settings)


def per_second(settings: Settings) -> float:
    # redis-py has no cache for asyncio, so the blocking client is the peer of both mirrors.
    if settings.system == "redis":
        return measure_redis_cache(settings)
    if settings.suite == "mirror":
        return measure_mirror(settings)
    if settings.suite == "asyncio_mirror":
        return asyncio.run(measure_asyncio_mirror(settings))
    if settings.call == "get_in_tasks":
        return asyncio.run(get_in_tasks(settings))

    calls = {"quorate": quorate_calls, "valkey": valkey_calls, "raft": raft_calls, "etcd-grpc": etcd_calls}
    return measure(calls[settings.system](settings)[settings.call], settings)


if __name__ == "__main__":
    if not redis.utils.HIREDIS_AVAILABLE:
        sys.exit("hiredis is missing, and redis-py is slower without it")
    print(per_second(Settings(**json.loads(sys.argv[1]))))
