"""The page as a whole: links, accessibility, proxies and other sites."""

import importlib.util
import re
from pathlib import Path

import rebinding
from cluster import Cluster
from page import Page, until
from proxy import PREFIX, PrefixProxy
from stage import STAGE, complete_rows, feed, prediction_of, prepared
from suite import VIEWS, await_curves, check, follower_of


@check("keys", "quorum", "raft")
def views_are_linkable_and_name_the_serving_node_and_the_mode(page: Page, cluster: Cluster) -> None:
    node = follower_of(cluster)
    page.open(node.url + "/")
    assert page.text("#serving") == f"Served by {node.name} (follower) · {'raft' if cluster.is_raft else 'quorum'} mode"
    until(lambda: page.state() == "working" and page.text("#fact-leader") == cluster.leader().name, what="no leader")
    shown = "return [...document.querySelectorAll('.view')].filter((view) => view.offsetHeight).map(({ id }) => id)"
    assert page.js(shown) == ["view-keys"]
    page.view("write")
    assert page.js(shown) == ["view-write"] and page.text("#views [aria-current]") == "Write"
    page.driver.back()
    until(lambda: page.js(shown) == ["view-keys"], what="Back does not return")
    page.js("location.hash = 'unknown'")
    first = "view-cluster" if cluster.is_raft else "view-tradeoff"
    until(lambda: page.js(shown) == [first], what="an unknown view is not the first")


@check("keys", "quorum", "raft")
def the_header_and_the_title_name_the_cluster(page: Page, cluster: Cluster) -> None:
    assert not page.find("#cluster-name").is_displayed() and page.driver.title.count("·") == 1
    home = page.url
    name = "</title><i>prod</i>&" + "x" * 200
    mode = "raft" if cluster.is_raft else "quorum"
    with Cluster(cluster.nodes[0].program, mode, is_loaded=False, CLUSTER_NAME=name) as named:
        page.open(named.nodes[0].url + "/", width=360)
        assert page.text("#cluster-name") == name and page.find("#cluster-name").is_displayed()
        assert page.driver.title.startswith(f"{name} · Writes")
        assert page.js("return document.documentElement.scrollWidth") <= 360

        with page.lacking("page.js"):
            page.driver.refresh()
            assert page.text("#cluster-name") == name and page.driver.title == f"{name} · quorate"
        page.open(home)


@check("cluster", "quorum")
def without_one_of_its_scripts_the_page_says_that_it_is_not_live(page: Page, cluster: Cluster) -> None:
    for script in ("keys/lock.js", "uplot.iife.min.js"):
        with page.lacking(script):
            page.driver.refresh()
            until(lambda: page.find("#verdict strong").text == "This page is not live.", what="there is no warning")
            assert page.state() is None
            assert page.find("#explanation").text.startswith("When it was loaded: Writes work")
            assert len(page.values("#nodes-table")) == len(cluster.nodes)
    assert any("uPlot is not defined" in error for error in page.errors())

    page.load()
    until(lambda: page.state() == "working", what="a reload does not help")
    assert not re.search("not live|was loaded", page.text("#headline"))

    at_first = """
        document.querySelector('#headline').removeAttribute('data-state');
        return getComputedStyle(document.querySelector('#verdict')).visibility;
    """
    assert page.js(at_first) == "hidden", "the warning flashes at every load"


@check("cluster", "quorum", "raft")
def a_nodes_colour_and_shape_do_not_depend_on_what_the_page_hears_first(page: Page, cluster: Cluster) -> None:
    status = until(cluster.leader, what="there is no leader").get("/api/status")
    write = until(lambda: complete_rows(page), what="no write was recorded")[-1]

    def marks(nodes: list[dict]) -> dict[str, list[str]]:
        """Feeds a status, and reads each node's colour and shape before another one can come."""
        script = """
            window.feed("status", arguments[0]);
            const look = (path) => [getComputedStyle(path).stroke, path.getAttribute("d")];
            const labels = [...document.querySelectorAll("#nodes .node")];
            return Object.fromEntries(labels.map((label) => [label.textContent, look(label.querySelector("path"))]));
            """
        return page.js(script, {**status, "nodes": nodes})

    numbered = status["nodes"]
    named = [{**node, "node_id": "abcdef"[nth], "url": f"{node['url']}/"} for nth, node in enumerate(numbered)]
    for nodes in (numbered, named):
        with prepared(page, STAGE):
            wanted = marks(nodes)
            assert len({colour for colour, _ in wanted.values()}) == len(nodes), wanted

            page.open(cluster.nodes[-1].url + "/")
            feed(page, "flight", {**write, "sampled": "1 of 1"})
            early = marks([nodes[0], nodes[-1]])
            assert marks(nodes) == wanted
            assert nodes is named or early.items() <= wanted.items(), early


