"""What the charts have to admit: what was measured and what predicted, from how many writes, and what is missing."""

import re
from itertools import pairwise

from cluster import Cluster
from page import PREDICTION_S, Page, until
from stage import RECORDER, STAGE, drawn, feed, prediction_of, prepared
from suite import check


def circles(page: Page, chart: str) -> tuple[int, int]:
    """The numbers of hollow and of solid circles."""
    found = [circle["isHollow"] for circle in (drawn(page, chart) or {"circles": []})["circles"]]
    return sum(found), len(found) - sum(found)


@check("tradeoff", "quorum")
def what_is_predicted_is_hollow_and_what_is_measured_solid(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    with prepared(page, STAGE, RECORDER):
        page.js("document.querySelector('#extras [name=tails]').checked = true")
        for is_measured in (True, False):
            if not is_measured:
                for each in prediction["quorums"]:
                    each["measured"] = None
            feed(page, "status", page.get("/api/status"))
            feed(page, "predict", prediction)
            names = ("p50_ms", "p95_ms", "p99_ms")
            predicted = sum(bool(each[name]) for each in prediction["quorums"] for name in names)
            measured = sum(bool((each["measured"] or {}).get(name)) for each in prediction["quorums"] for name in names)
            wanted = predicted, measured
            until(lambda wanted=wanted: circles(page, "cost") == wanted, what=f"{wanted} are not drawn")
            assert (wanted[1] > 0) == is_measured, wanted


@check("tradeoff", "quorum")
def without_enough_writes_there_is_no_curve(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    message = "fewer than 200 independent writes"
    with prepared(page, STAGE):
        feed(page, "status", page.get("/api/status"))
        feed(page, "predict", {**prediction, "n_eff": 199, "quorums": [], "message": message})
        assert message in page.text("#too-few") and page.find("#too-few").is_displayed()
        assert not page.find("#cost canvas").is_displayed()
        feed(page, "predict", prediction)
        until(lambda: page.find("#cost canvas").is_displayed(), what="the curves are not shown")


@check("tradeoff", "quorum")
def a_missing_figure_is_a_gap(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    wanted = len(prediction["quorums"])
    for name in ("p50_ms", "p95_ms", "p99_ms", "measured", "ideal_p50_ms"):
        prediction["quorums"][2][name] = None
    with prepared(page, STAGE, RECORDER):
        feed(page, "status", page.get("/api/status"))
        feed(page, "predict", prediction)
        lines = until(lambda: (drawn(page, "cost") or {}).get("lines"), what="nothing is drawn")
        # The median of each quorum but the third, and nothing in the third's place.
        assert "ML" + "M" + "L" * (wanted - 4) in lines and not any("LL" in line for line in lines), lines


@check("tradeoff", "quorum", "raft")
def a_quorum_that_lacks_followers_is_not_plotted_until_they_are_back(page: Page, cluster: Cluster) -> None:
    """An idle cluster keeps the prediction of its last load, from before the failure."""
    prediction = {**prediction_of(page), "saturated": True}
    healthy = until(cluster.leader, what="there is no leader").get("/api/status")
    healthy["nodes"] = [{**node, "state": "up"} for node in healthy["nodes"]]
    failed = [node for node in healthy["nodes"] if node["role"] == "follower"][:2]
    nodes = [{**node, "state": "down"} if node in failed else node for node in healthy["nodes"]]
    degraded = {**healthy, "nodes": nodes}
    offered = [2, 3, 4] if cluster.is_raft else [1, 2, 3, 4, 5]

    def plots(status: dict, quorums: list[int]) -> bool:
        feed(page, "status", status)
        feed(page, "predict", prediction)
        rings = [circles(page, chart)[0] for chart in ("cost", "fresh")]
        largest = [[int(row[0]) for row in page.values(f"#{chart}-table")][-1:] for chart in ("losses", "plane")]
        return rings == [len(quorums)] * 2 and largest == [quorums[-1:]] * 2

    with prepared(page, STAGE, RECORDER):
        page.unfold()
        until(lambda: plots(healthy, offered), PREDICTION_S, "a quorum is missing")
        page.click(f"#pick input[value='{offered[-1]}'] + span")

        until(lambda: plots(degraded, offered[:-2]), PREDICTION_S, "they are still plotted")
        gaps = f"Too few followers are up for quorums {offered[-2]} and {offered[-1]}."
        assert page.text("#caveat") == f"{gaps} Most recorded writes are from before the failure."
        assert page.text("#curves").count("–Too few followers are up") == 3, page.text("#curves")

        until(lambda: plots(healthy, offered), PREDICTION_S, "they do not return")


@check("tradeoff", "quorum")
def a_share_measured_by_few_reads_is_no_dot(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    few, enough = (
        {"t_ms": 0, "read_ms": 0.3, "p": p, "low": 0, "high": 0.5, "probes": probes, "expected": 0.25}
        for p, probes in ((0, 19), (0.1, 20))
    )
    for each in prediction["quorums"]:
        each["measured"] = {"writes": 100, "p50_ms": None, "p99_ms": None, "stale": [few, enough]}
    with prepared(page, STAGE, RECORDER):
        feed(page, "status", page.get("/api/status"))
        page.unfold()
        page.click("#extras [name=reads]")
        # The page asks for the curve when a prediction comes.
        feed(page, "predict", prediction)
        until(lambda: page.attribute("#choice .sample", "data-value"), PREDICTION_S, "there is no chart")
        until(lambda: circles(page, "stale")[1] == 1, what="there is not exactly one dot")
        assert "from at least 20 reads" in page.text("#stale figcaption"), page.text("#stale figcaption")
        assert circles(page, "fresh")[1] == 5 and "90\xa0% measured" in page.text("#fresh figcaption")


@check("tradeoff", "quorum")
def real_reads_are_shown_on_request_as_dots_inside_their_rings(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    for each in prediction["quorums"]:
        each["stale"][0].update(p=0.8, low=0.8, high=0.8)
        stale = 0.5 / each["quorum"]
        reads = {"t_ms": 0, "read_ms": 0.3, "p": stale, "low": 0, "high": 1, "probes": 100, "expected": stale}
        each["measured"] = {"writes": 100, "p50_ms": None, "p99_ms": None, "stale": [reads]}
    with prepared(page, STAGE, RECORDER):
        feed(page, "predict", prediction)
        until(lambda: circles(page, "fresh") == (5, 0), what="there is not exactly one series")
        assert page.text("#fresh figcaption").count("%") == 1, page.text("#fresh figcaption")
        page.click("#extras [name=reads]")
        until(lambda: circles(page, "fresh") == (10, 5), what="the reads are not drawn")
        found = drawn(page, "fresh")["circles"]
        rings, dots = ({each["y"] for each in found if each["isHollow"] == is_hollow} for is_hollow in (True, False))
        assert dots < rings, (dots, rings)
        assert "83\xa0% predicted, 83\xa0% measured" in page.text("#fresh figcaption"), page.text("#fresh figcaption")
        for each in prediction["quorums"]:
            each["measured"] = None
        feed(page, "predict", prediction)
        assert "Too few real reads" in page.text("#fresh figcaption"), page.text("#fresh figcaption")


@check("tradeoff", "quorum")
def every_chart_says_how_many_writes_of_which_time(page: Page, cluster: Cluster) -> None:
    until(lambda: page.attribute("#choice .sample", "data-value"), PREDICTION_S, "there are no charts")
    for panel in ("quorums", "choice"):
        words = page.text(f"#{panel} .sample")
        assert re.fullmatch(r"[\d,]+ independent writes in [\d,]+ s, evaluated (just now|\d+ s ago)\.", words), words
        assert float(page.attribute(f"#{panel} .sample", "data-value")) > 0


@check("tradeoff", "quorum")
def axes_begin_at_zero_unless_they_are_logarithmic(page: Page, cluster: Cluster) -> None:
    with prepared(page, RECORDER):
        page.unfold()
        until(lambda: page.attribute("#choice .sample", "data-value"), PREDICTION_S, "there are no charts")
        for chart in ("cost", "fresh", "losses", "stale", "plane"):
            texts = drawn(page, chart)["texts"]
            assert drawn(page, chart)["outside"] == [], chart
            is_from_zero = any(re.fullmatch(r"0( ms| %)?", text) for text in texts)
            assert is_from_zero or any("log scale" in text for text in texts) or chart == "losses" and "1" in texts, (
                texts
            )


@check("tradeoff", "quorum")
def axis_labels_are_whole_and_a_clients_figures_are_told_apart(page: Page, cluster: Cluster) -> None:
    prediction = prediction_of(page)
    with prepared(page, STAGE, RECORDER):
        page.click("#extras [name=client]")
        for top, is_saturated in ((0.001, False), (100, True), (10_000, False)):
            band = {"value": top, "low": top, "high": top}
            for each in prediction["quorums"]:
                each.update(p50_ms=band, p95_ms=band, p99_ms=band, client_p50_ms={**band, "value": top * 1.05})
                each["measured"] = None
            feed(page, "predict", {**prediction, "saturated": is_saturated})
            until(lambda top=top: f"{top} ms" in drawn(page, "cost")["texts"], what=f"there is no label {top} ms")
            assert drawn(page, "cost")["clipped"] == [] and drawn(page, "cost")["squares"] == 5, drawn(page, "cost")
            assert ("were recorded at saturation" in page.text("#caveat")) == is_saturated
        sentence = page.text("#cost figcaption")
        assert "10,000\xa0msis predicted at the leader" in sentence and sentence.count("ms") == 1, sentence
        for each in prediction["quorums"]:
            del each["client_p50_ms"]
        feed(page, "predict", prediction)
        until(lambda: drawn(page, "cost")["squares"] == 0, what="a missing figure is drawn")


@check("tradeoff", "quorum")
def medians_fill_the_chart_and_no_point_leaves_it_whatever_is_added(page: Page, cluster: Cluster) -> None:
    def band(value: float) -> dict[str, float]:
        return {"value": value, "low": value, "high": value}

    def await_top(label: str) -> dict:
        until(
            lambda: label in (drawn(page, "cost") or {"texts": []})["texts"], what=f"the axis does not end at {label}"
        )
        chart = drawn(page, "cost")
        assert chart["outside"] == [] and chart["clipped"] == [], chart
        return chart

    prediction = prediction_of(page)
    for each in prediction["quorums"]:
        each.update(p50_ms=band(each["quorum"]), p95_ms=band(90), p99_ms=band(400), client_p50_ms=band(5))
        each["measured"] = {"writes": 900, "p50_ms": band(6), "p99_ms": band(1000), "stale": []}
    disk = [{"quorum": quorum, "source": "measured", "p50_ms": 19, "writes": 50} for quorum in range(1, 6)]
    with prepared(page, STAGE, RECORDER):
        feed(page, "status", page.get("/api/status"))
        feed(page, "predict", prediction)
        await_top("6 ms")
        assert "fsync" not in page.text("#cost figcaption")
        feed(page, "predict", {**prediction, "disk": disk})
        assert "fsync" not in page.text("#cost figcaption")
        page.click("#extras [name=disk]")
        assert page.text("#cost figcaption").endswith("19.0\xa0mswas measured at the leader, with the fsync.")
        await_top("20 ms")
        for name in ("client", "ideal", "tails"):
            page.click(f"#extras [name={name}]")
        labels = await_top("1000 ms")["labels"]
        assert {text for text, _ in labels} == {"p50", "p95", "p99", "client", "ideal", "disk"}, labels
        assert all(below - above >= 13 for above, below in pairwise(sorted(y for _, y in labels))), labels
