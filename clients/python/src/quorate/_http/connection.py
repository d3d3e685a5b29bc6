"""A stream of bytes to a node, with or without TLS. `patience` is the longest time without any progress."""

import socket
import ssl
from contextlib import suppress

from .._core.clock import now
from .message import ResponseReader
from .readiness import Descriptor, Interest, Io, check_time, pass_on_foreign

_CHUNK_BYTES = 100 * 1024


class Connection:
    def __init__(self, sock: socket.socket, context: ssl.SSLContext) -> None:
        self.context = context
        self.response = ResponseReader()
        self._socket = sock
        self._descriptor = Descriptor(sock)
        # TLS runs in memory: unlike an `SSLSocket`, that works with any kind of socket, such as gevent's.
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()

    def start_tls(self, host: bytes, patience: float) -> Io[None]:
        self._tls = self.context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        while True:
            try:
                return self._tls.do_handshake()
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError:
                # The alert tells the node's log why.
                with suppress(OSError):
                    self._socket.send(self._outgoing.read())
                raise
            yield from self._feed_tls(patience)

    def write(self, data: memoryview, patience: float) -> Io[None]:
        """Takes a view, because a traceback would show bytes, and with them the token."""
        if self._tls:
            rest = data
            while rest:
                rest = rest[self._tls.write(rest) :]
            data = memoryview(self._outgoing.read())
        return self._send(data, patience)

    def read(self, patience: float) -> Io[bytes]:
        """Returns nothing at the end of the stream."""
        return self._decrypt(self._tls, patience) if self._tls else self._receive(patience)

    def is_quiet(self) -> bool:
        """Whatever arrives between two requests means that the node has closed the connection."""
        try:
            self._socket.recv(1)
        except BlockingIOError:
            return not (self._tls and (self._incoming.pending or self._tls.pending()))
        except OSError as error:
            pass_on_foreign(error)
        return False

    def close(self) -> None:
        self._descriptor.close()

    def _decrypt(self, tls: ssl.SSLObject, patience: float) -> Io[bytes]:
        while True:
            try:
                return tls.read(_CHUNK_BYTES)
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLEOFError:
                return b""
            yield from self._feed_tls(patience)

    def _feed_tls(self, patience: float) -> Io[None]:
        yield from self._send(memoryview(self._outgoing.read()), patience)
        if data := (yield from self._receive(patience)):
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def _send(self, rest: memoryview, patience: float) -> Io[None]:
        until = None
        while rest:
            try:
                rest, until = rest[self._socket.send(rest) :], None
            except BlockingIOError:
                until = until or now() + patience
                check_time(until)
                yield Interest(until, writers=(self._descriptor.number,))

    def _receive(self, patience: float) -> Io[bytes]:
        until = now() + patience
        while True:
            # First, so that even an endless response lets the caller look at its deadline.
            yield Interest(until, (self._descriptor,))
            try:
                return self._socket.recv(_CHUNK_BYTES)
            except BlockingIOError:
                check_time(until)
