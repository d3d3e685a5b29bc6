"""Why no node has served a request, for the message of its error. Only people read it: no decision depends on it."""

import re

from .._errors import Rejected


def quoted(code: str, message: object) -> str:
    """A node's error. Where it advises to send the header with the token, this client has its own way."""
    return re.sub("send `authorization:[^`]*`", "give `token`, or set QUORATE_TOKEN", f"{code}: {message}")


def summary(errors: list[tuple[str, Rejected]]) -> str:
    """Each distinct error once, followed by the URLs that gave it.

    Responses come first, and a node that only points to the leader comes last.
    """
    ordered = sorted(errors, key=lambda each: (each[1].status == 421, each[1].status == 0))

    urls_by_cause: dict[str, dict[str, None]] = {}
    for url, error in ordered:
        cause = error.code if error.status == 421 and error.code == "not_leader" else str(error)
        urls_by_cause.setdefault(cause, {})[url] = None

    return "; ".join(f"{cause} ({', '.join(urls)})" for cause, urls in urls_by_cause.items())
