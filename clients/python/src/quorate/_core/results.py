"""Constructors of the results that come in large numbers. Each takes all fields of its class, by position.

A frozen dataclass sets each field through `object.__setattr__`, which would take most of the time of a listing.
"""

import dataclasses
from collections.abc import Callable
from typing import Any, TypeVar, cast

from .._types import Entry, Event, KeyChange, KeyState

T = TypeVar("T")


def _constructor(frozen: type[T]) -> Callable[..., T]:
    """A class with the same slots that is not frozen. Its instances become the frozen class once they are filled."""

    def freeze(result: Any) -> None:
        result.__class__ = frozen

    fields = [field.name for field in dataclasses.fields(cast(Any, frozen))]
    namespace = {"__post_init__": freeze}
    return dataclasses.make_dataclass("Result", fields, namespace=namespace, repr=False, eq=False, slots=True)


new_entry = _constructor(Entry)
new_event = _constructor(Event)
new_key_change = _constructor(KeyChange)
new_key_state = _constructor(KeyState)
