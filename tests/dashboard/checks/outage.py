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
    page.click("#more")
    for view in VIEWS:
        page.view(view)
        assert not re.search(r"NaN|undefined|Infinity|\bLive\b", page.find("body").text), view
    page.click("#more")


@check("cluster", "quorum")
def a_silent_node_is_told_and_the_page_finds_back(page: Page, cluster: Cluster) -> None:
    with cluster.nodes[0].frozen():
        until(lambda: "No contact with leader" in page.text("#verdict"), what="the silence is not noticed")
        assert page.state() == "unknown" and page.text("#fact-writes") == "–"
        assert page.attribute("#other-nodes a", "href").rstrip("/") == cluster.nodes[1].url
        assert page.js("return document.querySelector('#other-nodes a').checkVisibility()"), "it is behind Details"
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
    until(lambda: "follower3" in page.text("#remedy"), what="the page does not say which node to start")
    assert "quorate cluster" not in page.text("#headline"), "a link does not tell what runs the cluster"
    page.click("#load")
    for node in cluster.nodes[3:]:
        node.start()
    cluster.wait_until_ready()
    until(lambda: page.state() == "working" and page.text("#load-state") == "off", what="the cluster is not back")
    page.load()


@check("cluster", "quorum", "raft")
def with_faults_off_the_map_offers_no_click_until_they_are_allowed(page: Page, cluster: Cluster) -> None:
    def restart(own: Cluster, allow_faults: str) -> None:
        for node in own.nodes:
            node.kill()
        for node in own.nodes:
            node.settings["ALLOW_FAULTS"] = allow_faults
            node.start()
        own.wait_until_ready()

    mode, file = ("raft", "-f docker-compose.raft.yml ") if cluster.is_raft else ("quorum", "")
    with Cluster(cluster.nodes[0].program, mode, is_loaded=False, has_disks=True) as own:
        restart(own, "0")
        page.open(own.nodes[0].url + "/")
        hint = until(lambda: page.find("#faults-off").text, what="the page does not say that faults are off")
        assert "ALLOW_FAULTS=1" in hint and f".env and run docker compose {file}up --wait" in hint, hint
        assert not page.boxes("#topology :is(button:enabled, [title^=Isolate], [aria-label^=Isolate])")
        assert not page.find("#map-hint").is_displayed()
        restart(own, "1")
        until(lambda: len(page.boxes("#map button:enabled")) == len(own.nodes), 15, "the map stays disabled")
        assert page.find("#map-hint").is_displayed() and not page.find("#faults-off").is_displayed()


@check("cluster", "quorum", "raft")
def the_headline_is_the_verdict_and_one_sentence_until_it_is_unfolded(page: Page, cluster: Cluster) -> None:
    leader = until(cluster.leader, what="there is no leader")
    first, second = [node for node in cluster.nodes[1:] if node is not leader][:2]
    members = "members" if cluster.is_raft else "followers"
    wanted = [
        "Writes work, but 2 nodes are down.",
        f"A write needs 3 of 5 {members}; 3 are up: one more failure stops writes.",
        "Details",
    ]
    with first.frozen(), second.frozen():
        until(lambda: page.find("#headline").text.splitlines() == wanted, what="the headline says something else")
        page.click("#more")
        assert all(page.find(css).text for css in ("#explanation", "#remedy", "#facts"))
        page.click("#more")
    until(lambda: page.state() == "working", 15, "the cluster is not back")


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
    # The load asks for quorums 1 and 2 too, which would get through.
    with cluster.quiet():
        assert_is_alarming(page)
    cluster.nodes[0].kill()
    until(lambda: page.text("#fact-leader") == "none", what="the leader is still named")
    assert page.state() in ("stopped", "unknown") and page.text("#remedy") and page.text("#fact-writes") == "–"
    page.view("cluster")
    until(lambda: "leader is down" in page.events(), what="the loss of the leader is not among the events")
    assert len(page.boxes("#map-nodes button")) == 6, "the map forgets the nodes that only the leader listed"
