"""exiting.py URL PREFIX: uses clients while Python exits."""

import sys

from quorate import Client

url, prefix = sys.argv[1:]


class Finalized:
    def __init__(self):
        self.store = Client(url, timeout=60)

    def __del__(self):
        with self.store.lock(prefix + "late lock", ttl=600):
            self.store.put(prefix + "del", 1)


def generate(store):
    with store.lock(prefix + "lock", ttl=600):
        try:
            yield
        finally:
            store.put(prefix + "generator", 1)


finalized, unfinished = Finalized(), generate(Client(url, timeout=60))
next(unfinished)
