"""The view "Trade-off": its figures are the server's, and its advice and races agree with its charts."""

import json

from cluster import Cluster
from page import PREDICTION_S, Page, until
from selenium.webdriver.common.keys import Keys
from suite import await_curves, check, follower_of, number, numbers, until_same


@check("tradeoff", "quorum")
def shows_every_prediction_to_the_digit(page: Page, cluster: Cluster) -> None:
    await_curves(page)
    page.unfold()

    def band(found):
        return [found[name] for name in ("value", "low", "high")] if found else ["too few"]

    def is_same():
        prediction = page.get("/predict?r=1&t_ms=0,1,2,5,10,20,50")
        if "message" in prediction:
            is_same.seen = prediction["message"], page.text("#too-few") + page.text("#caveat")
            return prediction if is_same.seen[0] in is_same.seen[1] else None
        wanted = [
            [
                *(band(each[name]) for name in ("p50_ms", "p95_ms", "p99_ms")),
                *(band(each["measured"] and each["measured"][name]) for name in ("p50_ms", "p99_ms")),
                [each["ideal_p50_ms"]],
                band(each["client_p50_ms"]) if each.get("client_p50_ms") else ["–"],
                [each["stale"][0]["p"]],
                [each["stale"][0]["low"], each["stale"][0]["high"]],
                [each["losses_survived"]],
                [each["copies_at_answer"]],
            ]
            for each in prediction["quorums"]
        ]
        tables = [page.values(f"#{name}-table") for name in ("cost", "fresh", "losses")]
        shown = [
            [numbers(cell) for cell in [*cost[1:8], *fresh[1:3], *losses[1:3]]]
            for cost, fresh, losses in zip(*tables, strict=True)
        ]
        is_same.seen = wanted, shown
        return prediction if wanted == shown else None

    # With load there are soon enough rows, and without it there will be no more. Where a busy machine changes the
    # latencies, older rows stop counting: then the page says so, and the load has to go on.
    for _ in range(5):
        until(lambda: page.get("/predict")["n_eff"] > 250, PREDICTION_S, "too few independent writes were recorded")
        with cluster.quiet():
            if until_same(is_same)["quorums"]:
                return
    raise AssertionError(f"the latencies changed at each attempt: {is_same.seen[0]}")


@check("tradeoff", "quorum")
def shows_staleness_and_the_advice_to_the_digit(page: Page, cluster: Cluster) -> None:
    await_curves(page)
    page.unfold()
    page.keep_answers()

    def is_same() -> bool:
        asked, advised = page.last_answer("/predict?r=1&t_ms="), page.last_answer("/predict/recommend")
        if not asked or not advised or not asked[1]["quorums"] or not advised[1]["candidates"][-1]["stale"]:
            is_same.seen = "the page did not ask, or there was no prediction"
            return False
        quorums, candidates = asked[1]["quorums"], advised[1]["candidates"]
        curves = [
            [at["t_ms"], *(each["stale"][i]["p"] for each in quorums)] for i, at in enumerate(quorums[0]["stale"])
        ]
        plane = [
            [each["quorum"], (each["p99_ms"] or {"value": "–"})["value"], each["stale"]["p"]] for each in candidates
        ]
        shown = [
            [list(map(number, row)) for row in page.values(name) if "measured" not in row[0]]
            for name in ("#stale-table", "#plane-table")
        ]
        is_same.seen = [curves, plane], shown, page.text("#advice")
        return len(curves) > 5 and [curves, plane] == shown and page.text("#advice").startswith(advised[1]["why"])

    until_same(is_same, PREDICTION_S)


@check("tradeoff", "quorum")
def the_picked_quorum_changes_all_three_answers(page: Page, cluster: Cluster) -> None:
    await_curves(page)
    answers = set()
    for quorum in "12345":
        page.js("document.querySelector(`#pick input[value='${arguments[0]}']`).click()", quorum)
        answers.add(tuple(page.text(f"#{name} strong") for name in ("cost", "fresh", "losses")))
        assert page.attribute("#cost .plot", "aria-valuenow") == quorum
    assert len(answers) == 5, answers


