"""Servers that stand in for a node or a gateway."""

import socketserver
import threading
from contextlib import contextmanager


@contextmanager
def serving(handler):
    """Yields the URL of a server on loopback, which gives each connection to the class `handler`."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.server_address[1]}"
        finally:
            listener.shutdown()
