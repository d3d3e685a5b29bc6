"""HTTP as gateways and broken servers speak it, and the JSON in it."""

import gzip
import json
import math
import socketserver
from contextlib import contextmanager, suppress

import pytest
from cluster import PATIENCE, http, one_mode
from mocks import serving

from quorate import Client, OutcomeUnknown, Rejected
from quorate._http.message import ResponseReader

BODY = b'{"node_id":"n","key":"k","value":7,"version":1}'
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


def sized(body=BODY, start=OK):
    return start + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


def chunks(*parts):
    return b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts)


@contextmanager
def server(*responses, closes=False):
    """Yields its URL, and the requests of each connection. The last response is repeated."""
    connections, left = [], list(responses)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            requests = []
            connections.append(requests)
            with suppress(OSError):
                while request := self.read_request():
                    requests.append(request)
                    self.wfile.write(left.pop(0) if len(left) > 1 else left[0])
                    if closes:
                        return

        def read_request(self):
            lines = []
            while line := self.rfile.readline().strip():
                lines.append(line)
            self.rfile.read(sum(int(line[15:]) for line in lines if line.startswith(b"content-length:")))
            return lines

    with serving(Handler) as url:
        yield url, connections


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """On a busy machine, a connection would expire between two calls."""
    monkeypatch.setattr("quorate._http.pool._IDLE_S", 10 * PATIENCE)


KEPT = {
    "length": sized(),
    "chunks": CHUNKED + chunks(BODY[:9], BODY[9:], b""),
    "trailers": CHUNKED + chunks(BODY) + b"0\r\ncontent-encoding: gzip\r\n\r\n",
    "1xx": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\ncontent-encoding: gzip\r\n\r\n" + sized(),
    "gzip": sized(gzip.compress(BODY), OK + b"Content-Encoding: GZIP\r\n"),
    "empty header": sized(start=OK + b"x-empty:\r\n"),
}
ENDED = {
    "connection: close": sized(start=OK + b"Connection: close\r\n"),
    "HTTP/1.0": sized(start=b"HTTP/1.0 200 OK\r\n"),
    "a second response": sized() + sized(BODY.replace(b"7", b"8")),
    "garbage after it": sized() + b"garbage",
}
BROKEN = {
    "nothing": b"",
    "garbage": b"SSH-2.0-OpenSSH\r\n",
    "half of the headers": OK + b"content-le",
    "only 1xx": b"HTTP/1.1 100 Continue\r\n\r\n",
    "short body": sized(BODY + b" ")[:-1],
    "no last chunk": CHUNKED + chunks(BODY),
    "wrong chunk": CHUNKED + b"zz\r\n",
    "two lengths": sized(start=OK + b"content-length: 1\r\n"),
    "no JSON": sized(b"<html>"),
    "no UTF-8": sized(BODY.replace(b"7", b'"\xff"')),
    "wrong gzip": sized(start=OK + b"content-encoding: gzip\r\n"),
    "upgrade": b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
}


@pytest.mark.parametrize("name", KEPT | ENDED)
def test_a_connection_is_used_again_only_after_a_response_that_allows_it(connect, name):
    with server((KEPT | ENDED)[name]) as (url, connections):
        store = connect(url)
        assert [store.get("k").value for _ in range(3)] == [7, 7, 7]
    assert len(connections) == (1 if name in KEPT else 3)


@pytest.mark.parametrize("name", KEPT)
def test_a_response_may_arrive_byte_by_byte(name):
    response = ResponseReader()
    for byte in KEPT[name]:
        assert not response.is_complete
        response.feed(bytes([byte]))
    assert (response.is_reusable, response.status, b"".join(response.parts)) == (True, 200, BODY)


def test_a_response_without_a_length_ends_with_its_connection(connect):
    with server(OK + b"\r\n" + BODY, closes=True) as (url, _):
        assert connect(url).get("k").value == 7


@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_response_leaves_a_write_in_doubt(connect, name):
    rejection = sized(b"", b"HTTP/1.1 413 Too Large\r\nconnection: close\r\n")
    with server(BROKEN[name], rejection, closes=True) as (url, _), pytest.raises(OutcomeUnknown):
        connect(url).put("k", 7)


@pytest.mark.parametrize(
    ("start", "repeated"),
    [
        (OK + b"x: ", b"x"),
        (OK, b"x: y\r\n"),
        (b"HTTP/1.1 103 Early Hints\r\n\r\n", b"HTTP/1.1 100 Continue\r\n\r\n"),
        (CHUNKED + chunks(BODY) + b"0\r\n", b"x: y\r\n"),
    ],
)
def test_headers_have_a_limit(start, repeated):
    response = ResponseReader()
    response.feed(start)
    with pytest.raises(OSError, match="too long"):
        for _ in range(200):
            response.feed(repeated * 1000)


def test_an_exception_of_a_signal_handler_passes_through_the_parser(monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(ResponseReader, "on_body", interrupted)
    with server(sized()) as (url, _), Client(url, timeout=PATIENCE) as store, pytest.raises(KeyboardInterrupt):
        store.get("k")


def test_no_text_adds_a_line_to_a_request(connect):
    text = "k\r\nx-injected: 1"
    with server(sized(json.dumps({"node_id": "n", "key": text, "version": 1}).encode())) as (url, connections):
        store = connect(url)
        store.get(text)
        store.put(text, 1, lease=text, durability=text)
        with pytest.raises(ValueError, match="idempotency key"):
            store.put("k", 1, idempotency_key=text)
        with pytest.raises(Rejected, match="not valid Unicode"):
            store.get("\ud800")
    lines = [line for requests in connections for request in requests for line in request]
    assert sum(b"k%0D%0Ax-injected%3A%201" in line for line in lines) == 2
    assert not any(line.startswith(b"x-injected") for line in lines)


def test_a_response_adds_no_line_to_a_request(connect):
    with server(sized()) as (leader, connections):
        pointer = {"node_id": "n", "error": "not_leader", "leader": leader, "cluster_id": "c\r\nx-injected: 1"}
        with server(sized(json.dumps(pointer).encode(), b"HTTP/1.1 421 Misdirected\r\n")) as (url, _):
            with pytest.raises(Rejected, match="quorate-cluster-id"):
                connect(url).put("k", 7)
    assert not any(connections)


@one_mode
def test_json_of_other_writers_reads_as_python_s_own_parser_has_it(store, cluster, key):
    numbers = "1e999, -1e999, 1e-999, -0.0, 1E2, 5e-324, 0.1234567890123456789012345, -9223372036854775809"
    text = f'[{numbers}, {10**100}, "\\ud83d\\ude00\\u0000", {{"a": 1, "a": 2}}, {"[" * 50}{"]" * 50}]'
    url = f"{cluster.leader().url}/kv/{key}k"
    http.put(url, content=text, headers={"content-type": "application/json"}).raise_for_status()
    value = store.get(key + "k").value
    assert repr(value) == repr(json.loads(text)) and value[0] == math.inf