@check("tradeoff", "quorum", "raft")
def the_safest_quorum_is_shown_to_tolerate_no_failure(page: Page, cluster: Cluster) -> None:
    await_curves(page)
    page.unfold()
    wanted = [["2", "2"], ["3", "1"], ["4", "0"]] if cluster.is_raft else [[str(q), str(5 - q)] for q in range(1, 6)]
    until(lambda: [[row[0], row[-1]] for row in page.values("#losses-table")] == wanted, what="the table differs")
    for quorum, said in ((wanted[-1][0], "One failure stops all writes."), (wanted[-2][0], "with 1 follower down.")):
        page.click(f"#pick input[value='{quorum}'] + span")
        until(lambda said=said: page.text("#losses figcaption").endswith(said), what=f"it does not say {said!r}")
    page.load()


@check("tradeoff", "quorum")
def arrow_keys_move_the_cursor_of_a_chart(page: Page, cluster: Cluster) -> None:
    page.unfold()
    plot = page.find("#stale .plot")
    before = until(lambda: plot.get_attribute("aria-valuenow"), PREDICTION_S, "there is no chart of staleness")
    plot.send_keys(Keys.ARROW_RIGHT)
    assert plot.get_attribute("aria-valuenow") != before
    assert plot.get_attribute("aria-valuetext") == page.text("#stale figcaption > span")


@check("tradeoff", "quorum")
def the_advice_considers_every_quorum_of_the_chart(page: Page, cluster: Cluster) -> None:
    for name, text in (("survive", "1"), ("tolerate", "0"), ("p99_ms", "900"), ("max_stale", "100"), ("t_ms", "0")):
        page.type(f"#slo [name={name}]", text + Keys.TAB)
    wanted = "Quorums 1, 2, 3, 4 and 5 meet"
    until(lambda: page.text("#plane figcaption > span").startswith(wanted), PREDICTION_S, "a quorum is left out")
    until(lambda: page.attribute("#advice", "data-value") == "1", PREDICTION_S, "quorum 1 is not advised")
    assert "runs with 3, which also withstands" in page.text("#advice"), page.text("#advice")
    for name in ("survive", "tolerate"):
        page.type(f"#slo [name={name}]", "2" + Keys.TAB)
    until(lambda: "cannot restart with 2 followers down" in page.text("#advice"), what="a restart is not considered")
    page.type("#slo [name=p99_ms]", "fast" + Keys.TAB)
    until(lambda: "The limits must be" in page.text("#advice"), what="a word passes for a time")


@check("tradeoff", "quorum", "raft")
def the_statistics_are_folded(page: Page, cluster: Cluster) -> None:
    page.load()
    await_curves(page)
    shown = "return [...document.querySelectorAll('#view-tradeoff :is(canvas, table)')]"
    assert page.js(f"{shown}.filter((each) => each.checkVisibility()).length") == 3


@check("tradeoff", "raft")
def raft_is_neither_offered_nor_advised_less_than_its_majority(page: Page, cluster: Cluster) -> None:
    await_curves(page)
    for name, text in (("survive", "0"), ("p99_ms", "9000"), ("max_stale", "100"), ("t_ms", "0")):
        page.type(f"#slo [name={name}]", text + Keys.TAB)
    until(lambda: "(limit 100 %)" in page.text("#advice"), PREDICTION_S, "there is no advice for these limits")
    # Until enough writes are recorded for a p99, no quorum is advised.
    until(lambda: "too few were recorded" not in page.text("#advice"), PREDICTION_S, "there is no p99")
    assert page.attribute("#advice", "data-value") == "2", page.text("#advice")
    offered = page.js("return [...document.querySelectorAll('#pick input:enabled')].map(({ value }) => value)")
    assert offered == ["2", "3", "4"] and "not safer" in page.text("#quorums h2")
    assert "The leader and 2 followers are a majority: 3 of 5 members." in page.text("#pick-note")


