"""greenlets.py URL PREFIX PATCH: one greenlet waits for what another one writes."""

import importlib
import sys

import gevent
from gevent import monkey

url, prefix, patch = sys.argv[1:]
getattr(monkey, patch)()

with importlib.import_module("quorate").Client(url, timeout=60) as store, store.lock(prefix + "lock", ttl=600):
    watcher = gevent.spawn(next, store.watch(prefix + "count"))
    gevent.sleep(0)
    for count in range(4):
        store.put(prefix + "count", count)
    seen = watcher.get().value
    # More than may be in flight.
    gevent.joinall([gevent.spawn(store.put, prefix + "seen", seen) for _ in range(150)], raise_error=True)
