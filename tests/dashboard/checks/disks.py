"""A cluster with the default durability, in which writes wait for the followers' fsyncs."""

from cluster import Cluster
from page import PREDICTION_S, Page, until
from suite import await_curves, check


def with_disks(cluster: Cluster) -> Cluster:
    return Cluster(cluster.nodes[0].program, "quorum", is_loaded=False, has_disks=True)


@check("write", "quorum")
def the_replay_of_a_default_write_responds_after_the_fsyncs(page: Page, cluster: Cluster) -> None:
    with cluster.quiet(), with_disks(cluster) as own:
        page.open(own.nodes[1].url + "/", motion="reduce")
        page.prepare("write", "check/disk", "1")
        outcome, response = page.send()
        assert outcome == "stored", response
        until(lambda: page.text("#flight-source").startswith("Your write"), what="the write is not replayed")

        acks = response["acknowledged_by"]
        synced_ms = sorted(ack["synced_ms"] for ack in acks if "synced_ms" in ack)
        listed = page.js("return [...document.querySelectorAll('#acks [data-value]')].map((ms) => +ms.dataset.value)")
        assert listed == synced_ms[: response["acks"]], (listed, response)
        assert "had it on disk" in page.text("#answer-sentence") and "copies on disk" in page.text("#flight-sentence")
        responded_ms = float(page.attribute("#marker", "data-value")) / 1000
        assert synced_ms[2] <= responded_ms <= response["latency_ms"], (responded_ms, response)

        page.unfold()
        times = until(lambda: page.values("#flight-table"), what="there is no table")
        widths = page.js("return [...document.querySelectorAll('.rows .fsync')].map((bar) => bar.getBBox().width)")
        assert [width > 0 for width in widths] == [int(synced) > int(ack) for *_, ack, synced in times], (widths, times)
        assert page.find("#fsync-legend").is_displayed()
    page.open(cluster.nodes[0].url + "/")


@check("tradeoff", "quorum")
def the_fsync_is_shown_once_the_load_has_measured_it(page: Page, cluster: Cluster) -> None:
    with cluster.quiet(), with_disks(cluster) as own:
        page.open(own.nodes[0].url + "/")
        page.operate("#load", own.token)
        await_curves(page)
        assert "without the fsync" in page.text("#cost figcaption") and "disk" not in page.get("/predict")

        page.click("#extras [name=disk]")
        until(lambda: "with the fsync" in page.text("#cost figcaption"), PREDICTION_S, "no disk write is measured")
        assert page.text("#cost figcaption").count("ms") == 1 and page.text("#load-state").startswith("on disk")

        page.click("#extras [name=disk]")
        until(lambda: page.get("/api/load")["durability"] == "memory", what="the load stays on disk")
    page.open(cluster.nodes[0].url + "/")


@check("tradeoff", "quorum")
def without_disks_the_load_says_why_it_sends_no_disk_writes(page: Page, cluster: Cluster) -> None:
    page.click("#extras [name=disk]")
    page.operate("#load", cluster.token)
    until(lambda: "needs followers with a disk" in page.text("#notice"), what="the page does not say why")
    assert not page.get("/api/load")["running"]
    page.load()


@check("tradeoff", "quorum")
def a_switch_that_fails_in_an_outage_shows_the_servers_message(page: Page, cluster: Cluster) -> None:
    with cluster.quiet(), with_disks(cluster) as own:
        page.open(own.nodes[1].url + "/")
        page.operate("#load", own.token)
        await_curves(page)
        for node in own.nodes[3:]:
            node.kill()
        until(lambda: page.state() == "stopped", what="writes are not said to be stopped")

        page.keep_answers()
        page.click("#pick input[value='2'] + span")
        page.click("#adopt")
        _, response = until(lambda: page.last_answer("/api/nodes/leader/config"), what="the leader is not asked")
        assert "?quorum=2" in response["message"], response
        until(lambda: page.find("#notice").text == response["message"], what="the page says something else")
    page.open(cluster.nodes[0].url + "/")
