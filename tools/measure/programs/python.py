"""Times one call of the Python client, or its counterpart in redis-py, and prints the calls per second.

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
import redis.utils

import quorate

HOST = "127.0.0.1"
KEY = "python"
LARGE = random.randbytes(200_000)
TRANSACTION_KEYS = [f"transaction/{nth}" for nth in range(100)]
TASKS = 64
SCAN_COUNT = 1000
WAIT_MS = 1000

Call = Callable[[], bool]


@dataclass(frozen=True)
class Settings:
    system: str
    call: str
    port: int
    # The replicas that a write to Valkey waits for.
    copies: int
    # The store has this many keys with this prefix.
    prefix: str
    keys: int
    value: str
    warm_up_s: float
    measured_s: float

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}"


def quorate_calls(settings: Settings) -> dict[str, Call]:
    store = quorate.Client(settings.url, consistency="session")
    value = settings.value
    store.put("large", LARGE)
    last_version = store.put(KEY, value)
    counts = itertools.count(store.increment("counter").value + 1)

    def has(entry: quorate.Entry | None, expected: object) -> bool:
        return entry is not None and entry.value == expected

    def is_new(version: int) -> bool:
        nonlocal last_version
        before, last_version = last_version, version
        return version > before

    def lock() -> bool:
        with store.lock("lock") as held:
            return held.owned()

    def transaction() -> bool:
        result = store.txn(then=[quorate.Put(key, value) for key in TRANSACTION_KEYS])
        return result.succeeded and is_new(result.version)

    def list_all() -> bool:
        entries = store.list(settings.prefix)
        return len(entries) == settings.keys and has(entries[-1], value)

    return {
        "get": lambda: has(store.get(KEY), value),
        "get_latest": lambda: has(store.get(KEY, consistency="latest"), value),
        "get_large": lambda: has(store.get("large"), LARGE),
        "put": lambda: is_new(store.put(KEY, value)),
        "put_large": lambda: is_new(store.put("large", LARGE)),
        "increment": lambda: has(store.increment("counter"), next(counts)),
        "lock": lock,
        "transaction": transaction,
        "list": list_all,
    }


def valkey_calls(settings: Settings) -> dict[str, Call]:
    # Its pool gives a single thread the same connection each time, as `WAIT` needs it.
    store: Any = redis.Redis(HOST, settings.port)
    value = settings.value.encode()
    store.mset({KEY: value, "large": LARGE})
    counts = itertools.count(store.incr("counter") + 1)

    def is_replicated() -> bool:
        return bool(store.wait(settings.copies, WAIT_MS) >= settings.copies)

    def write(expected: object, *command: str | bytes) -> bool:
        """Sends a write and its `WAIT` in one round trip."""
        pipeline = store.pipeline(transaction=False).execute_command(*command)
        result, copies = pipeline.wait(settings.copies, WAIT_MS).execute()
        return bool(result == expected and copies >= settings.copies)

    def lock() -> bool:
        with store.lock("lock", timeout=10):
            was_replicated = is_replicated()
        return was_replicated and is_replicated()

    def transaction() -> bool:
        pipeline = store.pipeline(transaction=True)
        for key in TRANSACTION_KEYS:
            pipeline.set(key, value)
        return all(pipeline.execute()) and is_replicated()

    def list_all() -> bool:
        entries: dict[bytes, bytes] = {}
        cursor = 0
        while True:
            cursor, keys = store.scan(cursor, match=f"{settings.prefix}*", count=SCAN_COUNT)
            if keys:
                entries.update(zip(keys, store.mget(keys), strict=True))
            if cursor == 0:
                return len(entries) == settings.keys and entries.popitem()[1] == value

    return {
        "get": lambda: store.get(KEY) == value,
        # Valkey has only one kind of read.
        "get_latest": lambda: store.get(KEY) == value,
        "get_large": lambda: store.get("large") == LARGE,
        "put": lambda: write(True, "SET", KEY, value),
        "put_large": lambda: write(True, "SET", "large", LARGE),
        "increment": lambda: write(next(counts), "INCR", "counter"),
        "lock": lock,
        "transaction": transaction,
        "list": list_all,
    }


def repeat(call: Call, seconds: float) -> float:
    """Returns the calls per second."""
    calls = 0
    start = time.perf_counter()
    while (spent := time.perf_counter() - start) < seconds:
        if not call():
            sys.exit("wrong result")
        calls += 1
    return calls / spent


async def repeat_in_tasks(call: Callable[[], Awaitable[bool]], seconds: float) -> float:
    """Returns the calls per second of all tasks together."""

    async def task() -> int:
        calls = 0
        while time.perf_counter() - start < seconds:
            if not await call():
                sys.exit("wrong result")
            calls += 1
        return calls

    start = time.perf_counter()
    calls = sum(await asyncio.gather(*(task() for _ in range(TASKS))))
    return calls / (time.perf_counter() - start)


async def get_in_tasks(settings: Settings) -> float:
    async def measure(call: Callable[[], Awaitable[bool]]) -> float:
        await repeat_in_tasks(call, settings.warm_up_s)
        return await repeat_in_tasks(call, settings.measured_s)

    async def get_from_quorate() -> bool:
        entry = await ours.get(KEY)
        return entry is not None and bool(entry.value == settings.value)

    async def get_from_valkey() -> bool:
        return bool(await theirs.get(KEY) == settings.value.encode())

    if settings.system == "quorate":
        async with quorate.AsyncClient(settings.url, consistency="session") as ours:
            await ours.put(KEY, settings.value)
            return await measure(get_from_quorate)

    async with redis.asyncio.Redis(host=HOST, port=settings.port) as theirs:
        await theirs.set(KEY, settings.value)
        return await measure(get_from_valkey)


def per_second(settings: Settings) -> float:
    if settings.call == "get_in_tasks":
        return asyncio.run(get_in_tasks(settings))

    calls = quorate_calls(settings) if settings.system == "quorate" else valkey_calls(settings)
    repeat(calls[settings.call], settings.warm_up_s)
    return repeat(calls[settings.call], settings.measured_s)


if __name__ == "__main__":
    if not redis.utils.HIREDIS_AVAILABLE:
        sys.exit("hiredis is missing, and redis-py is slower without it")
    print(per_second(Settings(**json.loads(sys.argv[1]))))
