#!/usr/bin/env python3
"""Checks that the Rust client still offers everything in tests/public_api/released-client.txt.

Each line of that file is a fact that a user's program can rely on: a path with its signature, a trait
implementation, the complete list of an enum's variants. The facts come from rustdoc's JSON output. New facts
pass; a missing one fails, whatever the package version says. `#[doc(hidden)]` items have no facts.

The JSON format is unstable (this reads number 57). tests/public_api/test_check.py shows whether a new toolchain fits.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ROOT = Path(__file__).resolve().parent.parent
# No program on stable Rust needs these.
IGNORED_TRAITS = {"core::Drop", "core::Freeze", "core::UnsafeUnpin", "core::StructuralPartialEq", "core::TrivialClone"}


def tagged(value: Json | str) -> tuple[str, Any]:
    """Splits one of rustdoc's enums into its tag and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


class Signatures:
    """Renders rustdoc's types as Rust, without what callers cannot see, such as parameter names."""

    def __init__(self, names: dict[int, str]) -> None:
        self.names = names

    def path(self, path: Json) -> str:
        name: str = self.names.get(path["id"], path["path"].split("::")[-1])
        if not path["args"]:
            return name
        kind, args = tagged(path["args"])
        if kind == "parenthesized":
            return name + self.call(args["inputs"], args["output"])
        bindings = [f"{bound['name']} = {self.type(bound['binding'])}" for bound in args["constraints"]]
        return name + angled([*map(self.type, args["args"]), *bindings])

    def call(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def function(self, function: Json) -> str:
        return self.call([parameter for _, parameter in function["sig"]["inputs"]], function["sig"]["output"])

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.type, bounds)))

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        match kind:
            case "primitive" | "generic" | "lifetime" | "outlives" | "param":
                return str(inner)
            case "type" | "equality":
                return self.type(inner)
            case "const":
                return str(inner["expr"])
            case "resolved_path":
                return self.path(inner)
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "tuple":
                return self.call(inner, None)
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "function_pointer":
                return "fn" + self.function(inner)
            case "impl_trait" | "constraint":
                return "impl " + self.bounds(inner)
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in inner["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "trait_bound":
                return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
            case "bound_predicate":
                return f"{self.type(inner['type'])}: {self.bounds(inner['bounds'])}"
            case "use":
                return f"use<{', '.join(map(self.type, inner))}>"
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
        raise ValueError(f"cannot render {value}")

    def generics(self, generics: Json) -> str:
        parts = []
        for parameter in generics["params"]:
            _, inner = tagged(parameter["kind"])
            if not inner.get("is_synthetic"):
                bounds = f": {self.bounds(inner['bounds'])}" if inner.get("bounds") else ""
                default = f" = {self.type(inner['default'])}" if inner.get("default") else ""
                parts.append(parameter["name"] + bounds + default)
        return angled(parts + sorted(map(self.type, generics["where_predicates"])))


class Library:
    """The facts of one crate. A type is named by a public path, so moving it behind a re-export changes nothing."""

    def __init__(self, crate: Json, released: set[str]) -> None:
        self.items: dict[int, Json] = {item["id"]: item for item in crate["index"].values()}
        self.exports = list(self.exports_of(self.items[crate["root"]], ""))
        # Other crates move their types between private modules too.
        names = {int(key): f"{item['path'][0]}::{item['path'][-1]}" for key, item in crate["paths"].items()}
        known = {fact.split(": ")[0] for fact in released}
        # Users also reach types that have no public path, through fields and results. Those are called `_::Name`.
        exported = {item["id"] for _, item in self.exports}
        # One that has gained a path since the release keeps that name too.
        newly_exported = exported - {item["id"] for path, item in self.exports if path in known}
        for key, item in self.items.items():
            is_type = item["crate_id"] == 0 and tagged(item["inner"])[0] in ("struct", "enum", "trait", "type_alias")
            if is_type and (key not in exported or (key in newly_exported and f"_::{item['name']}" in known)):
                self.exports.append((f"_::{item['name']}", item))
        # Of several paths, the shortest released one wins: a new re-export must not rename the type.
        for path, item in sorted(self.exports, key=lambda export: (export[0] in known, -len(export[0]), export[0])):
            names[item["id"]] = path
        self.render = Signatures(names)

    def counts(self, item: Json) -> bool:
        return {"other": "#[doc(hidden)]"} not in item["attrs"]

    def counted(self, keys: list[int]) -> Iterator[Json]:
        return filter(self.counts, (self.items[key] for key in keys))

    def exports_of(self, module: Json, prefix: str) -> Iterator[tuple[str, Json]]:
        for item in self.counted(module["inner"]["module"]["items"]):
            name = item["name"]
            if use := item["inner"].get("use"):
                name, item = use["name"], self.items.get(use["id"], item)
                if not self.counts(item):
                    continue
                if use["is_glob"]:
                    yield from self.exports_of(item, prefix)
                    continue
            yield prefix + name, item
            if "module" in item["inner"]:
                yield from self.exports_of(item, f"{prefix}{name}::")

    def facts(self) -> set[str]:
        facts: set[str] = set()
        reached = {path for path, _ in self.exports if not path.startswith("_::")}
        while reached:
            new = {fact for path, item in self.exports if path in reached for fact in self.describe(path, item)} - facts
            facts |= new
            reached = set(re.findall(r"\b_::\w+", "\n".join(new)))
        return facts

    def members(self, path: str, keys: list[int]) -> Iterator[str]:
        for item in self.counted(keys):
            yield from self.describe(f"{path}::{item['name']}", item)

    def listed(self, keys: list[int]) -> str:
        return "{" + ", ".join(sorted(self.items[key]["name"] for key in keys)) + "}"

    def describe(self, path: str, item: Json) -> Iterator[str]:
        kind, inner = tagged(item["inner"])
        render = self.render
        generics = render.generics(inner["generics"]) if "generics" in inner else ""
        # Without a path to a type, users can neither construct it nor match on it.
        is_nameable = not path.startswith("_::")
        is_exhaustive = is_nameable and "non_exhaustive" not in item["attrs"]
        match kind:
            case "module":
                yield f"{path}: mod"
            case "use":
                yield f"{path}: use {inner['source']}"
            case "function":
                qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if inner["header"][f"is_{word}"])
                yield f"{path}: {qualifiers}fn{generics}{render.function(inner)}"
                if inner["header"]["is_const"]:
                    yield f"{path}: is const"
            case "constant" | "assoc_const" | "static" | "type_alias" | "assoc_type":
                value = render.type(inner["type"]) if inner["type"] else f"({render.bounds(inner['bounds'])})"
                yield f"{path}: {kind}{generics} {value}"
            case "struct_field":
                yield f"{path}: field {render.type(inner)}"
            case "struct" | "variant":
                yield f"{path}: {kind}{generics}"
                yield from self.fields(path, inner["kind"], is_exhaustive)
            case "enum":
                yield f"{path}: enum{generics}"
                if is_nameable:
                    yield from self.members(path, inner["variants"])
                if is_exhaustive:
                    yield f"{path}: has exactly the variants {self.listed(inner['variants'])}"
            case "trait":
                yield f"{path}: trait{generics} {render.bounds(inner['bounds'])}".rstrip()
                yield from self.members(path, inner["items"])
                required = [key for key in inner["items"] if not has_default(self.items[key])]
                yield f"{path}: requires exactly {self.listed(required)}"
                if inner["is_dyn_compatible"]:
                    yield f"{path}: is dyn compatible"
            case _:
                raise ValueError(f"{path}: cannot describe a {kind}")
        for block in self.counted(inner.get("impls", []) + inner.get("implementations", [])):
            yield from self.implementation(path, block["inner"]["impl"])

    def fields(self, path: str, layout: Json | str, is_exhaustive: bool) -> Iterator[str]:
        shape, inner = tagged(layout)
        if isinstance(inner, dict):
            shape, keys, has_private = "named", inner["fields"], inner["has_stripped_fields"]
        elif inner is None:
            shape, keys, has_private = "unit", [], False
        else:
            keys, has_private = [key for key in inner if key is not None], None in inner
        yield from self.members(path, keys)
        if is_exhaustive and not has_private:
            yield f"{path}: has exactly the {shape} fields {self.listed(keys)}"

    def implementation(self, path: str, block: Json) -> Iterator[str]:
        if block["blanket_impl"] or block["is_negative"]:
            return
        generics, subject = self.render.generics(block["generics"]), self.render.type(block["for"])
        suffix = "" if subject == path else f" for {subject}"
        if not block["trait"]:
            context = f" in impl{generics}{suffix}" if "<" in subject else ""
            yield from (fact + context for fact in self.members(path, block["items"]))
        elif (trait := self.render.path(block["trait"])) not in IGNORED_TRAITS:
            yield f"{path}: impl{generics} {trait}{suffix}"
            types = [key for key in block["items"] if "assoc_type" in self.items[key]["inner"]]
            yield from (f"{fact} in {trait}" for fact in self.members(path, types))