@check("tradeoff", "quorum")
def at_a_follower_the_picked_quorum_becomes_the_clusters(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    await_curves(page)
    for quorum in (4, 3):
        page.click(f"#pick input[value='{quorum}'] + span")
        page.operate("#adopt", cluster.token)
        until(lambda quorum=quorum: f"runs with {quorum}" in page.text("#pick-note"), what="the page does not follow")
        assert cluster.nodes[0].get("/config")["write_quorum"] == quorum
        said = "runs with it" if quorum == 3 else "runs with 4, which does not"
        until(lambda said=said: said in page.text("#advice"), what="the advice does not judge the running quorum")
        assert page.attribute("#advice", "data-value") == "3"


def race(page: Page, follower: str, after: str) -> int:
    """Returns the number of stale reads."""
    page.choose("#race [name=follower]", follower)
    page.choose("#race [name=after]", after)
    page.click("#race button")
    until(lambda: "with quorum" in page.text("#race-sentence") or page.text("#race-error"), 60, "the race does not end")
    assert page.text("#race-count").endswith(" of 100"), page.text("#race-error")
    return int(page.attribute("#race-count", "data-value"))


@check("tradeoff", "quorum", "raft")
def at_a_follower_a_race_is_compared_with_the_prediction_for_its_reads(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    await_curves(page)
    quorum = 2 if cluster.is_raft else 1
    page.click(f"#pick input[value='{quorum}'] + span")
    page.keep_answers()
    assert not page.find("#overtake figure").is_displayed(), "there is a result before the race"
    stale = race(page, "", "0")
    top = page.js("return document.querySelector('#race-track').getBoundingClientRect().top / innerHeight")
    assert 0 < top < 1, "the result is out of sight"
    responses = [(path, json.loads(text)) for path, text in page.js("return window.answers")]
    reads = [body for path, body in responses if path.endswith("/predict/probe")]
    assert len(reads) == 100 and sum(read["stale"] for read in reads) == stale
    assert {read["quorum"] for read in reads} == {quorum}
    # The prediction for each read, at the nearest of the instants that the page asked for.
    prediction = next(body for path, body in reversed(responses) if "/predict?t_ms=" in path)
    curve = prediction["quorums"][quorum - 1]["stale"]
    instants = [(read["sent_ms"] + read["seen_ms"]) / 2 for read in reads]
    wanted = sum(min(curve, key=lambda at, t=t: abs(at["t_ms"] - t))["p"] for t in instants)
    if all(read.get("expected") is not None for read in reads):
        wanted = sum(read["expected"] for read in reads)
    expected = float(page.attribute("#race-sentence", "data-value"))
    assert abs(expected - wanted) < 3, (expected, wanted)
    low, high = numbers(page.attribute("#race-track .band", "data-value"))
    deviation = (expected * (1 - expected / 100)) ** 0.5
    assert low <= expected <= high + 0.5 and high - low >= 3 * deviation - 1, (low, expected, high)
    assert ("is inside that band" in page.text("#race-sentence")) == (low <= stale <= high)
    if cluster.is_raft:
        return
    # A hundred reads have a standard deviation of 5 at most.
    assert stale > 0 and abs(stale - expected) < 20, (stale, expected)
    assert race(page, "follower2", "20") < stale
    probes = [probe for row in page.rows() for probe in row["probes"]]
    assert sum((probe["follower"], probe["t_us"]) == ("follower2", 20_000) for probe in probes) >= 100, len(probes)


@check("tradeoff", "quorum")
def the_band_of_a_race_is_binomial(page: Page, cluster: Cluster) -> None:
    bands = page.js("""
        const { binomialQuantile } = await import("/dashboard/core/numbers.js");
        return [0, 0.1, 0.5, 1].map((p) => [0.025, 0.975].map((level) => binomialQuantile(100, p, level)));
        """)
    assert bands == [[0, 0], [5, 16], [40, 60], [100, 100]], bands
