"""A full store rejects writes and stays up, under a real memory limit. Run by scripts/memory_test.sh."""

import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

MIB = 1 << 20
MEMORY_MIB = 256
NAME = f"quorate-memory-{os.getpid()}"
CREDENTIALS = {"authorization": f"Bearer {NAME}"}
PATIENCE_S = 120
STARTED = time.monotonic()


def docker(*args):
    return subprocess.run(["docker", *args], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def say(text):
    print(f"ok {time.monotonic() - STARTED:3.0f}s  {text}", flush=True)


def until(what, condition):
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.1)
    raise AssertionError(f"waited in vain until {what}")


class Node:
    def __init__(self, name, binary, settings):
        self.name, self.container, self.peak_mib = name, f"{NAME}-{name}", 0
        settings = {"NODE_ID": name, "HOST": "0.0.0.0", "ADVERTISE": f"{name}:5000", "CLUSTER_TOKEN": NAME, **settings}
        settings["DATA_DIR"] = "/data"
        docker(
            *(
                "create",
                "--name",
                self.container,
                "--network",
                NAME,
                "--network-alias",
                name,
                "--publish",
                "127.0.0.1::5000",
            ),
            *(
                "--memory",
                f"{MEMORY_MIB}m",
                "--memory-swap",
                f"{MEMORY_MIB}m",
                "--volume",
                f"{binary}:/quorate:ro",
                "--volume",
                "/data",
            ),
            *(f"--env={setting}={value}" for setting, value in settings.items()),
            *(NAME, "/quorate", "serve"),
        )

    def start(self):
        docker("start", self.container)
        self.address = docker("port", self.container, "5000")

    def check_alive(self):
        state = json.loads(docker("inspect", "--format", "{{json .State}}", self.container))
        assert state["Running"] and not state["OOMKilled"], f"{self.name} has ended: {state}"
        status = Path(f"/proc/{state['Pid']}/status").read_text()
        self.peak_mib = max(self.peak_mib, int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024)

    def connect(self):
        return contextlib.closing(http.client.HTTPConnection(self.address, timeout=PATIENCE_S))

    def get(self, target):
        with self.connect() as connection:
            connection.request("GET", target, headers=CREDENTIALS)
            response = connection.getresponse()
            return response.status, response.read()

    def health(self):
        return json.loads(self.get("/health")[1])


def transact(connection, operations):
    """Retries with one Idempotency-Key while the cluster is busy. Returns whether the store had room."""
    body = json.dumps({"then": operations}).encode()
    headers = {"content-type": "application/json", "idempotency-key": str(uuid.uuid4()), **CREDENTIALS}
    deadline = time.monotonic() + PATIENCE_S
    while True:
        connection.request("POST", "/txn", body, headers)
        response = connection.getresponse()
        text = response.read()
        if response.status not in (503, 504) or time.monotonic() > deadline:
            break
        time.sleep(0.05)
    assert response.status == 200 or (response.status, json.loads(text)["error"]) == (507, "store_full"), text
    return response.status == 200


@dataclass
class Load:
    """Requests that each change the same number of keys, from several connections at once."""

    name: str
    value: str
    keys: int
    clients: int
    # Requests that are enough to overrun the backlog, or the log between two snapshots.
    overwrites: int

    def writes(self, number):
        return [{"op": "write", "key": f"{number}/{key}", "value": self.value} for key in range(self.keys)]

    def deletes(self, number):
        return [{"op": "delete", "key": f"{number}/{key}"} for key in range(self.keys)]

    def send(self, node, operations, numbers):
        """Each client stops at its first 507. Returns the numbers of the requests that were stored."""
        numbers = iter(numbers)

        def client(_):
            with node.connect() as connection:
                return list(itertools.takewhile(lambda number: transact(connection, operations(number)), numbers))

        with ThreadPoolExecutor(self.clients) as pool:
            return sorted(itertools.chain.from_iterable(pool.map(client, range(self.clients))))


# The first is deleted completely.
LOADS = [
    Load("values of 900 kB", "x" * 900_000, keys=1, clients=64, overwrites=64),
    Load("values of 3 bytes", "x", keys=128, clients=8, overwrites=400),
]


