"""A reverse proxy that serves a node below a path prefix, and nothing anywhere else."""

import http.client
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PREFIX = "/quorate/"


class PrefixProxy(ThreadingHTTPServer):
    """`with PrefixProxy(port) as proxy:` ends it. While `write_status` is set, it responds to POST with that status
    and a page of its own."""

    # A browser opens six connections at once for the page's modules.
    request_queue_size = 64

    def __init__(self, node_port: int) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.node_port = node_port
        self.url = f"http://127.0.0.1:{self.server_port}{PREFIX}"
        self.paths: list[str] = []
        self.write_status: int | None = None
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class Forwarder(BaseHTTPRequestHandler):
    """Speaks HTTP/1.0, so a response ends with its connection, and a stream needs no framing."""

    server: PrefixProxy

    def do_GET(self) -> None:
        self.forward(None)

    def do_POST(self) -> None:
        self.forward(self.server.write_status)

    def forward(self, own_status: int | None) -> None:
        self.server.paths.append(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if own_status or not self.path.startswith(PREFIX):
            self.send_error(own_status or 404)
            return
        # A browser that leaves the page breaks its stream off.
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.node_port)) as node, suppress(ConnectionError):
            node.request(self.command, "/" + self.path.removeprefix(PREFIX), body or None, dict(self.headers))
            response = node.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            while chunk := response.read1():
                self.wfile.write(chunk)

    def log_message(self, *_: object) -> None:
        """Keeps the output of the checks readable."""
