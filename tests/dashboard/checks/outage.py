"""The headline tells the truth at any node. These checks come last, because they end the cluster."""

import re

from cluster import Cluster
from page import PREDICTION_S, Page, until
from suite import VIEWS, await_curves, check, follower_of

COLOUR = "return getComputedStyle(document.querySelector('#verdict strong')).color.match(/\\d+/g).map(Number)"


def assert_is_alarming(page: Page) -> None:
    """In words and in colour, with advice, and with no figure that is broken or frozen."""
    red, green, _ = page.js(COLOUR)
    assert red > 2 * green, (red, green)
    assert page.text("#remedy") and page.text("#verdict strong").rstrip(".") in page.driver.title
    until(lambda: page.text("#fact-writes") in ("–", "0"), what="the rate of writes is frozen")
    for view in VIEWS:
        page.view(view)
        assert not re.search(r"NaN|undefined|Infinity|\bLive\b", page.find("body").text), view


@check("cluster", "quorum")
def a_silent_node_is_told_and_the_page_finds_back(page: Page, cluster: Cluster) -> None:
    with cluster.nodes[0].frozen():
        until(lambda: "No contact with leader" in page.text("#verdict"), what="the silence is not noticed")
        assert page.state() == "unknown" and page.text("#fact-writes") == "–"
        assert page.attribute("#other-nodes a", "href").rstrip("/") == cluster.nodes[1].url
    until(lambda: page.state() == "working", what="the page does not find back")


@check("cluster", "quorum")
def a_link_brings_the_token_and_rejected_load_is_counted(page: Page, cluster: Cluster) -> None:
    # First into an open page, then as a new one.
    for is_new in (False, True):
        if is_new:
            page.driver.get("about:blank")
        page.driver.get(f"{page.url}#token=%{ord(cluster.token[0]):x}{cluster.token[1:]}")
        until(lambda: page.driver.current_url == page.url, what="the token stays in the address")
        until(lambda: page.attribute("#fact-version", "data-value"), what="the page has no status")
    page.click("#load")
    until(lambda: page.attribute("#load", "aria-checked") == "true", what="the link's token is not used")
    page.view("cluster")
    for node in cluster.nodes[3:]:
        node.kill()
    until(lambda: page.state() == "stopped", what="writes are not said to be stopped")
    # Two followers are left, so a load that asked for quorum 1 or 2 would get through.
    with cluster.quiet():
        until(lambda: page.text("#fact-writes") == "0", what="the load gets through")
        until(lambda: page.text("#fact-refused") not in ("0", "–"), what="the rejected writes are not counted")
    until(lambda: "“start follower3”" in page.text("#remedy"), what="the page does not say how to start a node")
    page.click("#load")
    for node in cluster.nodes[3:]:
        node.start()
    cluster.wait_until_ready()
    until(lambda: page.state() == "working" and page.text("#load-state") == "off", what="the cluster is not back")
    page.load()


@check("cluster", "quorum", "raft")
def only_a_node_that_does_not_run_is_to_be_started(page: Page, cluster: Cluster) -> None:
    leader = until(cluster.leader, what="there is no leader")
    isolated, killed = [node for node in cluster.nodes[1:] if node is not leader][:2]
    page.driver.get(f"{page.url}#token={cluster.token}")
    page.view("cluster")
    until(lambda: page.boxes("#map-nodes button"), what="there is no map")
    page.click(f"#map-nodes [data-key={isolated.name}]")
    until(lambda: page.state() == "at_risk", what="the headline does not warn")
    page.view("keys")
    killed.kill()
    until(lambda: "“start " in page.text("#remedy"), what="the page does not say how to start a node")
    remedy = page.text("#remedy")
    killed.start()
    until(lambda: killed.get("/health"), what="the node does not start")
    page.view("cluster")
    page.click("#heal")
    until(lambda: page.state() == "working", 15, "the cluster is not back")
    assert f"“start {killed.name}”" in remedy, remedy
    page.load()


