"""The list of the checks, and what several of them need."""

from collections.abc import Callable
from typing import Any

from cluster import Cluster, Node
from page import PREDICTION_S, Page, until

Check = Callable[[Page, Cluster], None]

MARKUP = 'check/<img src=x onerror="window.isHacked = true"><b>bold</b>'
VIEWS = ("tradeoff", "cluster", "write", "keys", "replication")
# By mode: each check, and the view that it begins in.
CHECKS: dict[str, list[tuple[Check, str]]] = {"quorum": [], "raft": []}


def check(view: str, *modes: str) -> Callable[[Check], Check]:
    def register(test: Check) -> Check:
        for mode in modes:
            CHECKS[mode].append((test, view))
        return test

    return register


def follower_of(cluster: Cluster) -> Node:
    leader = until(cluster.leader, what="there is no leader")
    return next(node for node in cluster.nodes if node is not leader)


def await_curves(page: Page) -> None:
    until(lambda: page.attribute("#cost strong", "data-value"), PREDICTION_S, "there is no prediction")


def number(text: str) -> float | str:
    try:
        return float(text)
    except ValueError:
        return text


def numbers(text: str) -> list[float | str | None]:
    """The figures of a cell that shows several, such as a band. An end that the server does not know is None."""
    return [number(part) if part else None for part in text.split(",")]


def until_same(is_same: Any, seconds: float = 8) -> Any:
    """`is_same.seen` is what it compared last."""
    try:
        return until(is_same, seconds)
    except AssertionError:
        raise AssertionError(f"they differ: {is_same.seen}") from None
