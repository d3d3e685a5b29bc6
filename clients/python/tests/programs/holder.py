"""holder.py NAME TTL COMMAND…: like `quorate lock`, with the Python client."""

import os
import signal
import subprocess
import sys

from quorate import Client

signal.signal(signal.SIGINT, signal.default_int_handler)
name, ttl, *command = sys.argv[1:]
with Client(timeout=60) as store, store.lock(name, ttl=ttl) as lock:
    subprocess.run(command, env=os.environ | {"QUORATE_FENCING_TOKEN": str(lock.token)})
