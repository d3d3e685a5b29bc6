"""Looks up a host and connects to it. Only the lookup of a name takes a thread, because nothing can interrupt it."""

import errno
import os
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .._core.clock import now, pauses
from .greenlets import for_this_thread
from .readiness import Interest, Io, block, check_time, pass_on_foreign

# The head start of an address before the next one of its host, as in RFC 8305.
_STAGGER_S = 0.25
# A lookup that takes longer may have lost its packet, and a new one may be quick.
_SHARED_S = 0.5

_Address = tuple[socket.AddressFamily, Any]
_Known = dict[tuple[bytes, int], list[_Address]]
Wake = Callable[[], object]


class _Lookup:
    def __init__(self, host: bytes, port: int, known: _Known) -> None:
        self._known = known
        self.result: list[_Address] | str | None = None
        self.shared_until = now() + _SHARED_S
        # For event loops, whose timers stand still under a frozen clock, such as freezegun's.
        self.wakers: list[Wake] = []
        # While Python exits, the start of a thread hangs in 3.11, and fails from 3.12 on.
        if not sys.is_finalizing():
            with suppress(RuntimeError):
                threading.Thread(target=self._run, args=(host, port), name="quorate lookup", daemon=True).start()
                return
        self._run(host, port)

    def _run(self, host: bytes, port: int) -> None:
        # Programs that wrap `getaddrinfo` expect a string. That takes a codec, whose import fails while Python exits.
        name = host if sys.is_finalizing() else host.decode()
        try:
            found = for_this_thread(socket, "getaddrinfo")(name, port, 0, socket.SOCK_STREAM)
            self.result = self._known[host, port] = [(family, address) for family, *_, address in found]
        except Exception as error:
            # The addresses of a name that no longer exists may be given to another host.
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                self._known.pop((host, port), None)
            self.result = str(error)
        while self.wakers:
            # Its event loop may be closed.
            with suppress(RuntimeError):
                self.wakers.pop()()


class Dialer:
    def __init__(self) -> None:
        # Requests share a lookup in flight, or a silent resolver would collect a thread for each.
        self._lookups: dict[tuple[bytes, int], _Lookup] = {}
        # The addresses last found. With a slow resolver, every attempt may end before its own lookup does.
        self._known: _Known = {}

    def connect(self, host: bytes, port: int, patience: float, wake: Wake | None) -> Io[socket.socket]:
        """Returns a non-blocking socket to the first address that accepts."""
        addresses = yield from self._resolve(host, port, wake)
        pending: list[socket.socket] = []
        failure, until = OSError(errno.EHOSTUNREACH, "the name has no address"), 0.0
        try:
            while addresses or pending:
                try:
                    if addresses and now() >= until:
                        pending.append(_begin(*addresses.pop(0)))
                        until, end = now() + _STAGGER_S, now() + patience
                    for sock in pending:
                        if block(Interest(0, writers=(sock.fileno(),))):
                            pending.remove(sock)
                            return _finish(sock)
                except OSError as error:
                    pass_on_foreign(error)
                    failure, until = error, 0
                    continue
                if not addresses:
                    check_time(until := end)
                yield Interest(until, writers=tuple(sock.fileno() for sock in pending))
            raise failure
        finally:
            for sock in pending:
                sock.close()

    def _resolve(self, host: bytes, port: int, wake: Wake | None) -> Io[list[_Address]]:
        for family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError):
                socket.inet_pton(family, host.decode())
                return [(family, (host.decode(), port))]
        lookup, backoff = self._lookups.get((host, port)), pauses(0.001, 0.02)
        if lookup is None or lookup.result is not None or now() >= lookup.shared_until or sys.is_finalizing():
            lookup = self._lookups[host, port] = _Lookup(host, port, self._known)
        if wake:
            lookup.wakers.append(wake)
        while lookup.result is None:
            if now() >= lookup.shared_until and (known := self._known.get((host, port))):
                return known.copy()
            yield Interest(now() + next(backoff))
        if isinstance(lookup.result, str):
            raise OSError(errno.EHOSTUNREACH, lookup.result)
        return lookup.result.copy()


def _begin(family: socket.AddressFamily, address: Any) -> socket.socket:
    sock: socket.socket = for_this_thread(socket, "socket")(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(BlockingIOError):
            sock.connect(address)
    except BaseException:
        sock.close()
        raise
    return sock


def _finish(sock: socket.socket) -> socket.socket:
    if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        sock.close()
        raise OSError(code, os.strerror(code))
    return sock
