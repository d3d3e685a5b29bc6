"""The budget for hedged requests, which would otherwise multiply an overload.

As in gRPC, a hedge costs a token, and ten responses earn one. A frozen node must be passed without tokens too. So one
call at a time still hedges, and once a hedge has won, the calls that are waiting follow it.

There is no mutex: a race between threads costs one hedge more or less.
"""

import math
from collections.abc import Container

from .clock import now
from .nodes import Node

_COST, _CREDIT_MAX = 10, 100
# The pause before a hedge without a token. The call that has made the last one needs none, so it gets to every node.
_PAUSE_S = 0.65


class Hedges:
    def __init__(self) -> None:
        self._credit = _CREDIT_MAX
        self._last = (-math.inf, 0)
        self._winner: tuple[float, Node | None] = (-math.inf, None)

    def earn(self, node: Node, *, has_overtaken: bool) -> None:
        if self._credit < _CREDIT_MAX:
            self._credit += 1
        if has_overtaken:
            self._winner = (now(), node)

    def spend(self, call: object) -> bool:
        at, spender = self._last
        if self._credit >= _COST:
            self._credit -= _COST
        elif spender != id(call) and now() < at + _PAUSE_S:
            return False
        self._last = (now(), id(call))
        return True

    def winner(self, since: float, silent: Container[Node]) -> Node | None:
        at, node = self._winner
        return node if node and at > since and node not in silent else None
