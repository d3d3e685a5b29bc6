"""The view "Write": the three outcomes, and one write in slow motion."""

import re
import time

from cluster import Cluster
from page import Page, until
from selenium.webdriver.common.keys import Keys
from stage import STAGE, complete_rows, feed, feed_writes, prepared
from suite import MARKUP, check, follower_of


@check("write", "quorum", "raft")
def the_marker_moves_by_keyboard_to_exact_acknowledgements(page: Page, cluster: Cluster) -> None:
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
    words = page.text("#flight-source")
    assert "times slower" in page.text("#clock")
    assert re.match(r"A recorded write|A sample, 1 of (?!1 )[\d,]+ writes", words), words


@check("write", "quorum")
def space_pauses_and_the_next_interesting_write_is_shown_to_the_digit(page: Page, cluster: Cluster) -> None:
    def times(row):
        return [
            [
                each["node_id"],
                str(each["delay_us"]),
                str(each["sent_us"]),
                ",".join(map(str, each["visible_us"])),
                str(each["ack_us"]),
            ]
            for each in row["followers"]
        ]

    def moves():
        return page.js("""
            const place = () => document.querySelector(".playhead").getAttribute("x1"), before = place();
            for (let frame = 0; frame < 10; frame++) await new Promise(requestAnimationFrame);
            return place() !== before;
            """)

    first, *others = complete_rows(page)
    unanswered, *others = others
    slowest = max(others, key=lambda row: row["answered_us"])
    with prepared(page, STAGE):
        feed_writes(page, [first, {**unanswered, "answered_us": None}, *others])
        assert page.values("#flight-table") == times(first)
        marker = page.find("#marker")
        page.js("document.querySelector('#stage').scrollIntoView({ block: 'center' })")
        until(moves, what="the replay does not begin")
        marker.send_keys(Keys.SPACE)
        assert not moves() and page.text("#play") == "Play", "it is not paused"
        for wanted, reason in ((unanswered, "it timed out"), (slowest, "the slowest not shown yet")):
            page.click("#interesting")
            assert page.values("#flight-table") == times(wanted) and reason in page.text("#flight-source")
        marker.send_keys(Keys.SPACE)
        until(moves, what="the replay does not go on")


@check("cluster", "quorum")
def the_replay_begins_with_the_newest_write_and_says_who_has_failed_since(page: Page, cluster: Cluster) -> None:
    rows = until(lambda: (found := complete_rows(page))[1:] and found, what="no writes were recorded")
    status = page.get("/api/status")
    for node in status["nodes"][-2:]:
        node["state"] = "down"
    with prepared(page, STAGE):
        feed_writes(page, rows)
        page.view("write")
        assert page.attribute("#flight-source", "data-value") == str(rows[-1]["version"]), "an old write is replayed"
        # In one call, because the page's own requests bring the real status back.
        script = "window.feed('status', arguments[0]); return document.querySelector('#flight-source').textContent"
        source = page.js(script, status)
        assert source.endswith(", from before follower4 and follower5 went down"), source
        feed(page, "status", page.get("/api/status"))
        assert "went down" not in page.text("#flight-source")


@check("write", "quorum", "raft")
def markup_in_keys_and_values_is_shown_as_text(page: Page, cluster: Cluster) -> None:
    page.prepare("write", MARKUP, '{"n": 12345678901234567890.10, "text": "<b>bold</b>"}')
    outcome, answer = page.send()
    assert outcome == "stored" and answer["key"] == MARKUP, (outcome, answer)
    assert "12345678901234567890.10" in page.text("#curl")
    page.prepare("read", MARKUP)
    _, answer = page.send()
    assert answer["value"]["text"] == "<b>bold</b>", answer
    page.js("document.querySelector('#followers details').open = true")
    # The log shows the last entries once a second, so no others may come.
    with cluster.quiet():
        page.prepare("write", MARKUP, "2")
        page.send()
        until(lambda: MARKUP in page.text("#log-table"), what="the key is not in the log")
    found = "return window.isHacked || document.querySelectorAll('img, #outcome b b, #log-table b').length"
    assert not page.js(found), "markup became elements"


@check("write", "quorum", "raft")
def a_write_can_expire_or_belong_to_a_lease(page: Page, cluster: Cluster) -> None:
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


@check("write", "quorum")
def a_refused_write_is_stored_nowhere(page: Page, cluster: Cluster) -> None:
    page.prepare("write", MARKUP, "1", if_version=1)
    outcome, answer = page.send()
    assert (outcome, answer["error"]) == ("nowhere", "version_mismatch"), (outcome, answer)


@check("write", "quorum")
def a_write_without_its_quorum_is_unknown(page: Page, cluster: Cluster) -> None:
    page.prepare("write", "check/unknown", "1", quorum=5)
    # The leader has not noticed yet that one is missing.
    with cluster.nodes[5].frozen():
        outcome, answer = page.send()
    assert (outcome, answer["error"]) == ("unknown", "quorum_timeout"), (outcome, answer)
    until(lambda: page.state() == "working", what="the follower does not come back")


@check("write", "quorum")
def nothing_moves_by_itself_with_reduced_motion(page: Page, cluster: Cluster) -> None:
    page.open(motion="reduce")
    page.await_write()
    page.js("document.querySelector('#flight').scrollIntoView()")

    def place() -> str:
        return page.attribute(".playhead", "x1")

    before = place()
    time.sleep(0.6)
    assert place() == before, "it moves"
    page.click("#step")
    assert place() != before, "a step does not move it"
    page.view("cluster")
    time.sleep(1)
    assert page.js("return document.getAnimations().length") == 0
    page.open()


@check("write", "quorum", "raft")
def at_a_follower_under_load_the_readers_own_write_is_replayed(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    page.await_write()
    for op in ("write", "delete"):
        page.prepare(op, "check/follower", "1")
        outcome, answer = page.send()
        assert (outcome, answer["node_id"]) == ("stored", cluster.leader().name), answer
        wanted = f"Your write: version {answer['version']:,}, key check/follower"
        until(lambda wanted=wanted: page.text("#flight-source") == wanted, what="another write is replayed")
    page.js("document.querySelector('#stage').scrollIntoView({ block: 'center' })")
    until(lambda: page.attribute(".playhead", "x1") == "100%", 30, "the replay does not end")
    until(lambda: page.attribute(".playhead", "x1") != "100%", 30, "the replay does not begin again")
    assert page.text("#flight-source") == wanted, "a sample has replaced it"
