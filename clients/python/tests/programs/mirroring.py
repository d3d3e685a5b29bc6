"""mirroring.py URL PREFIX PATCH: a mirror is used before and after forks, with one of gevent's patches or `none`."""

import importlib
import logging
import os
import sys
import threading

url, prefix, patch = sys.argv[1:]
if patch != "none":
    getattr(importlib.import_module("gevent.monkey"), patch)()

store = importlib.import_module("quorate").Client(url, timeout=60)
mirror = store.mirror(prefix)


def follow(name):
    for count in range(5):
        seen = mirror.changed()
        store.put(prefix + name, count)
        # First without a sync, which would hide that nothing keeps the mirror current.
        while (entry := mirror.get(prefix + name)) is None or entry.value != count:
            seen = mirror.changed(seen)
        mirror.sync()


follow("parent")

# Each child warns that the parent's lock is not its own.
logging.getLogger("quorate.lock").disabled = True
lock = store.lock(prefix.rstrip("/"), ttl=600)
lock.acquire()
children = []
for nth in range(3):
    if pid := os.fork():
        children.append(pid)
        continue
    assert mirror.get(prefix + "parent").value == 4
    follow(f"child{nth}")
    assert sum(thread.name.startswith("quorate mirror") for thread in threading.enumerate()) == 1
    assert lock.lost.is_set()
    mirror.close()
    sys.exit()

assert [os.waitpid(pid, 0)[1] for pid in children] == [0] * 3
follow("parent again")
lock.release()
assert [entry.value for entry in mirror.list()] == [4] * 5
