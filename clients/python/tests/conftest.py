"""A test that takes `cluster` runs in both modes, and one that takes `connect` with both clients."""

import asyncio
import inspect
import os
import threading
import uuid
from contextlib import ExitStack

import pytest
from cluster import PATIENCE, Cluster

import quorate


class Blocking:
    """An object of the asyncio client behind the interface of the synchronous one, so that a test is written once."""

    _WRAPPED = (quorate.AsyncLock, quorate.AsyncLease, quorate.AsyncMirror, quorate.AsyncWatch)

    def __init__(self, loop, target):
        self._loop, self._target = loop, target

    def _call(self, function, *args, **kwargs):
        async def call():
            result = function(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        result = asyncio.run_coroutine_threadsafe(call(), self._loop).result()
        return Blocking(self._loop, result) if isinstance(result, self._WRAPPED) else result

    def __getattr__(self, name):
        found = getattr(self._target, name)
        if isinstance(found, asyncio.Event):
            return Blocking(self._loop, found)
        return (lambda *args, **kwargs: self._call(found, *args, **kwargs)) if callable(found) else found

    def wait(self, timeout):
        return self._call(lambda: asyncio.wait_for(self._target.wait(), timeout))

    def __enter__(self):
        self._call(self._target.__aenter__)
        return self

    def __exit__(self, *error):
        self._call(self._target.__aexit__, *error)

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self._call(self._target.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None


@pytest.fixture(autouse=True)
def _no_settings_of_the_user(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("QUORATE_", "CLUSTER_TOKEN")):
            monkeypatch.delenv(name)


@pytest.fixture(scope="session")
def loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)


@pytest.fixture(params=["sync", "asyncio"])
def connect(request, loop):
    with ExitStack() as clients:

        def connect(urls, timeout=PATIENCE, **options):
            if request.param == "sync":
                return clients.enter_context(quorate.Client(urls, timeout=timeout, **options))
            return clients.enter_context(Blocking(loop, quorate.AsyncClient(urls, timeout=timeout, **options)))

        yield connect


@pytest.fixture(scope="session", params=["quorum", "raft"])
def shared_cluster(request, tmp_path_factory):
    with Cluster(request.param, tmp_path_factory.mktemp(request.param), WATCH_HISTORY_BYTES="256KiB") as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.heal()
    return shared_cluster


@pytest.fixture
def store(connect, cluster):
    return connect(cluster.urls)


@pytest.fixture
def key():
    """A key, and a prefix, that no other test uses."""
    return f"{uuid.uuid4().hex[:8]}/"
