"""late_import.py URL KEY: imports the library after the main thread has ended."""

import atexit
import importlib
import sys

url, key = sys.argv[1:]
# Only then does Python run the hook of this module, after which it accepts no more.
importlib.import_module("threading")
atexit.register(lambda: importlib.import_module("quorate").Client(url, timeout=60).put(key, 1))
