"""Real clusters on loopback, and a gateway that misbehaves on request."""

import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
import zlib
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = str(Path(os.environ.get("QUORATE_BIN", ROOT / "target/debug/quorate")).resolve())
PROGRAMS = Path(__file__).resolve().parent / "programs"
# How long a test waits for what must happen. Only a failure takes that long.
PATIENCE = 60

# For a test that waits long, and in which the mode plays no part.
one_mode = pytest.mark.parametrize("shared_cluster", ["quorum"], indirect=True, scope="session")

http = httpx.Client(trust_env=False, timeout=PATIENCE)
# Below the ephemeral ports, so that no outgoing connection takes that of a node while it is down.
_ports = iter(random.sample(range(20000, 32000), 12000))


def until(condition):
    """Returns the first true result."""
    end = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < end, "the condition never held"
        time.sleep(0.02)
    return result


def free_port():
    for port in _ports:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def run(*arguments):
    return subprocess.run([PROGRAM, *map(str, arguments)], capture_output=True, text=True, timeout=PATIENCE)


@contextmanager
def started(command, cluster, variables, **options):
    """A client of the cluster in a process group of its own, which ends with the block."""
    variables = os.environ | {"QUORATE_URL": ",".join(cluster.urls)} | variables
    # A shell ignores SIGINT for what it runs in the background, and children inherit that.
    command = ["env", "--default-signal=INT", *command]
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)


def tickets(cluster, name):
    """The queue of a lock."""
    return cluster.data(f"_quorate/probe/lock/{name}#")


class Node:
    def __init__(self, name, directory, scheme):
        self.name, self.port, self.log = name, free_port(), directory / f"{name}.log"
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"{scheme}://{self.address}"
        self.data = directory / name
        self.settings = {"NODE_ID": name, "PORT": str(self.port), "DATA_DIR": str(self.data), "ALLOW_FAULTS": "1"}
        self.process = None

    def start(self):
        command = [PROGRAM, "serve", "--die-with-parent", str(os.getpid())]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.settings, stdin=subprocess.DEVNULL, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    @contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


class Cluster:
    """In quorum mode the first node leads, and a write needs one follower. Start nodes only in the main thread."""

    def __init__(self, mode, directory, size=3, tls: ssl.SSLContext | None = None, **settings):
        self.mode = mode
        self.http = httpx.Client(trust_env=False, timeout=PATIENCE, verify=tls) if tls else http
        self.nodes = [Node(f"n{nth}", directory, "https" if tls else "http") for nth in range(size)]
        self.urls = [node.url for node in self.nodes]
        for nth, node in enumerate(self.nodes):
            if mode == "raft":
                peers = ",".join(node.address for node in self.nodes)
                own = {"MODE": "raft", "PEERS": peers, "EXPECT_NODES": str(size)}
                own |= {"SYNCHRONOUS": "off", "ELECTION_TIMEOUT_MAX": "500ms"}
            elif nth == 0:
                followers = ",".join(node.address for node in self.nodes[1:])
                own = {"ROLE": "leader", "FOLLOWERS": followers, "WRITE_QUORUM": "1"}
            else:
                own = {"ROLE": "follower"}
            node.settings |= own | {name: str(value) for name, value in settings.items()}

    def __enter__(self):
        try:
            self.heal()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def heal(self):
        """Starts the nodes that are down, and waits until all are ready."""
        for node in reversed(self.nodes):
            if node.process is None:
                node.start()
        for node in self.nodes:
            until(lambda node=node: self._is_ready(node))

    def _is_ready(self, node):
        assert node.process.poll() is None, node.log.read_text()[-2000:]
        with suppress(httpx.TransportError):
            return self.http.get(f"{node.url}/ready").is_success

    def leader(self):
        def leads(node):
            return node.process and self.http.get(f"{node.url}/health").json().get("role") == "leader"

        return until(lambda: next(filter(leads, self.nodes), None))

    def followers(self):
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]

    def writes_at(self, node):
        return self.http.get(f"{node.url}/health").json()["writes"]["state"]

    def restart_leader(self):
        self.leader().kill()
        self.heal()

    def restart_empty(self):
        """A total data loss. A quorum leader that kept its directory would wait for the data to return."""
        self.kill()
        for node in self.nodes:
            shutil.rmtree(node.data)
        self.heal()

    def data(self, prefix):
        """The keys and values with every acknowledged write, read without the library."""
        query = {"consistency": "linearizable"} if self.mode == "raft" else {"min_acks": 1}

        def read():
            response = self.http.get(f"{self.leader().url}/data", params={"prefix": prefix, **query})
            return response.is_success and response.json()

        return {key: entry["value"] for key, entry in until(read)["data"].items()}


def _gzipped(chunks):
    gzip = zlib.compressobj(wbits=16 + zlib.MAX_WBITS)
    for chunk in chunks:
        yield gzip.compress(chunk) + gzip.flush(zlib.Z_SYNC_FLUSH)
    yield gzip.flush()


class Gateway:
    """Forwards to `target`. Each element of `script` spoils one request, and `always` all others.

    An element is (is_forwarded, status). A status of `None` closes the connection without a response.
    """

    def __init__(self, target, *script):
        self.target, self.script, self.always, self.requests = target, list(script), None, []
        self.copies, self.rewrite = [], lambda path: path
        self.compresses = False
        # All headers of each request, and further ones for each response.
        self.headers, self.response_headers = [], {}
        gateway = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                with suppress(OSError, httpx.TransportError):
                    gateway._serve(self)

            do_POST = do_GET

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}/below"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def _serve(self, handler):
        body = handler.rfile.read(int(handler.headers.get("content-length", 0)))
        path = handler.path.removeprefix("/below")
        self.requests.append(path)
        self.headers.append(handler.headers)
        path = self.rewrite(path)
        spoilt = self.script.pop(0) if self.script else self.always
        is_forwarded, status = spoilt or (True, None)
        forwarded = ("content-type", "idempotency-key", "quorate-retry-age")
        headers = {name: handler.headers[name] for name in forwarded if name in handler.headers}
        self.copies.append({"content": body, "headers": headers})
        if not is_forwarded:
            return self._respond(handler, status, [b"<html>a gateway</html>"])
        with http.stream(handler.command, self.target + path, content=body, headers=headers) as response:
            if spoilt:
                return self._respond(handler, status, [b"<html>a gateway</html>"])
            return self._respond(handler, response.status_code, response.iter_bytes())

    def _respond(self, handler, status, chunks):
        if status:
            handler.send_response(status)
            for name, value in self.response_headers.items():
                handler.send_header(name, value)
            # A request without the header accepts any encoding.
            if self.compresses and "gzip" in handler.headers.get("accept-encoding", "gzip"):
                handler.send_header("content-encoding", "gzip")
                chunks = _gzipped(chunks)
            handler.end_headers()
            for chunk in chunks:
                handler.wfile.write(chunk)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()
