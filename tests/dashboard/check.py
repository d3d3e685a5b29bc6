#!/usr/bin/env python3
"""Tests the dashboard in a real Chromium, on real clusters: in quorum mode everything, in raft mode what differs there.

    tests/dashboard/check.py QUORATE

QUORATE is the program. scripts/dashboard_test.sh installs what this needs, and calls it. A check is a function, and its name is the
property that it holds. The checks of a mode share a cluster and a browser, and run in the order in which they are written.
"""
import importlib.util
import json
import signal
import sys
import time
from pathlib import Path

from selenium.webdriver.common.keys import Keys

import honesty
import rebinding
from cluster import Cluster
from page import PREDICTION_S, Page, until
from proxy import PREFIX, PrefixProxy

MARKUP = 'check/<img src=x onerror="window.isHacked = true"><b>bold</b>'
CHECKS = {"quorum": [], "raft": []}


def check(*modes):
    def register(test):
        for mode in modes:
            CHECKS[mode].append(test)
        return test
    return register


# ---- The page itself

@check("quorum", "raft")
def loads_without_an_error_or_a_foreign_request(page, cluster):
    time.sleep(1)
    assert not errors(page), errors.seen
    names = page.js("return performance.getEntriesByType('resource').map(({ name }) => name)")
    foreign = [name for name in names if not name.startswith((page.url, "data:"))]
    assert names and not foreign, foreign


def errors(page):
    errors.seen = [entry["message"] for entry in page.driver.get_log("browser") if entry["level"] == "SEVERE"]
    return errors.seen


@check("quorum", "raft")
def replaces_the_nodes_that_the_server_has_written(page, cluster):
    page.open()
    assert len(page.values("#nodes-table")) == len(cluster.nodes), page.values("#nodes-table")


@check("quorum")
def has_at_most_1200_lines_in_6_modules(page, cluster):
    sizes = page.js("""
        const names = new Set(performance.getEntriesByType('resource').map(({ name }) => name));
        const own = [...names].filter((name) => name.endsWith('.js') && !name.includes('uplot'));
        return Promise.all(own.map(async (name) => (await (await fetch(name)).text()).split('\\n').length - 1));
        """)
    assert 0 < len(sizes) <= 6 and sum(sizes) <= 1200, sizes


# ---- What it shows is what the server says

@check("quorum", "raft")
def shows_the_verdict_and_every_node_to_the_digit(page, cluster):
    with cluster.quiet():
        def is_same():
            status = page.get("/api/status")
            held = [node.get("acked_version", node.get("match_index")) for node in status["nodes"]]
            # The time since the last contact changes with every heartbeat, so it is left out.
            wanted = [[node["state"], str(version), str(node["lag"]), json.dumps(node["restart"]["safe"])]
                      for node, version in zip(status["nodes"], held)]
            shown = [row[1:4] + row[5:] for row in page.values("#nodes-table")]
            is_same.seen = wanted, shown, status["verdict"], page.text("#verdict")
            return wanted == shown and status["verdict"] == page.text("#verdict") \
                and str(status["version"]) == page.attribute("#fact-version", "data-value")
        until_same(is_same)


@check("quorum", "raft")
def shows_the_rates_and_the_epoch_to_the_digit(page, cluster):
    def is_same():
        rates, status = page.event("rates"), page.get("/api/status")
        term = str(status["term"] if cluster.is_raft else status["epoch"])
        names = ("writes", "reads", "refused", "unknown")
        wanted = [rates[f"{name}_per_s"] for name in names], [term, term]
        shown = [number(page.attribute(f"#fact-{name}", "data-value")) for name in names], \
            [page.attribute("#fact-term", name) for name in ("data-value", "title")]
        is_same.seen = wanted, shown
        return wanted == shown and rates["writes_per_s"] > 0
    until_same(is_same)