def has_default(trait_item: Json) -> bool:
    kind, inner = tagged(trait_item["inner"])
    return bool(inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])


def document(package: Path) -> Json:
    """Runs rustdoc on all default members. By itself, the client would compile its dependencies once more."""
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=package)
    output = Path(json.loads(metadata)["target_directory"], "doc/quorate_client.json")
    output.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        # JSON output needs RUSTC_BOOTSTRAP. If cargo saw the variable, it would rebuild the dependencies.
        wrapper = Path(directory, "rustdoc")
        wrapper.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n')
        wrapper.chmod(0o755)
        options = ["-Zunstable-options", "--output-format=json", "--document-hidden-items", "--cap-lints=allow"]
        # Cargo does not track the JSON file. An argument that differs each time makes it run rustdoc.
        options.append(f"-L{directory}")
        command = ["cargo", "doc", "--quiet", "--no-deps", "--lib"]
        rustdoc = {"RUSTDOC": str(wrapper), "CARGO_ENCODED_RUSTDOCFLAGS": "\x1f".join(options)}
        subprocess.run(command, cwd=package, env=os.environ | rustdoc, check=True)
    crate: Json = json.loads(output.read_text())
    return crate


def check(package: Path, snapshot: Path, *, record: bool) -> bool:
    """Prints the facts of the snapshot that no longer hold."""
    released = set(snapshot.read_text().splitlines())
    if not released and not record:
        sys.exit(f"{snapshot} is empty")

    crate = document(package)
    facts = Library(crate, released).facts()
    broken = released - facts
    for fact in sorted(broken):
        print(f"no longer true: {fact}")
        for current in sorted(facts - released):
            if current.split(": ")[0] == fact.split(": ")[0]:
                print(f"           now: {current}")
    print(f"public api of quorate-client: {len(released) - len(broken)} facts hold, {len(broken)} broken")
    if record and not broken:
        snapshot.write_text("".join(f"{fact}\n" for fact in sorted(Library(crate, set()).facts())))
    return not broken


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="if the check passes, record today's facts")
    parser.add_argument("--package", type=Path, default=ROOT, help="the directory of another checkout")
    parser.add_argument("--snapshot", type=Path, default=ROOT / "tests/public_api/released-client.txt")
    args = parser.parse_args()
    return 0 if check(args.package, args.snapshot, record=args.record) else 1


if __name__ == "__main__":
    sys.exit(main())
