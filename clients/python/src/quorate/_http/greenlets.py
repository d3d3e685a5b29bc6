"""Chooses between gevent's calls and the system's, because a program may patch only its sockets.

Where greenlets run, a wait must let them. In any other thread, gevent's calls would leave an event loop behind.
"""

import importlib
import socket
import sys
import threading
from types import ModuleType
from typing import Any

# Set once it has patched the sockets, and kept because `sys.modules` is empty while Python exits.
_gevent: Any = None


def for_this_thread(module: ModuleType, name: str) -> Any:
    """An item of `socket` or `select`, or `None` if the platform lacks it."""
    global _gevent
    if not _gevent and socket.socket.__module__.startswith("gevent.") and "gevent.monkey" in sys.modules:
        _gevent = sys.modules["gevent"]
    item = getattr(module, name, None)
    if not (_gevent and item):
        return item
    originals = _gevent.monkey.saved.get(module.__name__, {})
    if sys.is_finalizing() or not _runs_greenlets():
        return originals.get(name, item)
    return item if name in originals else getattr(importlib.import_module(f"gevent.{module.__name__}"), name)


def _runs_greenlets() -> bool:
    return _gevent.getcurrent().parent is not None or threading.current_thread() is threading.main_thread()
