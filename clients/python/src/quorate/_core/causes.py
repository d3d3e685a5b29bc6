"""Why no node has served a request, for the message of its error. Only people read it: no decision depends on it."""

from .._errors import Rejected


def summary(errors: list[tuple[str, Rejected]], first: tuple[str, Rejected] | None) -> str:
    """Each distinct error once, followed by the URLs that gave it. A node that only points to the leader comes last."""
    ordered = sorted(errors, key=lambda each: (each[1].status == 421, each[1].status == 0))

    urls_by_cause: dict[str, dict[str, None]] = {}
    for url, error in [first, *ordered] if first else ordered:
        cause = error.code if error.status == 421 and error.code == "not_leader" else str(error)
        urls_by_cause.setdefault(cause, {})[url] = None

    return "; ".join(f"{cause} ({', '.join(urls)})" for cause, urls in urls_by_cause.items())
