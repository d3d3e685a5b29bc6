"""The view "Cluster": the map, the nodes, and faults."""

import json
from itertools import chain, repeat

from cluster import Cluster, Node
from page import PREDICTION_S, Page, until
from selenium.webdriver.common.keys import Keys
from stage import STAGE, prepared
from suite import check, follower_of, number, until_same

# Once the page has a status, responses take longer than it waits for another node's.
SLOW_NETWORK = """
    const ask = window.fetch;
    window.timeouts = 0;
    window.fetch = async (url, options) => {
      const isSlow = document.querySelector("#fact-version").dataset.value;
      if (isSlow) await new Promise((resolve) => setTimeout(resolve, 1600));
      if (options?.signal?.aborted) window.timeouts++;
      return ask(url, options);
    };
    """
# The serving node reaches no other node for the page.
NO_RELAY = """
    const ask = window.fetch;
    const unreachable = () => Response.json({ reason: "unreachable" }, { status: 503 });
    window.fetch = async (url, options) => (url.includes("/api/nodes/") ? unreachable() : ask(url, options));
    """
UNREACHABLE = """
    const { views } = await import("/dashboard/core/survey.js");
    return [...views.values()].filter(({ isUnreachable }) => isUnreachable).length;
    """


def on_map(node: Node) -> str:
    return f"#map-nodes [data-key='{node.name}']"


def cuts(cluster: Cluster) -> list[tuple[str, str]]:
    """Every direction that is cut, as the nodes themselves say."""
    lists = [(node.name, node.get("/faults")["faults"]) for node in cluster.nodes]
    return [(name, fault["node_id"]) for name, faults in lists for fault in faults if fault["cut"] != "none"]


def await_map(page: Page, node: Node, state: str) -> None:
    until(lambda: page.attribute(on_map(node), "data-state") == state, what=f"{node.name} is not shown as {state}")


def await_isolation(page: Page, node: Node) -> None:
    until(lambda: f"{node.name} is isolated" in page.events(), what=f"the events do not name {node.name}")


@check("cluster", "quorum", "raft")
def shows_the_headline_and_every_node_to_the_digit(page: Page, cluster: Cluster) -> None:
    def is_same() -> bool:
        status = cluster.leader().get("/api/status")
        writes = status["writes"]
        # The time since the last contact changes with every heartbeat, so it is left out.
        nodes = [
            [
                node["state"],
                str(node.get("acked_version", node.get("match_index"))),
                str(node["lag"]),
                json.dumps(node["restart"]["safe"]),
            ]
            for node in status["nodes"]
        ]
        wanted = [
            nodes,
            writes["headline"] + writes["detail"],
            str(status["version"]),
            str(status.get("term") or status["epoch"]),
        ]
        shown = [
            [row[1:4] + row[5:] for row in page.values("#nodes-table")],
            page.text("#verdict") + page.text("#explanation"),
            page.attribute("#fact-version", "data-value"),
            page.attribute("#fact-term" if cluster.is_raft else "#fact-epoch", "data-value"),
        ]
        is_same.seen = wanted, shown
        return wanted == shown

    with cluster.quiet():
        until_same(is_same)
    assert page.text("#nodes-table thead .num") == ("Log index" if cluster.is_raft else "Version")


@check("cluster", "quorum")
def a_node_has_one_colour_everywhere(page: Page, cluster: Cluster) -> None:
    found = until(
        lambda: page.js("""
        const colours = {};
        for (const label of document.querySelectorAll(".node")) {
          const mark = label.querySelector("path"), { fill, stroke } = getComputedStyle(mark);
          (colours[label.textContent.trim()] ??= []).push(`${fill} ${stroke} ${mark.getAttribute("d")}`);
        }
        return Object.values(colours).filter((marks) => marks.length > 1).length >= 5 ? colours : null;
        """),
        what="the followers are not named twice",
    )
    colours = [set(marks) for marks in found.values()]
    assert all(len(marks) == 1 for marks in colours), found
    assert len(set.union(*colours)) == len(colours), f"two nodes look the same: {found}"


@check("cluster", "quorum")
def no_node_has_red_as_its_colour(page: Page, cluster: Cluster) -> None:
    colours = page.js("""
        return Array.from({ length: 8 }, (_, slot) => {
          const mark = document.body.appendChild(document.createElement("i"));
          mark.className = `mark node-${slot}`;
          const { fill } = getComputedStyle(mark);
          mark.remove();
          return fill.match(/\\d+/g).map(Number);
        });
        """)
    assert len(set(map(tuple, colours))) == 8 and all(red < 2 * green for red, green, _ in colours), colours