@check("quorum")
def shows_every_prediction_to_the_digit(page, cluster):
    await_curves(page)
    page.js("for (const details of document.querySelectorAll('#curves details')) details.open = true")

    def band(found):
        return [found[name] for name in ("value", "low", "high")] if found else ["too few"]

    def is_same():
        prediction = page.get("/predict?r=1&t_ms=0,1,2,5,10,20,50")
        if "message" in prediction:
            is_same.seen = prediction["message"], page.text("#too-few")
            return prediction if is_same.seen[1].startswith(is_same.seen[0]) else None
        wanted = [[*(band(each[name]) for name in ("p50_ms", "p95_ms", "p99_ms")),
                   band(each["measured"] and each["measured"]["p99_ms"]), [each["ideal_p50_ms"]],
                   [each["stale"][0]["p"]], [each["stale"][0]["low"], each["stale"][0]["high"]],
                   [each["losses_survived"]], [each["copies_at_answer"]]] for each in prediction["quorums"]]
        wanted.append(prediction["quorums"][prediction["write_quorum"] - 1]["stale"][0]["p"])
        tables = [page.values(f"#{name}") for name in ("cost", "fresh", "losses")]
        shown = [[numbers(cell) for cell in [*cost[1:6], *fresh[1:3], *losses[1:3]]] for cost, fresh, losses in zip(*tables)]
        shown.append(number(page.attribute("#stale-now", "data-value")))
        is_same.seen = wanted, shown
        return prediction if wanted == shown else None

    # With load there are soon enough rows, and without it there will be no more. Where a busy machine changes the latencies,
    # older rows stop counting: then the page says so, and the load has to go on.
    for _ in range(5):
        until(lambda: page.get("/predict")["n_eff"] > 250, PREDICTION_S, "too few independent writes were recorded")
        with cluster.quiet():
            if until_same(is_same)["quorums"]:
                return
    raise AssertionError(f"the latencies changed at each attempt: {is_same.seen[0]}")


def await_curves(page):
    until(lambda: page.text("#cost strong"), PREDICTION_S, "fewer than 200 independent writes were recorded")


def number(text):
    try:
        return float(text)
    except ValueError:
        return text


def numbers(text):
    """The figures of a cell that shows several, such as a band. An end that the server does not know is None."""
    return [number(part) if part else None for part in text.split(",")]


def until_same(is_same, seconds=8):
    try:
        return until(is_same, seconds)
    except AssertionError:
        raise AssertionError(f"they differ: {is_same.seen}") from None


@check("quorum")
def shows_staleness_and_the_advice_to_the_digit(page, cluster):
    await_curves(page)
    page.js("for (const details of document.querySelectorAll('#curves details')) details.open = true")
    page.keep_answers()

    def is_same():
        asked, advised = page.last_answer("/predict?r=1&t_ms="), page.last_answer("/predict/recommend")
        if not asked or not advised or not asked[1]["quorums"]:
            is_same.seen = "the page did not ask, or there was no prediction"
            return False
        stale = [row for row in page.values("#stale") if "measured" not in row[0]]
        target = number(page.js("return document.querySelector('#slo [name=t_ms]').value"))
        at = lambda each, t: min(each["stale"], key=lambda found: abs(found["t_ms"] - t))["p"]
        quorums = asked[1]["quorums"]
        wanted = [[number(t), *(at(each, number(t)) for each in quorums)] for t, *_ in stale], \
            [[each["quorum"], each["p99_ms"]["value"] if each["p99_ms"] else "–", at(each, target)] for each in quorums], \
            advised[1]["why"]
        shown = [list(map(number, row)) for row in stale], \
            [list(map(number, row)) for row in page.values("#plane")], page.text("#advice")
        is_same.seen = wanted, shown
        return len(stale) > 5 and wanted == shown
    until_same(is_same, PREDICTION_S)


for test in honesty.CHECKS:
    check("quorum")(test)


@check("quorum")
def the_picked_quorum_changes_all_three_answers(page, cluster):
    await_curves(page)
    answers = set()
    for quorum in "12345":
        page.js("document.querySelector(`#pick input[value='${arguments[0]}']`).click()", quorum)
        answers.add(tuple(page.text(f"#{name} strong") for name in ("cost", "fresh", "losses")))
        assert page.attribute("#cost .plot", "aria-valuenow") == quorum
    assert len(answers) == 5, answers


@check("quorum")
def arrow_keys_move_the_cursor_of_a_chart(page, cluster):
    plot = page.find("#stale .plot")
    before = until(lambda: plot.get_attribute("aria-valuenow"), PREDICTION_S, "there is no chart of staleness")
    plot.send_keys(Keys.ARROW_RIGHT)
    assert plot.get_attribute("aria-valuenow") != before
    assert plot.get_attribute("aria-valuetext") == page.text("#stale figcaption > span")


