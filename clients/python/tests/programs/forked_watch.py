"""forked_watch.py URL PREFIX: greenlets wait for a change while their process forks, and both processes see it."""

import importlib
import os
import sys

import gevent
from gevent import monkey

url, prefix = sys.argv[1:]
monkey.patch_all()

# Without a name to look up: gevent prints a traceback for a thread that starts during a fork.
store = importlib.import_module("quorate").Client(url.replace("localhost", "127.0.0.1"), timeout=60)
iterated = gevent.spawn(next, store.watch(prefix + "count"))
polled = gevent.spawn(store.watch(prefix + "count").poll)
# Both begin their requests.
gevent.sleep(0)

if pid := os.fork():
    store.put(prefix + "count", 1)
assert iterated.get().value == polled.get()[0].value == 1
if pid:
    assert os.waitpid(pid, 0)[1] == 0