@check("cluster", "quorum", "raft")
def the_map_has_every_link_and_messages_in_flight(page: Page, cluster: Cluster) -> None:
    assert len(page.boxes("#map-nodes button")) == len(cluster.nodes)
    assert len(page.boxes("#map-links g")) == (10 if cluster.is_raft else 5)
    until(lambda: page.boxes("#map .message-entry") and page.boxes("#map .message-ack"), what="no write is drawn")
    with cluster.quiet():
        until(lambda: page.boxes("#map .message-heartbeat"), what="no heartbeat is drawn")


@check("cluster", "quorum")
def a_node_that_the_leader_hears_is_up_whether_or_not_the_page_reaches_it(page: Page, cluster: Cluster) -> None:
    with prepared(page, SLOW_NETWORK):
        until(lambda: page.js("return window.timeouts") >= 3 * len(cluster.nodes), 30, "no request times out")
        assert page.js(UNREACHABLE) == 0, "a slow network passes for silent nodes"
    with prepared(page, NO_RELAY):
        until(lambda: page.js(UNREACHABLE) == 5, what="the followers are not asked")
        for node in cluster.nodes:
            await_map(page, node, "up")


@check("cluster", "quorum", "raft")
def at_a_follower_a_click_isolates_a_node_and_enter_repairs_it(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    leader = cluster.leader()
    node = next(node for node in reversed(cluster.nodes) if node is not leader)
    before = page.boxes("#heal, #map-nodes .disc")
    page.operate(on_map(node), cluster.token)
    await_map(page, node, "isolated")
    until(lambda: page.state() == "at_risk", what="the headline does not warn")
    until(lambda: len(cuts(cluster)) == (8 if cluster.is_raft else 1), what="not all its links are cut")
    assert all(node.name in cut for cut in cuts(cluster))
    assert page.boxes("#heal, #map-nodes .disc") == before
    page.find(on_map(node)).send_keys(Keys.ENTER)
    until(lambda: not cuts(cluster) and page.state() == "working", what="it is not repaired")
    await_map(page, node, "up")


@check("cluster", "quorum")
def an_isolated_leader_stops_writes_until_all_is_repaired(page: Page, cluster: Cluster) -> None:
    page.operate(on_map(cluster.nodes[0]), cluster.token)
    until(lambda: page.state() == "stopped" and len(cuts(cluster)) == 5, what="writes are not said to be stopped")
    until(lambda: "leader has lost contact with all followers" in page.events(), what="the leader is not named")
    page.click("#heal")
    until(lambda: not cuts(cluster) and page.state() == "working", what="it is not repaired")


@check("cluster", "raft")
def an_isolated_leaders_page_shows_the_election_and_repairs_every_node(page: Page, cluster: Cluster) -> None:
    old = until(cluster.leader, what="there is no leader")
    page.open(old.url + "/")
    page.operate(on_map(old), cluster.token)
    until(lambda: page.text("#fact-leader") not in (old.name, "none"), what="no new leader is shown")
    until(lambda: page.state() == "at_risk", what="the headline is not the new leader's")
    new = page.text("#fact-leader")
    until(lambda: f"{new} leads in term" in page.text("#election"), what="the election is not told")
    assert f"{new} won the election" in page.text("#events")
    await_isolation(page, old)
    until(lambda: f"{old.name}, which serves this page" in page.text("#remedy"), what="its own node is not named")
    index = f"#nodes-table [data-key={old.name}] .num"
    until(lambda: int(page.attribute(index, "data-value") or 0) > 0, what="its own log index is not shown")
    assert {sender for sender, _ in cuts(cluster)} == {node.name for node in cluster.nodes}
    page.click("#heal")
    until(lambda: not cuts(cluster) and page.state() == "working", what="not every node is repaired")


@check("cluster", "raft")
def a_followers_events_name_the_isolated_leader(page: Page, cluster: Cluster) -> None:
    old = until(cluster.leader, what="there is no leader")
    page.open(follower_of(cluster).url + "/")
    page.operate(on_map(old), cluster.token)
    await_isolation(page, old)
    page.click("#heal")
    until(lambda: f"{old.name} is up" in page.events(), what="its return is not told")
    until(lambda: not cuts(cluster) and page.state() == "working", what="not every node is repaired")


@check("write", "quorum", "raft")
def a_leader_that_is_cut_off_calls_nobody_down(page: Page, cluster: Cluster) -> None:
    status = until(cluster.leader, what="there is no leader").get("/api/status")
    followers = [node for node in status["nodes"] if node["role"] == "follower"]

    def report(*silences_ms: int) -> list[str]:
        """The new events if the followers were silent that long. The last figure is that of all others."""
        for node, silence in zip(followers, chain(silences_ms, repeat(silences_ms[-1])), strict=False):
            state = "down" if silence >= 300 else "up"
            node.update(state=state, last_contact_ms=silence, missed_heartbeats=silence // 100)
        status["writes"]["state"] = "stopped" if silences_ms[-1] >= 300 else "working"
        return page.js(
            """
            const before = document.querySelectorAll("#events p").length;
            window.feed("status", arguments[0]);
            return [...document.querySelectorAll("#events p")].reverse().slice(before).map((p) => p.lastChild.data);
            """,
            status,
        )

    # The page's own requests would bring the real status in between.
    frozen = (
        "const ask = window.fetch; window.fetch = (...all) => (window.isFed ? new Promise(() => {}) : ask(...all));"
    )
    with prepared(page, STAGE, frozen):
        page.js("window.isFed = true")
        report(10)
        assert report(310, 290) == [], "the first link that times out is blamed"
        others = "the majority" if cluster.is_raft else "all followers"
        assert report(500) == [f"{status['node_id']} has lost contact with {others}"]
        assert report(10) == []
        assert report(310, 10) == [f"{followers[0]['node_id']} is down"]
        assert report(10) == [f"{followers[0]['node_id']} is up"]


@check("cluster", "quorum")
def a_slow_follower_is_predicted_then_measured(page: Page, cluster: Cluster) -> None:
    def medians(column: int) -> list[float | str]:
        return [number(row[column]) for row in page.values("#fault-table")]

    page.keep_answers()
    page.click("#presets button")
    # On a slow machine it is proportionally longer.
    slow = number(page.js("return document.querySelector('#fault-links [data-name=high]').value"))
    # The check before has changed the latencies, so new writes have to be recorded first.
    until(lambda: "Prediction" in page.text("#fault-sentence"), PREDICTION_S, "there is no prediction for the fault")
    assert page.get("/faults")["faults"][0]["delay_max_ms"] is None, "it is applied already"
    predicted = medians(2)
    _, answer = page.last_answer("/predict?r=1&t_ms=0&if=")
    assert predicted == [each["p50_ms"]["value"] for each in answer["quorums"]], (predicted, answer)
    page.operate("#apply", cluster.token)
    until(lambda: page.get("/faults")["faults"][0]["delay_max_ms"] == slow, what="it is not applied")
    until(lambda: page.measured_writes() >= 20, 15, "nothing is measured")
    measured = medians(3)
    assert predicted == medians(2), "the prediction changed after the fact"
    # The slow one decides when all five have the write: after 5/9 to 9/9 of its longest delay, plus the round trip.
    bounds = [slow * 5 / 9, slow * 5 / 3]
    assert bounds[0] < predicted[4] < bounds[1] and bounds[0] < measured[4] < bounds[1], (predicted, measured)
    assert measured[3] < measured[4], measured
    page.click("#heal")
    until(lambda: page.get("/faults")["faults"][0]["delay_max_ms"] is None, what="it is not repaired")


@check("cluster", "quorum", "raft")
def a_killed_node_is_lost_and_comes_back(page: Page, cluster: Cluster) -> None:
    leader = cluster.leader()
    node = next(node for node in reversed(cluster.nodes) if node is not leader and node.url not in page.url)

    def state() -> str:
        return page.attribute(f"#nodes tr[data-key='{node.name}']", "class")

    assert state() == "up"
    node.kill()
    until(lambda: state() == "down", what="it is not said to be down")
    until(lambda: f"{node.name} is down" in page.text("#events"), what="the loss is not among the events")
    until(lambda: page.state() == "at_risk", what="the headline does not warn")
    until(lambda: page.attribute(on_map(node), "data-state") == "down", what="the map does not show it")
    node.start()
    until(lambda: state() == "up", what="it is not said to be back")
    until(lambda: page.state() == "working", what="the headline still warns")