@check("tradeoff", "quorum", "raft")
def with_two_nodes_down_the_advice_stays_and_the_figures_say_what_they_count(page: Page, cluster: Cluster) -> None:
    leader = until(cluster.leader, what="there is no leader")
    followers = [node for node in cluster.nodes if node is not leader]
    page.open(leader.url + "/")
    await_curves(page)
    answers = "return [...new FormData(document.querySelector('#slo')).values()]"
    before = until(lambda: page.attribute("#advice", "data-value"), what="there is no advice"), page.js(answers)
    try:
        for node in followers[:2]:
            node.kill()
        left = f"2 are already down or behind, which leaves {'none' if cluster.is_raft else '1 more'}."
        until(lambda: left in page.text("#losses figcaption"), what="the failed nodes are not counted")
        if not cluster.is_raft:
            until(lambda: float(page.attribute("#fresh strong", "data-value") or 1) < 0.1, 60, "they count as stale")
        page.keep_answers()
        until(lambda: page.last_answer("/predict?r=1"), PREDICTION_S, "the advice is not renewed")
        assert (page.attribute("#advice", "data-value"), page.js(answers)) == before
        with leader.frozen():
            offered = until(lambda: page.text("#other-nodes"), what="no other node is offered")
        assert any(node.name in offered for node in followers[2:]), offered
        assert not any(node.name in offered for node in followers[:2]), offered
    finally:
        for node in followers[:2]:
            node.start()
    cluster.wait_until_ready()
    until(lambda: page.state() == "working", 15, "the cluster is not back")


@check("cluster", "raft")
def a_new_leader_is_followed(page: Page, cluster: Cluster) -> None:
    old = until(cluster.leader, what="there is no leader")
    page.open(follower_of(cluster).url + "/")
    until(lambda: page.text("#fact-leader") == old.name, what="the page does not know the leader")
    old.kill()
    until(lambda: page.text("#fact-leader") not in (old.name, "none", "–"), what="no new leader is shown")
    old.start()
    until(lambda: page.state() == "working", what="the old one is not back")


@check("tradeoff", "raft")
def a_survivor_of_3_in_5_says_that_writes_are_stopped(page: Page, cluster: Cluster) -> None:
    leader, survivor = cluster.leader(), follower_of(cluster)
    page.open(survivor.url + "/")
    await_curves(page)
    lost = [leader, *[node for node in cluster.nodes if node not in (leader, survivor)][:2]]
    for node in lost:
        node.kill()
    until(lambda: page.state() == "stopped", what="writes are not said to be stopped")
    assert "out of date" in page.text("#caveat")
    until(lambda: page.text("#fact-leader") == "none", what="a leader is named")
    assert_is_alarming(page)
    page.view("cluster")
    until(lambda: len(page.boxes("#map [data-state=down]")) == 3, what="the map does not show the three")
    for node in lost:
        node.start()
    until(lambda: page.state() == "working", 15, "the recovery is not shown")


@check("tradeoff", "quorum")
def a_follower_tells_working_from_rejected_writes_and_a_lost_leader(page: Page, cluster: Cluster) -> None:
    page.open(cluster.nodes[1].url + "/")
    for node in cluster.nodes[4:]:
        node.kill()
    until(lambda: page.state() == "at_risk", what="the headline does not warn")
    warning = page.text("#verdict strong"), page.js(COLOUR)
    cluster.nodes[3].kill()
    until(lambda: page.state() == "stopped", what="writes are not said to be stopped")
    assert page.text("#verdict strong") != warning[0] and page.js(COLOUR) != warning[1]
    assert_is_alarming(page)
    cluster.nodes[0].kill()
    until(lambda: page.text("#fact-leader") == "none", what="the leader is still named")
    assert page.state() in ("stopped", "unknown") and page.text("#remedy") and page.text("#fact-writes") == "–"
    page.view("cluster")
    until(lambda: "leader is down" in page.events(), what="the loss of the leader is not among the events")
    assert len(page.boxes("#map-nodes button")) == 6, "the map forgets the nodes that only the leader listed"