@check("quorum")
def the_picked_quorum_becomes_the_clusters(page, cluster):
    await_curves(page)
    page.js("document.querySelector('#pick input[value=\"4\"]').click()")
    page.click("#adopt")
    page.give_token(cluster.token)
    assert page.js("return localStorage.length + sessionStorage.length + document.cookie.length") == 0
    until(lambda: page.get("/config")["write_quorum"] == 4, what="the quorum is not changed")
    until(lambda: "needs 4 of 5" in page.text("#verdict"), 2, "the verdict does not follow")
    page.js("document.querySelector('#pick input[value=\"3\"]').click()")
    page.click("#adopt")
    until(lambda: "needs 3 of 5" in page.text("#verdict"), 2, "the quorum is not lowered")


# ---- One write

@check("quorum", "raft")
def the_marker_moves_by_keyboard_to_exact_acknowledgements(page, cluster):
    page.await_write()
    page.js("document.querySelector('#flight details').open = true")
    marker = page.find("#marker")
    marker.send_keys(Keys.HOME)
    acks = sorted(float(row[-1]) for row in page.values("#flight-table") if row[-1] != "never")
    assert acks
    for quorum, ack in enumerate(acks, 1):
        answer = float(marker.get_attribute("data-value"))
        # In raft mode an answer also waits until a majority has the write.
        assert answer == ack or cluster.is_raft and answer > ack, (quorum, answer, acks)
        assert marker.get_attribute("aria-valuenow") == str(quorum)
        assert marker.get_attribute("aria-valuetext") == page.text("#flight-sentence")
        marker.send_keys(Keys.ARROW_RIGHT)
    words = page.text("#clock")
    assert "times slower" in words and "writes shown" in words, words


def complete_rows(page):
    """Recorded writes that were answered, and that every follower has acknowledged."""
    rows = [row for row in page.rows() if row["answered_us"] and all(each["visible_us"] for each in row["followers"])]
    return rows[-20:]


def feed_writes(page, rows):
    """Lets the page show these recorded writes and no others."""
    honesty.feed(page, "status", page.get("/api/status"))
    for row in rows:
        honesty.feed(page, "flight", {**row, "sampled": "1 of 1"})
    page.js("document.querySelector('#flight details').open = true")


@check("quorum")
def space_pauses_and_the_next_interesting_write_is_shown_to_the_digit(page, cluster):
    def times(row):
        return [[each["node_id"], str(each["delay_us"]), str(each["sent_us"]), ",".join(map(str, each["visible_us"])),
                 str(each["ack_us"])] for each in row["followers"]]

    def moves():
        return page.js("""
            const place = () => document.querySelector(".playhead").getAttribute("x1"), before = place();
            for (let frame = 0; frame < 10; frame++) await new Promise(requestAnimationFrame);
            return place() !== before;
            """)

    first, *others = complete_rows(page)
    unanswered, *others = others
    slowest = max(others, key=lambda row: row["answered_us"])
    with honesty.prepared(page, honesty.STAGE):
        feed_writes(page, [first, {**unanswered, "answered_us": None}, *others])
        assert page.values("#flight-table") == times(first)
        marker = page.find("#marker")
        page.js("document.querySelector('#stage').scrollIntoView({ block: 'center' })")
        until(moves, what="the replay does not begin")
        marker.send_keys(Keys.SPACE)
        assert not moves() and page.text("#play") == "Play", "it is not paused"
        for wanted, reason in ((unanswered, "it was not answered in time"), (slowest, "the slowest not shown yet")):
            page.click("#interesting")
            assert page.values("#flight-table") == times(wanted) and reason in page.text("#clock"), page.text("#clock")
        marker.send_keys(Keys.SPACE)
        until(moves, what="the replay does not go on")


# ---- Try it: the three outcomes

@check("quorum", "raft")
def markup_in_keys_and_values_is_shown_as_text(page, cluster):
    page.prepare("write", MARKUP, '{"n": 12345678901234567890.10, "text": "<b>bold</b>"}')
    outcome, answer = page.send()
    assert outcome == "stored" and answer["key"] == MARKUP, (outcome, answer)
    assert "12345678901234567890.10" in page.text("#curl")
    page.prepare("read", MARKUP)
    _, answer = page.send()
    assert answer["value"]["text"] == "<b>bold</b>", answer
    page.js("document.querySelector('#replication details').open = true")
    # The log shows the last entries once a second, so no others may come.
    with cluster.quiet():
        page.prepare("write", MARKUP, "2")
        page.send()
        until(lambda: MARKUP in page.text("#log-table"), what="the key is not in the log")
    found = "return window.isHacked || document.querySelectorAll('img, #outcome b b, #log-table b').length"
    assert not page.js(found), "markup became elements"


