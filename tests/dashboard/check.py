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
import traceback
from pathlib import Path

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


def place_of(error: Exception) -> str:
    """The lines in checks/ that led to an error. A plain `assert` has no message."""
    places = [(Path(frame.filename), frame.lineno) for frame in traceback.extract_tb(error.__traceback__)]
    return ", ".join(f"{file.name}:{line}" for file, line in places if file.parent.name == "checks") or "check.py"


def run(program: str, mode: str) -> list[str]:
    """Runs the checks of a mode, and returns the reports of those that failed."""
    failures = []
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
                verdict = f"FAILED at {place_of(error)}: {type(error).__name__}: {str(error)[:1000]}"
                page.url = ""
            report = f"{mode}  {test.__name__}  {time.monotonic() - begun:.1f} s  {verdict}"
            print(report, flush=True)
            if verdict != "ok":
                failures.append(" ".join(report.splitlines()))
    return failures


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # So that clusters and browsers are ended then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for name in MODULES:
        importlib.import_module(f"checks.{name}")
    failures = [failure for mode in CHECKS for failure in run(sys.argv[1], mode)]
    passed = sum(map(len, CHECKS.values())) - len(failures)
    print(f"dashboard: {passed} passed, {len(failures)} failed", *failures, sep="\n")
    sys.exit(bool(failures))
