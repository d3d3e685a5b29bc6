#!/usr/bin/env python3
"""Tests the dashboard in a real Chromium, on a real cluster of each mode.

    tests/dashboard/check.py QUORATE

QUORATE is the program. scripts/dashboard_test.sh installs what this needs, and calls it. A check is a function in
checks/, and its name is the property that it holds. The checks of a mode share a cluster and a browser, and run in the
order in which they are written. Each begins at the first node's page.
"""

import importlib
import signal
import sys
import time

from cluster import Cluster
from page import Page
from suite import CHECKS

MODULES = (
    "start",
    "tradeoff",
    "honesty",
    "write",
    "keys",
    "changes",
    "replication",
    "topology",
    "shell",
    "login",
    "disks",
    "outage",
)


def run(program: str, mode: str) -> list[bool]:
    """Returns whether each check of a mode has passed."""
    results = []
    with Cluster(program, mode, members=5, is_loaded=False) as cluster, Page("") as page:
        home = cluster.nodes[0].url + "/"
        for test, view in CHECKS[mode]:
            begun = time.monotonic()
            try:
                if page.url != home:
                    page.open(home)
                page.view(view)
                test(page, cluster)
                # An error status is logged too, and is the business of the check.
                thrown = [error for error in page.errors() if "Uncaught" in error or "attribute" in error]
                assert not thrown, thrown
                verdict = "ok"
            except Exception as error:  # whatever it is, the next check runs
                verdict = f"FAILED: {type(error).__name__}: {str(error)[:1000]}"
                page.url = ""
            results.append(verdict == "ok")
            print(f"{mode}  {test.__name__}  {time.monotonic() - begun:.1f} s  {verdict}", flush=True)
    return results


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # So that clusters and browsers are ended then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for name in MODULES:
        importlib.import_module(f"checks.{name}")
    results = [result for mode in CHECKS for result in run(sys.argv[1], mode)]
    print(f"dashboard: {sum(results)} passed, {results.count(False)} failed")
    sys.exit(not all(results))