def leader_of(nodes):
    return until("a node leads", lambda: next((node for node in nodes if node.health()["role"] == "leader"), None))


def wait_equal(nodes):
    def are_equal():
        states = [(node.get("/ready")[0], node.health()["version"], node.health()["store"]["bytes"]) for node in nodes]
        return states[0][0] == 200 and len(set(states)) == 1

    until("all nodes are ready and hold as much", are_equal)


def fill_and_empty(mode, nodes, load):
    leader = leader_of(nodes)
    stored = load.send(leader, load.writes, itertools.count())
    wait_equal(nodes)
    store = leader.health()["store"]
    assert store["max_bytes"] == 48 * MIB and 0.95 < store["bytes"] / store["max_bytes"] < 1.05, store
    assert all("MAX_STORE_BYTES" in node.health()["message"] for node in nodes)
    say(f"{mode}: 507 after {len(stored) * load.keys} {load.name}")

    # A follower that has missed this much gets a snapshot, which it holds beside its full store.
    leader = leader_of(nodes)
    follower = next(node for node in nodes if node is not leader)
    docker("pause", follower.container)
    overwritten = stored[: load.overwrites]
    assert load.send(leader, load.writes, overwritten) == overwritten
    docker("unpause", follower.container)
    wait_equal(nodes)
    follower.check_alive()
    docker("kill", follower.container)
    docker("wait", follower.container)
    follower.start()
    wait_equal(nodes)
    status, backup = leader.get("/backup")
    assert status == 200 and backup.count(b"\n") > len(stored) * load.keys
    _, listing = follower.get("/data?keys_only=true&consistency=local")
    assert json.loads(listing)["count"] == len(stored) * load.keys
    say(f"{mode}: when full, overwrites, backups and listings succeed; a frozen and a killed follower catch up")

    assert load.send(leader, load.deletes, stored[:100]) == stored[:100]
    assert load.send(leader, load.writes, stored[:8]) == stored[:8]
    wait_equal(nodes)
    for node in nodes:
        node.check_alive()
    peaks = ", ".join(f"{node.name} {node.peak_mib}" for node in nodes)
    say(f"{mode}: writes succeed again after deletes; no node was killed; peak MiB so far: {peaks}")


def check_mode(mode, binary, settings):
    with contextlib.ExitStack() as stack:
        nodes = []
        for name, own in settings.items():
            nodes.append(node := Node(name, binary, own))
            stack.callback(docker, "rm", "--force", "--volumes", node.container)
            node.start()
        try:
            wait_equal(nodes)
            for load in LOADS:
                fill_and_empty(mode, nodes, load)
        except Exception:
            for node in nodes:
                state = docker(
                    "inspect", "--format", "{{.State.Status}}, out of memory: {{.State.OOMKilled}}", node.container
                )
                print(f"--- {node.name}: {state}", file=sys.stderr, flush=True)
                subprocess.run(["docker", "logs", "--tail", "15", node.container], check=False)
            raise


def make_image(binary):
    """An image of the libraries that the binary needs."""
    libraries = re.findall(
        r"(/\S+) \(0x", subprocess.run(["ldd", binary], check=True, capture_output=True, text=True).stdout
    )
    with tempfile.NamedTemporaryFile(suffix=".tar") as file:
        with tarfile.open(file.name, "w", dereference=True) as archive:
            for library in libraries:
                archive.add(library)
        docker("import", file.name, NAME)


def main(binary):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        make_image(binary)
        stack.callback(docker, "image", "rm", NAME)
        docker("network", "create", NAME)
        stack.callback(docker, "network", "rm", NAME)
        leader = {"ROLE": "leader", "FOLLOWERS": "follower1:5000,follower2:5000", "WRITE_QUORUM": "1"}
        check_mode(
            "quorum", binary, {"leader": leader, "follower1": {"ROLE": "follower"}, "follower2": {"ROLE": "follower"}}
        )
        member = {"MODE": "raft", "PEERS": "n0:5000,n1:5000,n2:5000", "EXPECT_NODES": "3"}
        check_mode("raft", binary, dict.fromkeys(["n0", "n1", "n2"], member))


if __name__ == "__main__":
    main(sys.argv[1])