@check("quorum", "raft")
def a_write_can_expire_or_belong_to_a_lease(page, cluster):
    lease = page.post("/lease", {"ttl": "60s"})["lease"] if cluster.is_raft else None
    page.prepare("write", "check/expires", "1", **({"lease": lease} if lease else {"ttl": "60s"}))
    outcome, answer = page.send()
    assert outcome == "stored", answer
    if lease:
        assert page.get(f"/lease?lease={lease}")["keys"] == ["check/expires"]
    else:
        assert 0 < page.get("/read?key=check/expires")["expires_in_ms"] <= 60_000
    # A delete takes neither: what was typed for the write is not sent.
    page.prepare("delete", "check/expires")
    outcome, answer = page.send()
    assert outcome == "stored", answer


@check("quorum")
def a_refused_write_is_stored_nowhere(page, cluster):
    page.prepare("write", MARKUP, "1", if_version=1)
    outcome, answer = page.send()
    assert (outcome, answer["error"]) == ("nowhere", "version_mismatch"), (outcome, answer)


@check("quorum")
def a_write_without_its_quorum_is_unknown(page, cluster):
    page.prepare("write", "check/unknown", "1", quorum=5)
    # The leader has not noticed yet that one is missing.
    with cluster.nodes[5].frozen():
        outcome, answer = page.send()
    assert (outcome, answer["error"]) == ("unknown", "quorum_timeout"), (outcome, answer)
    until(lambda: "5 are up" in page.text("#verdict"), what="the follower does not come back")


# ---- Race

@check("quorum")
def a_race_shows_stale_reads_beside_the_prediction(page, cluster):
    def race(follower, after):
        page.choose("#race [name=follower]", follower)
        page.choose("#race [name=after]", after)
        page.click("#race button")
        until(lambda: page.text("#race-count").endswith(" of 100"), 90, f"the race does not end: {page.text('#race-answer')}")
        return int(page.attribute("#race-count", "data-value"))

    await_curves(page)
    page.js("document.querySelector('#pick input[value=\"1\"]').click()")
    # Where a busy machine changes the latencies during a race, older writes stop counting, and there may be no prediction.
    for _ in range(5):
        until(lambda: page.get("/predict")["n_eff"] > 250, PREDICTION_S, "too few independent writes were recorded")
        stale, predicted = race("", "0"), page.attribute("#race-sentence", "data-value")
        if predicted:
            break
    predicted = float(predicted)
    # A hundred reads have a standard deviation of 5 % at most.
    assert stale > 0 and abs(stale / 100 - predicted) < 0.2, (stale, predicted)
    probes = [probe for row in page.rows() for probe in row["probes"] if row["key"].startswith("_quorate/probe/")]
    assert len(probes) >= 100 and sum(probe["stale"] for probe in probes) >= stale, (len(probes), stale)
    late = race("follower2", "50")
    assert late < stale, (late, stale)
    probes = [probe for row in page.rows() for probe in row["probes"]]
    assert sum((probe["follower"], probe["t_us"]) == ("follower2", 50_000) for probe in probes) >= 100, len(probes)
    page.js("document.querySelector('#pick input[value=\"3\"]').click()")


# ---- Links and log

@check("quorum")
def each_link_shows_its_delays_batches_and_queue(page, cluster):
    until(lambda: len(page.values("#links")) == 5 and page.values("#links")[4][4] != "–", what="no link is measured")
    with cluster.quiet():
        until(lambda: all(row[5] == "0" for row in page.values("#links")), what="a queue does not empty")
        for follower, drawn, real, trip, batch, *_ in page.values("#links"):
            drawn, real, trip, batch = map(float, (drawn, real, trip, batch))
            # The delays are drawn from 1 to 4 ms. No message is without a write.
            assert 1 < drawn < 4 and drawn <= real and trip > 0 and batch > 0.9, (follower, drawn, real, trip, batch)


