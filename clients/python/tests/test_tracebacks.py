"""No traceback shows the token, even with the local variables of its frames, which error trackers record."""

import asyncio
import contextlib
import inspect
import socket
import socketserver
import ssl
import sys
import traceback
from collections.abc import Mapping

import pytest
from cluster import PATIENCE, Cluster, run
from mocks import serving

from quorate import AsyncClient, Client, QuorateError, Rejected

TOKEN = "hush-4f1c9a7e5b3d8c20"

both_clients = pytest.mark.parametrize("client", [Client, AsyncClient])


def shows_token(value, depth=5):
    """Like sentry-sdk, it looks into containers, whatever their own `repr` is."""
    # A half-built object may have no `repr`.
    with contextlib.suppress(AttributeError):
        if TOKEN in repr(value):
            return True
    if isinstance(value, Mapping):
        value = list(value.items())
    is_container = isinstance(value, list | tuple | set | frozenset)
    return depth > 0 and is_container and any(shows_token(item, depth - 1) for item in value)


def leaks(error):
    """Where an exception shows the token. A suppressed context counts, and the frames of this file do not."""
    if error is None:
        return []
    found = [repr(error)] if shows_token([error, str(error)]) else []
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_code.co_filename != __file__:
            names = [name for name, value in frame.f_locals.items() if shows_token(value)]
            found += [f"{frame.f_code.co_qualname}: {name}" for name in names]
    for other in (error.__cause__, error.__context__, *getattr(error, "exceptions", ())):
        found += leaks(other)
    return found


def use(store, action):
    """Runs a call of either client, enters what it returns if that is a lock, a lease or a watch, and closes."""

    async def in_a_task():
        async with store:
            result = action(store)
            await (result if inspect.isawaitable(result) else result.__aenter__())

    if isinstance(store, AsyncClient):
        return asyncio.run(in_a_task())
    with store:
        if hasattr(result := action(store), "__enter__"):
            result.__enter__()


ACTIONS = {
    "get": lambda store: store.get("key"),
    "put": lambda store: store.put("key", 1),
    "watch": lambda store: store.watch("key"),
    "lock": lambda store: store.lock("lock", ttl=1, wait=0),
    "lease": lambda store: store.lease(1),
}

# What a server responds to a request's `authorization` line. `None` is silence.
RESPONSES = {
    "silent": lambda line: None,
    "closed": lambda line: b"",
    "cut off": lambda line: b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{",
    "echo instead of HTTP": lambda line: line + b"\r\n",
    "echo in a page": lambda line: b"HTTP/1.1 400 Bad Request\r\n" + line + b"\r\n" + line,
}


@contextlib.contextmanager
def server(respond):
    """Yields its URL and the `authorization` lines that it has got."""
    received = []

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):
                line = next((line for line in self.rfile if line.startswith(b"authorization")), b"")
                received.append(line)
                if (response := respond(line)) is not None:
                    self.wfile.write(response)
                    self.connection.shutdown(socket.SHUT_WR)
                self.rfile.read()

    with serving(Handler) as url:
        yield url, received


