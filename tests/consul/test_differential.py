"""The same random requests go to a real Consul and to random nodes of ours, and the responses must agree.

Requests come in episodes, each with a seed and keys of its own. CONSUL_SEED=N begins with the episode that a failure
names, and FULL_SIZE=1 sends 10,000 requests in each mode.
"""

import itertools
import os
import random
import time
from collections import Counter

import pytest
from generator import SHORTEST_LOCK_DELAY, Generator
from store import STATE, Reference, Store

REQUESTS = 10_000 if os.environ.get("FULL_SIZE") == "1" else 1_500
EPISODE = 100


def show(response):
    headers = {name: value for name, value in response.headers.items() if name.startswith("x-consul-")}
    request = response.request
    return (
        f"{request.method} {request.url} {request.content[:1000]}\n"
        f"    {response.status_code} {headers} {response.content[:1500]}"
    )


def compare(path, expected, got):
    if isinstance(expected, dict) and isinstance(got, dict) and expected.keys() == got.keys():
        for name in expected:
            yield from compare(f"{path}.{name}", expected[name], got[name])
    elif isinstance(expected, list) and isinstance(got, list) and len(expected) == len(got):
        for nth, pair in enumerate(zip(expected, got, strict=True)):
            yield from compare(f"{path}[{nth}]", *pair)
    elif repr(expected) != repr(got):
        yield f"{path}: expected {expected!r}, got {got!r}"


def episode(seed, consul, ours, statuses):
    """Returns the first difference."""
    generator, nodes, started = Generator(seed, consul), random.Random(seed), time.monotonic()
    for step in range(EPISODE):
        request = next(generator)
        node, witness = 0 if request.needs_first_node else nodes.randrange(3), nodes.randrange(3)
        if "stale" in request.query:
            ours.catch_up(node)
        exchanges = [(request, consul.send(request, node), ours.send(request, node))]
        # From here on, a lock delay may have ended in one store only.
        if time.monotonic() - started >= SHORTEST_LOCK_DELAY:
            return
        if request.route == "session/destroy/":
            # Consul keeps a lock delay of 1 ms, which means none.
            time.sleep(0.002)
        if request.method != "GET":
            states = (store.learn(witness, request.route.startswith("session/")) for store in (consul, ours))
            exchanges += zip(STATE, *states, strict=False)
        statuses[exchanges[0][1].status_code] += 1
        for asked, theirs, mine in exchanges:
            where = "response" if asked is request else f"{asked.route} afterwards"
            if found := list(compare(where, consul.portable(asked, theirs), ours.portable(asked, mine))):
                shown = [f"Consul: {show(exchanges[0][1])}", f"ours:   {show(exchanges[0][2])}"]
                return "\n  ".join([f"seed {seed}, request {step}", *shown, *found])


def test_random_requests_get_the_responses_of_consul(reference, cluster):
    statuses = Counter()
    for seed in itertools.count(int(os.environ.get("CONSUL_SEED", 0))):
        consul, ours = Reference([reference.url]), Store(cluster.urls)
        consul.clear()
        ours.clear()
        if difference := episode(seed, consul, ours, statuses):
            pytest.fail(difference, pytrace=False)
        if statuses.total() >= REQUESTS:
            break
    assert set(statuses) >= {200, 400, 404, 405, 409, 413, 500}