@check("quorum")
def links_are_summed_up_to_the_digit(page, cluster):
    rows = complete_rows(page)
    with honesty.prepared(page, honesty.STAGE):
        feed_writes(page, rows)
        honesty.feed(page, "status", page.get("/api/status"))
        wanted = []
        for nth, follower in enumerate(rows[0]["followers"]):
            times = [row["followers"][nth] for row in rows]
            median = lambda values: sorted(values)[len(rows) // 2]
            messages = times[-1]["batch"] - times[0]["batch"]
            wanted.append([
                follower["node_id"], median(each["delay_us"] / 1000 for each in times),
                median(each["sent_us"] / 1000 for each in times),
                median((each["ack_us"] - each["sent_us"]) / 1000 for each in times),
                (rows[-1]["version"] - rows[0]["version"]) / messages])
        shown = [[name, *map(number, figures[:4])] for name, *figures in page.values("#links")]
        assert shown == wanted, (shown, wanted)


@check("quorum", "raft")
def the_log_strip_names_the_epoch_and_what_each_node_holds(page, cluster):
    def is_same():
        status, last = page.get("/api/status"), page.get("/api/logs?limit=1")["entries"][0]
        held = [str(node.get("acked_version", node.get("match_index"))) for node in status["nodes"]]
        bars = page.js("return [...document.querySelectorAll('#log .cells[data-value]')].map((bar) => bar.dataset.value)")
        term = page.js("return document.querySelector('#terms svg:last-child text')?.dataset.value")
        is_same.seen = held, bars, last["term"], term
        return held == bars and str(last["term"]) == term
    with cluster.quiet():
        until_same(is_same)


# ---- Members

@check("raft")
def members_tell_their_vote_log_and_disk(page, cluster):
    def is_same():
        known = {node.name: node.get("/api/status") for node in cluster.nodes}
        names = {str(status["storage_id"]): name for name, status in known.items()}
        wanted = [[names[str(each["voted_for"])], *(str(each[name]) for name in ("commit_index", "last_applied", "commit_p99_us"))]
                  for each in known.values()]
        shown = [[row[2], *row[4:7]] for row in page.values("#members")]
        is_same.seen = wanted, shown
        return wanted == shown
    with cluster.quiet():
        until_same(is_same)


@check("raft")
def a_member_is_made_leader_by_a_click(page, cluster):
    old = until(cluster.leader, what="there is no leader")
    heir = next(node for node in cluster.nodes if node is not old)
    page.open(old.url + "/")
    button = f"#member-list tr[data-key='{heir.name}'] button"
    until(lambda: page.js("return document.querySelector(arguments[0])?.disabled", button) is False, what="there is no button")
    page.click(button)
    page.give_token(cluster.token)
    until(lambda: page.text("#member-answer") == f"{heir.name} was asked to lead.", what="the page does not say so")
    until(lambda: page.text("#fact-leader") == heir.name and cluster.leader() is heir, what="it does not lead")


# ---- Break it

@check("quorum")
def a_slow_follower_is_predicted_then_measured(page, cluster):
    medians = lambda column: [number(row[column]) for row in page.values("#fault-table")]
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
    page.click("#apply")
    page.give_token(cluster.token)
    until(lambda: page.get("/faults")["faults"][0]["delay_max_ms"] == slow, what="it is not applied")
    until(lambda: page.measured_writes() >= 20, 15, "nothing is measured")
    measured = medians(3)
    assert predicted == medians(2), "the prediction changed after the fact"
    # The slow one decides when all five have the write: after five to nine ninths of its longest delay, and the rest of the way.
    bounds = [slow * 5 / 9, slow * 5 / 3]
    assert bounds[0] < predicted[4] < bounds[1] and bounds[0] < measured[4] < bounds[1], (predicted, measured)
    assert measured[3] < measured[4], measured
    page.click("#heal")
    until(lambda: page.get("/faults")["faults"][0]["delay_max_ms"] is None, what="it is not repaired")


# ---- Nodes that are lost

@check("quorum", "raft")
def a_killed_node_is_lost_within_2_s_and_comes_back(page, cluster):
    leader = cluster.leader()
    node = next(node for node in reversed(cluster.nodes) if node is not leader and node.url not in page.url)
    state = lambda: page.attribute(f"#nodes tr[data-key='{node.name}']", "class")
    assert state() == "up"
    node.kill()
    until(lambda: state() == "down", 2, "it is not said to be down")
    until(lambda: f"{node.name} is down" in page.text("#events"), 1, "the loss is not among the events")
    node.start()
    until(lambda: state() == "up", 8, "it is not said to be back")


@check("quorum")
def a_silent_leader_is_told_and_the_page_finds_back(page, cluster):
    with cluster.nodes[0].frozen():
        until(lambda: "No contact for" in page.text("#contact"), 2.5, "the silence is not noticed")
        assert page.js("return document.body.classList.contains('lost')")
    until(lambda: page.text("#contact") == "Live", 5, "the page does not find back")


@check("raft")
def a_new_leader_is_followed_within_2_s(page, cluster):
    old = until(cluster.leader, what="there is no leader")
    page.open(next(node.url for node in cluster.nodes if node is not old) + "/")
    until(lambda: page.text("#fact-leader") == old.name, what="the page does not know the leader")
    old.kill()
    until(lambda: page.text("#fact-leader") not in (old.name, "none") and page.text("#contact") == "Live", 2,
          "no new leader is shown")
    old.start()
    until(lambda: page.attribute(f"#nodes tr[data-key='{old.name}']", "class") == "up", 8, "the old one is not back")


@check("quorum")
def a_followers_page_shows_the_leaders_state(page, cluster):
    page.open(cluster.nodes[1].url + "/")
    until(lambda: page.text("#fact-leader") == "leader" and "5 are up" in page.text("#verdict"), what="it does not")
    page.open(cluster.nodes[0].url + "/")


# ---- For everyone

@check("quorum", "raft")
def axe_finds_nothing_serious_in_light_and_dark(page, cluster):
    for scheme in ("light", "dark"):
        page.open(scheme=scheme)
        page.await_write()
        page.js("for (const details of document.querySelectorAll('details')) details.open = true")
        page.driver.execute_script(axe())
        found = page.js("""
            const { violations } = await axe.run();
            return violations.filter(({ impact }) => ['serious', 'critical'].includes(impact))
              .map(({ id, nodes }) => [id, nodes[0].html.slice(0, 200)]);
            """)
        assert found == [], (scheme, found)


def axe():
    package = importlib.util.find_spec("axe_playwright_python")
    return (Path(package.submodule_search_locations[0]) / "axe.min.js").read_text()


@check("quorum", "raft")
def nothing_scrolls_sideways_at_360_px(page, cluster):
    page.open(width=360)
    page.await_write()
    width = page.js("return document.documentElement.scrollWidth")
    assert width <= 360, width


@check("quorum")
def nothing_moves_by_itself_with_reduced_motion(page, cluster):
    page.open(motion="reduce")
    page.await_write()
    page.js("document.querySelector('#flight').scrollIntoView()")
    place = lambda: page.attribute(".playhead", "x1")
    before = place()
    time.sleep(0.6)
    assert place() == before, "it moves"
    page.click("#step")
    assert place() != before, "a step does not move it"


# ---- Behind a proxy

@check("quorum", "raft")
def works_below_a_path_prefix(page, cluster):
    direct = page.url
    with PrefixProxy(cluster.nodes[0].port) as proxy:
        try:
            page.open(proxy.url)
            page.prepare("write", "check/prefix", "1")
            assert f"'{proxy.url}write?" in page.text("#curl"), page.text("#curl")
            assert page.send()[0] == "stored"
            links = page.js("return [...document.querySelectorAll('footer a')].map(({ href }) => href)")
            assert links and all(link.startswith(proxy.url) for link in links), links
            assert {f"{PREFIX}api/events", f"{PREFIX}dashboard/page.js"} <= set(proxy.paths), proxy.paths
            assert all(path.startswith(PREFIX) for path in proxy.paths), proxy.paths
        finally:
            page.open(direct)


@check("quorum")
def a_write_that_a_proxy_may_have_forwarded_is_unknown(page, cluster):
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


# ---- Other sites

@check("quorum", "raft")
def a_page_under_a_foreign_name_cannot_pass_for_a_program(page, cluster):
    rebinding.check(cluster)


def run(program, mode):
    """Answers how many checks of a mode have passed, and how many have failed."""
    passed = failed = 0
    with Cluster(program, mode) as cluster, Page(cluster.nodes[0].url + "/") as page:
        page.open()
        for test in CHECKS[mode]:
            begun = time.monotonic()
            try:
                test(page, cluster)
                passed += 1
                verdict = "ok"
            except Exception as error:  # whatever it is, the next check runs
                failed += 1
                verdict = f"FAILED: {type(error).__name__}: {str(error)[:1000]}"
            print(f"{mode}  {test.__name__}  {time.monotonic() - begun:.1f} s  {verdict}", flush=True)
    return passed, failed


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # So that clusters and browsers are ended then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    results = [run(sys.argv[1], mode) for mode in CHECKS]
    passed, failed = map(sum, zip(*results))
    print(f"dashboard: {passed} passed, {failed} failed")
    sys.exit(failed > 0)