@pytest.fixture
def refusing():
    """The URL of a port that is reserved, and does not listen."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{sock.getsockname()[1]}"


@pytest.fixture
def token_file(tmp_path):
    file = tmp_path / "token"
    file.write_text(f"# of the app\n{TOKEN}\n")
    return file


@pytest.fixture(scope="module")
def tls_node(tmp_path_factory):
    """The URL and the CA of a node that does not know the token."""
    directory = tmp_path_factory.mktemp("tracebacks")
    run("certs", "--dir", directory, "node").check_returncode()
    run("token", "new", "--file", directory / "tokens", "--name", "app", "--role", "write").check_returncode()
    files = {"TLS_CERT": "node.pem", "TLS_KEY": "node.key", "AUTH_FILE": "tokens"}
    settings = {name: directory / file for name, file in files.items()}
    tls = ssl.create_default_context(cafile=directory / "ca.pem")
    with Cluster("quorum", directory, 2, tls, CLUSTER_TOKEN="between-the-nodes-only", **settings) as cluster:
        yield cluster.urls[0], directory / "ca.pem"


@both_clients
@pytest.mark.parametrize("action", ACTIONS)
def test_a_refused_connection(client, action, refusing):
    with pytest.raises(QuorateError) as raised:
        use(client(refusing, token=TOKEN, timeout=0.1), ACTIONS[action])
    assert leaks(raised.value) == []


@both_clients
@pytest.mark.parametrize("action", ["get", "put", "watch"])
@pytest.mark.parametrize("response", RESPONSES)
def test_a_missing_or_broken_response(client, action, response):
    with server(RESPONSES[response]) as (url, received), pytest.raises(QuorateError) as raised:
        use(client(url, token=TOKEN, timeout=0.3), ACTIONS[action])
    assert set(received) - {b""} == {f"authorization: Bearer {TOKEN}\r\n".encode()}
    assert leaks(raised.value) == []


@both_clients
@pytest.mark.parametrize("action", ACTIONS)
def test_a_rejected_token(client, action, tls_node, token_file):
    url, ca = tls_node
    store = client(url, ca=ca, token_file=token_file)
    # After the 401, the earlier token is tried too.
    token_file.write_text(f"{TOKEN}-rotated")
    with pytest.raises(Rejected, match="unauthorized") as raised:
        use(store, ACTIONS[action])
    assert leaks(raised.value) == []


@both_clients
def test_an_untrusted_node(client, tls_node, monkeypatch):
    monkeypatch.setenv("QUORATE_TOKEN", TOKEN)
    with pytest.raises(Rejected, match="QUORATE_CA") as raised:
        use(client(tls_node[0]), ACTIONS["put"])
    assert leaks(raised.value) == []


@pytest.mark.parametrize("action", ACTIONS)
def test_a_cancellation_in_a_task_group(action):
    async def call(store):
        async with asyncio.timeout(0.1):
            result = ACTIONS[action](store)
            await (result if inspect.isawaitable(result) else result.__aenter__())

    async def main(url):
        async with AsyncClient(url, token=TOKEN, timeout=1) as store, asyncio.TaskGroup() as group:
            group.create_task(call(store))

    with server(RESPONSES["silent"]) as (url, _), pytest.raises(ExceptionGroup) as raised:
        asyncio.run(main(url))
    assert raised.group_contains(TimeoutError)
    assert leaks(raised.value) == []


class Interrupt(BaseException):
    pass


@both_clients
def test_a_signal_handler_that_raises_in_any_function(client, tls_node, token_file):
    """It interrupts each function once, also those of ssl. Those of asyncio's own would break the loop."""
    url, ca = tls_node
    seen = set()

    def interrupt(frame, event, _):
        is_on_the_way = frame.f_globals.get("__name__", "").partition(".")[0] in ("quorate", "ssl", "encodings")
        # At the return, its variables are all set. A generator also returns when it is collected.
        is_generator = frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_COROUTINE)
        # Outside of the task, the loop would only log the exception.
        is_new = frame.f_code not in seen and asyncio.current_task()
        if event == "return" and is_on_the_way and not is_generator and is_new:
            seen.add(frame.f_code)
            raise Interrupt

    async def put(store):
        sys.setprofile(interrupt)
        try:
            if inspect.isawaitable(result := store.put("key", 1)):
                await result
        finally:
            sys.setprofile(None)

    error = None
    while not isinstance(error, Rejected):
        store = client(url, ca=ca, token_file=token_file, timeout=PATIENCE)
        with pytest.raises((Interrupt, Rejected)) as raised:
            asyncio.run(put(store))
        error = raised.value
        assert leaks(error) == []
        if inspect.isawaitable(closing := store.close()):
            asyncio.run(closing)
    assert {"SSLObject.write", "encode_request", "_parse"} <= {code.co_qualname for code in seen}


@both_clients
@pytest.mark.parametrize(
    "wrong",
    [
        {"urls": "ftp://localhost"},
        {"urls": 8000},
        {"timeout": "soon"},
        {"ca": "/missing"},
        {"token": f"{TOKEN}\nmore"},
        {"token": f"{TOKEN}\udcff"},
        {"token": TOKEN.encode()},
    ],
)
def test_a_wrong_argument(client, wrong):
    with pytest.raises((ValueError, TypeError)) as raised:
        client(**{"token": TOKEN} | wrong)
    assert leaks(raised.value) == []


@both_clients
@pytest.mark.parametrize(("name", "value"), [("TOKEN", f"{TOKEN}é"), ("URL", "")])
def test_a_wrong_variable(client, name, value, monkeypatch):
    monkeypatch.setenv("QUORATE_TOKEN", TOKEN)
    monkeypatch.setenv(f"QUORATE_{name}", value)
    with pytest.raises(ValueError) as raised:
        client()
    assert leaks(raised.value) == []


@both_clients
@pytest.mark.parametrize("content", [b"%b\xff", b"%b\tmore", b"#%b\n#more"])
def test_a_wrong_token_file(client, content, token_file):
    token_file.write_bytes(content % TOKEN.encode())
    with pytest.raises(ValueError, match="cannot use the token file") as raised:
        client(token_file=token_file)
    assert leaks(raised.value) == []