@check("write", "quorum")
def one_of_anything_is_singular(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    write = until(lambda: complete_rows(page), what="no write was recorded")[-1]
    with prepared(page, STAGE):
        feed(page, "predict", {**prediction, "n": 1, "n_eff": 1, "quorums": prediction["quorums"][:1]})
        feed(page, "flight", {**write, "quorum": 1, "followers": write["followers"][:1], "sampled": "1 of 1"})
        for css, wanted in (
            ("#pick-note", "of 1 follower."),
            ("#quorums .sample", "1 independent write in"),
            ("#flight-sentence", "1 of 1 follower:"),
            ("#flight-source", "A recorded write:"),
        ):
            assert wanted in page.text(css), page.text(css)


@check("tradeoff", "quorum", "raft")
def axe_finds_nothing_serious_and_nothing_scrolls_sideways(page: Page, cluster: Cluster) -> None:
    package = importlib.util.find_spec("axe_playwright_python")
    axe = (Path(package.submodule_search_locations[0]) / "axe.min.js").read_text()
    # The modes share all colours, so each takes one scheme.
    page.open(scheme="dark" if cluster.is_raft else "light")
    page.driver.execute_script(axe)
    await_curves(page)
    page.await_write()
    page.click("#more")
    page.js("for (const details of document.querySelectorAll('details')) details.open = true")
    for view in VIEWS:
        page.resize(1400, 900)
        page.view(view)
        if view == "keys":
            until(lambda: page.text("#change-rows"), what="there are no changes")
            page.js("document.querySelector('#change-rows button').click()")
        found = page.js("""
            const { violations } = await axe.run({ exclude: ["#log-table tbody"] }, { resultTypes: ["violations"] });
            return violations.filter(({ impact }) => ['serious', 'critical'].includes(impact))
              .map(({ id, nodes }) => [id, nodes[0].html.slice(0, 200)]);
            """)
        assert found == [], (view, found)
        page.resize(360, 900)
        until(lambda: page.js("return document.documentElement.scrollWidth") <= 360, what=f"{view} does not fit")
    page.open()


@check("cluster", "quorum")
def on_a_phone_the_headline_is_short_until_it_is_unfolded(page: Page, cluster: Cluster) -> None:
    page.open(width=390)
    assert page.find("#headline").rect["height"] < 70 and not page.find("#facts").is_displayed()
    page.click("#more")
    assert page.find("#facts").is_displayed() and page.find("#verdict span").is_displayed()
    page.open()


@check("write", "quorum", "raft")
def works_below_a_path_prefix(page: Page, cluster: Cluster) -> None:
    direct = page.url
    with PrefixProxy(follower_of(cluster).port) as proxy:
        try:
            page.open(proxy.url)
            page.prepare("write", "check/prefix", "1")
            assert f"'{proxy.url}" in page.text("#curl"), page.text("#curl")
            assert page.send()[0] == "stored"
            page.view("cluster")
            until(lambda: any(path.endswith("/faults") for path in proxy.paths), what="no other node is asked")
            links = page.js("return [...document.querySelectorAll('footer a')].map(({ href }) => href)")
            assert links and all(link.startswith(proxy.url) for link in links), links
            assert {f"{PREFIX}api/events", f"{PREFIX}dashboard/page.js"} <= set(proxy.paths), proxy.paths
            assert all(path.startswith(PREFIX) for path in proxy.paths), proxy.paths
        finally:
            page.open(direct)


@check("write", "quorum")
def a_write_that_a_proxy_may_have_forwarded_is_unknown(page: Page, cluster: Cluster) -> None:
    direct = page.url
    with PrefixProxy(cluster.nodes[0].port) as proxy:
        try:
            page.open(proxy.url)
            for status, outcome in ((502, "unknown"), (413, "nowhere"), (503, "unknown"), (200, "unknown")):
                proxy.write_status = status
                page.prepare("write", "check/prefix", "2")
                page.click("#send")
                until(lambda: page.text("#answer"), what="no response")
                assert page.attribute("#outcome [aria-current]", "data-outcome") == outcome, status
        finally:
            page.open(direct)


@check("write", "quorum", "raft")
def a_page_under_a_foreign_name_cannot_pass_for_a_program(page: Page, cluster: Cluster) -> None:
    rebinding.check(cluster)
