"""Real clusters on free ports of this machine, with a little load. What a cluster starts ends with it."""
import http.client
import json
import os
import random
import secrets
import signal
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import contextmanager
from itertools import cycle

WRITES_PER_S = 150


class Node:
    """A process of `quorate serve`, which can be killed, frozen and started again."""

    def __init__(self, program, name, port, log, **settings):
        self.program, self.name, self.port, self.log = program, name, port, log
        self.url = f"http://127.0.0.1:{port}"
        self.settings = {"NODE_ID": name, "PORT": str(port), "ALLOW_FAULTS": "1", **settings}
        self.start()

    def start(self):
        # The kernel ends the node if this process is killed.
        command = [self.program, "serve", "--die-with-parent", str(os.getpid())]
        self.process = subprocess.Popen(command, env=self.settings, stdin=subprocess.DEVNULL, stderr=self.log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    @contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def get(self, path):
        """Answers the JSON of a GET, or None if the node does not answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=2)
        try:
            connection.request("GET", path)
            return json.load(connection.getresponse())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()


class Cluster:
    """A leader and five followers, or the members in raft mode. `with Cluster(…) as cluster:` ends them all."""

    def __init__(self, program, mode, members=3, is_loaded=True, has_disks=False, **settings):
        """`members` counts in raft mode. `has_disks` gives quorum mode its default durability; without it, no fsync
        blurs the delays that the checks predict. The settings are for its leader, or for all members."""
        self.token = secrets.token_hex(16)
        self.folder = tempfile.TemporaryDirectory(prefix="quorate-dashboard-")
        self.log = open(f"{self.folder.name}/log", "w+")
        self.nodes, self.is_loaded, self.is_over = [], threading.Event(), threading.Event()
        self.is_raft = mode == "raft"
        try:
            self.start_raft(program, members, settings) if self.is_raft else self.start_quorum(program, has_disks, settings)
            self.wait_until_ready()
        except BaseException:
            self.end()
            raise
        # In quorum mode only the leader takes writes.
        self.writable = self.nodes if self.is_raft else self.nodes[:1]
        if is_loaded:
            self.is_loaded.set()
        self.load = threading.Thread(target=self.write, daemon=True)
        self.load.start()

    def start_quorum(self, program, has_disks, settings):
        ports = free_ports(6)
        shared = {"CLUSTER_TOKEN": self.token, "BACKUP_DIR": f"{self.folder.name}/backups", "log": self.log,
                  "CONSUL_API": "1", "ALLOW_ANONYMOUS": "1"}

        def node(name, port, **own):
            data = f"{self.folder.name}/{name}" if has_disks else ":memory:"
            return Node(program, name, port, DATA_DIR=data, **shared, **own)

        for nth, port in enumerate(ports[1:], 1):
            self.nodes.append(node(f"follower{nth}", port, ROLE="follower"))
        followers = ",".join(follower.url for follower in self.nodes)
        # Delays that outweigh what else the machine is doing: the writes are independent, and soon enough for a prediction.
        settings = {"MIN_DELAY": "1ms", "MAX_DELAY": "4ms", **settings}
        if not has_disks:
            settings["DURABILITY"] = "memory"
        leader = node("leader", ports[0], ROLE="leader", FOLLOWERS=followers, **settings)
        self.nodes.insert(0, leader)

    def start_raft(self, program, members, settings):
        ports = free_ports(members)
        peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
        for nth, port in enumerate(ports, 1):
            own = {"DATA_DIR": f"{self.folder.name}/node{nth}", "BACKUP_DIR": f"{self.folder.name}/backups",
                   "BOOTSTRAP": str(int(nth == 1)), "ELECTION_TIMEOUT_MAX": "500ms"}
            self.nodes.append(Node(program, f"node{nth}", port, self.log, MODE="raft", PEERS=peers,
                                   CLUSTER_TOKEN=self.token, ALLOW_ANONYMOUS="1", **own, **settings))

    def wait_until_ready(self):
        end = time.monotonic() + 20
        while not all((node.get("/ready") or {}).get("status") == "ready" for node in self.nodes):
            if time.monotonic() > end or any(node.process.poll() is not None for node in self.nodes):
                self.log.seek(0)
                raise AssertionError(f"the cluster is not ready:\n{self.log.read()[-2000:]}")
            time.sleep(0.05)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()

    def end(self):
        self.is_over.set()
        for node in self.nodes:
            node.kill()
        self.log.close()
        self.folder.cleanup()

    def leader(self):
        """The node that leads now, as the others say; None while there is none."""
        for node in self.nodes:
            url = (node.get("/api/status") or {}).get("leader")
            if url and node.url != url:
                return next((each for each in self.nodes if each.url == url), None)
        return None

    @contextmanager
    def quiet(self):
        """Without load: the figures of the server do not change meanwhile."""
        self.is_loaded.clear()
        try:
            yield
        finally:
            self.is_loaded.set()

    def write(self):
        """The load: single writes at random instants, to whichever node takes them. In quorum mode they ask for each quorum
        in turn, so that all of them are measured."""
        connection, nth = None, 0
        targets = cycle(["/write"] if self.is_raft else [f"/write?quorum={quorum}" for quorum in range(1, len(self.nodes))])
        while not self.is_over.wait(random.expovariate(WRITES_PER_S)):
            self.is_loaded.wait()
            try:
                port = self.writable[nth % len(self.writable)].port
                connection = connection or http.client.HTTPConnection("127.0.0.1", port, timeout=3)
                body = json.dumps({"key": f"user/{random.randrange(100)}", "value": random.random()})
                connection.request("POST", next(targets), body, {"content-type": "application/json"})
                answer = connection.getresponse()
                answer.read()
                is_taken = answer.status == 200
            except (OSError, http.client.HTTPException):
                is_taken = False
            if not is_taken:
                connection, nth = None, nth + 1


def free_ports(count):
    """Ports that are free now. All are held until the last is found, so that they differ."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports
