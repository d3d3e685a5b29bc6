#!/usr/bin/env python3
"""Takes the screenshots of the dashboard's main views, and writes them to docs/dashboard.

    tests/dashboard/pictures.py QUORATE

The charts are those of the compose cluster, which must be running. The other views need keys and faults, so
they get a cluster of the program QUORATE. scripts/dashboard_pictures.sh installs what this needs.
"""

import base64
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from cluster import Cluster
from page import Page, until
from suite import await_curves

FOLDER = Path(__file__).parents[2] / "docs/dashboard"
MARGIN = 12
# The defaults of a node, with which docs/bench.md measures each quorum. The checks use longer delays.
DELAYS = {"MIN_DELAY": "0.1ms", "MAX_DELAY": "1ms"}
# The load replaces all 4,096 recorded writes in this time.
RECORDING_S = 18


def take(page, name, first, last):
    """Writes a picture of the page from the top of one element to the bottom of another."""
    top, bottom = page.js(
        """
        const box = (css) => document.querySelector(css).getBoundingClientRect();
        return [box(arguments[0]).top + scrollY, box(arguments[1]).bottom + scrollY];
        """,
        first,
        last,
    )
    top = max(0, top - MARGIN)
    clip = {"x": 0, "y": top, "width": 1280, "height": bottom + MARGIN - top, "scale": 1}
    answer = page.driver.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip, "captureBeyondViewport": True})
    (FOLDER / f"{name}.png").write_bytes(base64.b64decode(answer["data"]))
    print(f"docs/dashboard/{name}.png")


def take_charts():
    url = f"http://127.0.0.1:{os.environ.get('LEADER_PORT', '8000')}/"
    token = os.environ.get("CLUSTER_TOKEN", "local-only")
    with Page(url) as page:
        page.open(motion="reduce")
        page.operate("#load", token)
        until(lambda: page.attribute("#load", "aria-checked") == "true", what="the load does not start")
        # A browser that draws competes with the nodes for the cores.
        page.driver.get("about:blank")
        time.sleep(RECORDING_S)
        page.resize(1280, 900, scale=1.5)
        page.load()
        await_curves(page)
        take(page, "quorums", "header", "#quorums")
        print(f"  quorum 3: {page.text('#cost strong')}; compare it with docs/bench.md")
        page.js("document.querySelector('#evidence').open = true")
        until(lambda: "your needs" in page.text("#plane figcaption > span"), 30, "there is no p99")
        until(lambda: page.attribute("#advice", "data-value"), what="there is no advice")
        take(page, "choice", "#choice", "#choice")
        page.operate("#load", token)
        until(lambda: page.text("#load-state") == "off", what="the load does not stop")


def take_keys(program):
    """The keys of docs/import.md, and a mistake among them."""
    database = "postgres://shop@shop-db.eu-west-1.internal.example.com:5432"
    tree = ["import", "-", "--tree", "--prefix", "shop/", "--prune"]
    commands = (
        (tree, f"db: {{host: db.internal, port: 5432, url: '{database}/orders'}}\nfeatures: [search, gifts]"),
        (["put", "shop/db/url", "--text", f"{database}/staging"], ""),
        (["put", "shop/db/port", "6432"], ""),
        (["delete", "shop/db/host"], ""),
    )
    with Cluster(program, "quorum", is_loaded=False, CLUSTER_NAME="orders-prod") as cluster, Page("") as page:
        url = cluster.nodes[0].url
        for arguments, text in commands:
            subprocess.run([program, *arguments, "--url", url], input=text, text=True, check=True)

        page.open(url + "/", motion="reduce")
        page.resize(1280, 900, scale=1.5)
        page.js("location.hash = '#keys?prefix=shop/'")
        until(lambda: page.text("#key-rows") and page.text("#change-rows"), what="there are no keys")
        # A real click would leave the pointer on a button.
        page.js("document.querySelector('#change-rows tr:nth-child(3)').click()")
        until(page.find("#undo-edit").is_displayed, what="the editor is not offered")
        take(page, "keys", "header", "#changes")


def main(program):
    FOLDER.mkdir(parents=True, exist_ok=True)
    take_charts()
    with Cluster(program, "quorum", has_disks=True, **DELAYS) as cluster, Page(cluster.nodes[0].url + "/") as page:
        page.open(motion="reduce")
        page.resize(1280, 900, scale=1.5)
        until(lambda: page.get("/read?key=user/10").get("version") and page.get("/data")["count"] > 90, 30, "no keys")
        page.view("write")
        with cluster.quiet():
            page.prepare("write", "greeting", "hello")
            page.send()
            until(lambda: page.text("#flight-source").startswith("Your write"), what="the write is not replayed")
        take(page, "write", "#flight", "#flight")

        page.view("cluster")
        page.operate("#map-nodes [data-key=follower4]", cluster.token)
        until(lambda: page.state() == "at_risk", what="the follower is not isolated")
        until(lambda: not page.text("#notice"), 10, "the notice stays")
        take(page, "fault", "header", "#topology")
    take_keys(program)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # So that the cluster and the browser are ended then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    main(sys.argv[1])
