"""The view "Replication": links, log and members."""

from statistics import median_high

from cluster import Cluster
from page import Page, until
from stage import STAGE, complete_rows, feed, feed_writes, prepared
from suite import check, number, until_same


@check("replication", "quorum")
def each_link_shows_its_delays_batches_and_queue(page: Page, cluster: Cluster) -> None:
    until(lambda: len(page.values("#links")) == 5 and page.values("#links")[4][4] != "–", what="no link is measured")
    with cluster.quiet():
        until(lambda: all(row[5] == "0" for row in page.values("#links")), what="a queue does not empty")
        for follower, drawn, real, trip, batch, *_ in page.values("#links"):
            drawn, real, trip, batch = map(float, (drawn, real, trip, batch))
            # The delays are drawn from 1 to 4 ms. No message is without a write.
            assert 1 < drawn < 4 and drawn <= real and trip > 0 and batch > 0.9, (follower, drawn, real, trip, batch)


@check("replication", "quorum")
def links_are_summed_up_to_the_digit(page: Page, cluster: Cluster) -> None:
    rows = complete_rows(page)
    with prepared(page, STAGE):
        feed_writes(page, rows)
        feed(page, "status", page.get("/api/status"))
        wanted = []
        for nth, follower in enumerate(rows[0]["followers"]):
            times = [row["followers"][nth] for row in rows]
            messages = times[-1]["batch"] - times[0]["batch"]
            wanted.append(
                [
                    follower["node_id"],
                    median_high(each["delay_us"] / 1000 for each in times),
                    median_high(each["sent_us"] / 1000 for each in times),
                    median_high((each["ack_us"] - each["sent_us"]) / 1000 for each in times),
                    (rows[-1]["version"] - rows[0]["version"]) / messages,
                ]
            )
        shown = [[name, *map(number, figures[:4])] for name, *figures in page.values("#links")]
        assert shown == wanted, (shown, wanted)


@check("replication", "quorum", "raft")
def the_log_strip_names_the_epoch_and_what_each_node_holds(page: Page, cluster: Cluster) -> None:
    def is_same():
        status, last = cluster.leader().get("/api/status"), page.get("/api/logs?limit=1")["entries"][0]
        held = [str(node.get("acked_version", node.get("match_index"))) for node in status["nodes"]]
        bars = page.js("return [...document.querySelectorAll('#log [data-value].cells')].map((b) => b.dataset.value)")
        term = page.js("return document.querySelector('#terms svg:last-child text')?.dataset.value")
        is_same.seen = held, bars, last["term"], term
        return held == bars and str(last["term"]) == term

    with cluster.quiet():
        until_same(is_same)


@check("replication", "raft")
def members_tell_their_vote_log_and_disk(page: Page, cluster: Cluster) -> None:
    def is_same():
        known = {node.name: node.get("/api/status") for node in cluster.nodes}
        names = {str(status["storage_id"]): name for name, status in known.items()}
        wanted = [
            [
                names[str(each["voted_for"])],
                *(str(each[name]) for name in ("commit_index", "last_applied", "commit_p99_us")),
            ]
            for each in known.values()
        ]
        shown = [[row[2], *row[4:7]] for row in page.values("#members")]
        is_same.seen = wanted, shown
        return wanted == shown

    with cluster.quiet():
        until_same(is_same)


@check("replication", "raft")
def at_a_follower_a_member_is_made_leader_by_a_click(page: Page, cluster: Cluster) -> None:
    old = until(cluster.leader, what="there is no leader")
    heir = next(node for node in cluster.nodes if node is not old)
    page.open(heir.url + "/")
    button = f"#member-list tr[data-key='{heir.name}'] button"
    until(
        lambda: page.js("return document.querySelector(arguments[0])?.disabled", button) is False,
        what="there is no button",
    )
    page.operate(button, cluster.token)
    until(lambda: page.text("#member-answer") == f"{heir.name} was asked to lead.", what="the page does not say so")
    until(lambda: page.text("#fact-leader") == heir.name and cluster.leader() is heir, what="it does not lead")
