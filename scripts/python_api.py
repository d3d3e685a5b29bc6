#!/usr/bin/env python3
"""Checks that the installed Python client still offers everything in tests/public_api/released-python.txt.

Each line of that file is a fact that a user's program can rely on: a name, a base class, a parameter with its position
and default, the parameters that a call requires. New facts pass, and a missing one fails. Annotations are no facts.
"""

import argparse
import dataclasses
import importlib
import inspect
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

SNAPSHOT = Path(__file__).resolve().parent.parent / "tests/public_api/released-python.txt"
PROTOCOLS = {f"__{name}__" for name in "init enter exit aenter aexit iter next aiter anext bool hash".split()}


def method_facts(path: str, method: Callable[..., Any]) -> Iterator[str]:
    yield f"{path} is {'a coroutine function' if inspect.iscoroutinefunction(method) else 'a function'}"
    required = []
    for position, parameter in enumerate(list(inspect.signature(method).parameters.values())[1:], 1):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path} takes {parameter.name} at position {position}"
        if parameter.kind != parameter.POSITIONAL_ONLY:
            yield f"{path} takes {parameter.name} by name"
        if parameter.default is parameter.empty:
            required.append(parameter.name)
        else:
            yield f"{path} defaults to {parameter.name}={parameter.default!r}"
    yield f"{path} requires ({', '.join(required)})"


def class_facts(name: str, cls: type, exported: list[str]) -> Iterator[str]:
    for base in cls.__mro__[1:-1]:
        if base.__name__ in exported or base.__module__ == "builtins":
            yield f"{name} is a {base.__name__}"
    if dataclasses.is_dataclass(cls):
        compared = [field.name for field in dataclasses.fields(cls) if field.compare]
        # Only programs construct a `Put`, so a field that they do not know has its default on both sides.
        for count in range(1 if name == "Put" else len(compared), len(compared) + 1):
            yield f"{name} compares ({', '.join(compared[:count])})"
    for member, value in inspect.getmembers(cls):
        if member.startswith("_") and member not in PROTOCOLS:
            continue
        if inspect.isfunction(value):
            # Only a client constructs locks, leases and watches.
            if member != "__init__" or "client" not in inspect.signature(value).parameters:
                yield from method_facts(f"{name}.{member}", value)
        elif member not in PROTOCOLS and not hasattr(Exception, member):
            yield f"{name}.{member} is an attribute"


def instances(package: ModuleType) -> Iterator[object]:
    """Objects whose attributes only their constructors set. None of them connects."""
    for client in (package.Client("localhost"), package.AsyncClient("localhost")):
        yield from (client, client.lock("name"), client.lease())
    for name in package.__all__:
        if inspect.isclass(cls := getattr(package, name)) and issubclass(cls, Exception):
            yield cls("message")


def facts(package: ModuleType) -> set[str]:
    found = set()
    for name in package.__all__:
        found.add(f"{name} is exported")
        if inspect.isclass(value := getattr(package, name)):
            found.update(class_facts(name, value, package.__all__))
    for each in instances(package):
        found.update(f"{type(each).__name__}.{name} is an attribute" for name in vars(each) if name[0] != "_")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="add the present facts to the snapshot, for a release")
    arguments = parser.parse_args()
    present, released = facts(importlib.import_module("quorate")), set(SNAPSHOT.read_text().splitlines())
    if missing := sorted(released - present):
        print("These facts of a released Python client no longer hold:", *missing, sep="\n  ", file=sys.stderr)
        return 1
    if arguments.record:
        SNAPSHOT.write_text("".join(f"{fact}\n" for fact in sorted(present)))
    print(f"The Python client keeps {len(released)} released facts, and adds {len(present - released)}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
