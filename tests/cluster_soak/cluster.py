"""The nodes: their certificates, tokens, settings and processes."""

import functools
import signal
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

from https import PORT, Connection
from network import Host, inside
from tasks import WAIT_MAX_S, Failure, NotYet, until

VOTERS = 3
CLIENTS = Host("clients", "10.0.0.200", 0.0)
# Round trips: 20 ms between voters, and 50 ms between a voter and a replica.
VOTER_DELAY_S = 0.005
REPLICA_DELAY_S = 0.020
PREFIX = "soak/"

SETTINGS = {
    "MODE": "raft",
    "HOST": "0.0.0.0",
    "PORT": str(PORT),
    # For these round trips on a busy machine.
    "HEARTBEAT_INTERVAL": "100ms",
    "ELECTION_TIMEOUT_MIN": "500ms",
    "ELECTION_TIMEOUT_MAX": "1s",
    "WRITE_TIMEOUT": "3s",
    # The load fills these within seconds, so that what grows afterwards is a leak.
    "SNAPSHOT_EVERY_BYTES": "2MiB",
    "WATCH_HISTORY_BYTES": "1MiB",
    "PREDICT_ROWS": "256",
    "AUTH_FILE": "tokens",
    "PEER_TLS": "require",
    "PEER_TLS_CA": "certs/ca.pem",
}


class Node:
    def __init__(self, host: Host, is_voter: bool, peers: list[Host], program: Path, work: Path) -> None:
        self.host, self.name, self.is_voter = host, host.name, is_voter
        self.data = work / "data" / host.name
        self.starts = 0
        self.process: subprocess.Popen[bytes] | None = None
        self._program, self._work = program, work
        certificate, key = f"certs/{host.name}.pem", f"certs/{host.name}.key"
        self._settings = SETTINGS | {
            "PATH": "/usr/bin:/bin",
            "NODE_ID": host.name,
            "ADVERTISE": f"{host.address}:{PORT}",
            "PEERS": ",".join(f"{peer.address}:{PORT}" for peer in peers),
            "DATA_DIR": str(self.data),
            "TLS_CERT": certificate,
            "TLS_KEY": key,
            "PEER_TLS_CERT": certificate,
            "PEER_TLS_KEY": key,
        }
        self._settings |= {"EXPECT_NODES": str(len(peers))} if is_voter else {"VOTER": "0"}

    def start(self) -> None:
        with open(self._work / f"{self.name}.log", "ab") as log:
            command = [*inside(self.host), str(self._program), "serve"]
            self.process = subprocess.Popen(command, env=self._settings, cwd=self._work, stdout=log, stderr=log)
        self.starts += 1

    def send_signal(self, number: signal.Signals) -> None:
        self._running().send_signal(number)

    def kill(self) -> None:
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        if (code := self._end(signal.SIGTERM)) != 0:
            raise Failure(f"{self.name} has exited with {code} after SIGTERM")

    def check_alive(self) -> None:
        self._running()

    def _running(self) -> subprocess.Popen[bytes]:
        assert self.process is not None, f"{self.name} is not started"
        if (code := self.process.poll()) is not None:
            raise Failure(f"{self.name} has exited by itself with {code}")
        return self.process

    def _end(self, number: signal.Signals) -> int:
        process = self._running()
        self.process = None
        process.send_signal(number)
        return process.wait(WAIT_MAX_S)


class Cluster:
    def __init__(self, program: Path, work: Path, replicas: int) -> None:
        def quorate(*arguments: str) -> str:
            done = subprocess.run([program, *arguments], cwd=work, capture_output=True, text=True)
            if done.returncode != 0:
                raise Failure(f"quorate {' '.join(arguments)}: {done.stderr}")
            return done.stdout.strip()

        voters = [Host(f"v{nth}", f"10.0.0.{1 + nth}", VOTER_DELAY_S) for nth in range(VOTERS)]
        others = [Host(f"r{nth}", f"10.0.0.{101 + nth}", REPLICA_DELAY_S) for nth in range(replicas)]
        self.voters = [Node(host, True, voters, program, work) for host in voters]
        self.replicas = [Node(host, False, voters, program, work) for host in others]
        self.nodes = self.voters + self.replicas
        self.version = quorate("--version")
        quorate("certs", *(f"{node.name}={node.host.address}" for node in self.nodes))
        new_token = ["token", "new", "--file", "tokens", "--name"]
        admin_token = quorate(*new_token, "ops", "--role", "admin")
        self.load_token = quorate(*new_token, "load", "--role", "write", "--prefix", PREFIX)
        self._tls = ssl.create_default_context(cafile=work / "certs/ca.pem")
        self._admins = {node: self.connect(node, admin_token) for node in self.nodes}

    def start(self) -> None:
        for node in self.nodes:
            node.start()
        self.wait_ready()
        for node in self.nodes:
            with closing(self.connect(node, None)) as stranger:
                if (response := stranger.send("/data")).status != 401:
                    raise Failure(f"{node.name} serves a client without a token: {response}")

    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.process is not None]

    def connect(self, node: Node, token: str | None) -> Connection:
        return Connection(node.host.address, self._tls, token)

    def ask(self, node: Node, target: str, body: object = None) -> Any:
        """One attempt as an admin, for `until` in the main thread: the body of a 200."""
        for running in self.running():
            running.check_alive()
        response = self._admins[node].send(target, body)
        if response.status != 200:
            raise NotYet(f"{node.name} {target}: {response}")
        return response.body

    def wait_ready(self) -> None:
        """Waits until every running node is ready, and a write succeeds there."""

        def attempt(node: Node) -> None:
            self.ask(node, "/ready")
            self.ask(node, "/write", {"key": "ready", "value": node.name})

        for node in self.running():
            until(f"{node.name} is ready and takes a write", functools.partial(attempt, node))

    def leader(self) -> Node:
        def attempt() -> Node:
            voters = [node for node in self.running() if node.is_voter]
            names = {self.ask(node, "/health")["leader_id"] for node in voters}
            for node in voters:
                if names == {node.name}:
                    return node
            raise NotYet(f"the voters name {names}")

        return until("the voters agree on a leader", attempt)

    def members(self, node: Node) -> dict[str, bool]:
        """Whether each member votes, as this node knows it."""
        listed = until("the members are listed", lambda: self.ask(node, "/cluster/members"))["members"]
        return {member["node_id"]: member["kind"] == "voter" for member in listed}

    def has_its_members(self, node: Node) -> bool:
        return self.members(node) == {member.name: member.is_voter for member in self.nodes}

    def check_members(self, node: Node) -> None:
        """No replica was promoted or dropped."""
        if not self.has_its_members(node):
            raise Failure(f"the members have changed; whether they vote, at {node.name}: {self.members(node)}")
