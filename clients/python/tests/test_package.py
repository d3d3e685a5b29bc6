"""What the package shows of itself, and the check of its released names."""

import inspect
import pydoc
import runpy
import tomllib
from importlib import metadata

import pytest
from cluster import ROOT

import quorate


def test_the_package_has_the_version_and_the_licences_of_the_server():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["version"]
    assert quorate.__version__ == metadata.version("quorate") == version
    for name in ("LICENSE-MIT", "LICENSE-APACHE"):
        assert metadata.distribution("quorate").read_text(f"licenses/{name}") == (ROOT / name).read_text()


@pytest.mark.parametrize("client", [quorate.Client, quorate.AsyncClient])
def test_help_shows_what_a_call_takes_and_returns(client):
    assert inspect.signature(client("localhost").put).return_annotation is int
    page = pydoc.render_doc(client, renderer=pydoc.plaintext)
    assert "Stores a JSON value" in page
    assert [word for word in ("Generator", "Session", "list_entries") if word in page] == []


@pytest.mark.parametrize(
    ("lease", "is_compatible"),
    [
        (lambda self, ttl=10, *, new=None: None, True),
        (lambda self, ttl=10, *, new: None, False),
        (lambda self, new=None, ttl=10: None, False),
        (lambda self, ttl=20: None, False),
        (lambda self, time=10: None, False),
        (lambda self, *, ttl=10: None, False),
    ],
)
def test_the_check_of_the_released_api_tells_an_addition_from_a_break(lease, is_compatible):
    check = runpy.run_path(str(ROOT / "scripts/python_api.py"))
    released = {line for line in check["SNAPSHOT"].read_text().splitlines() if line.startswith("Client.lease ")}
    assert (released <= set(check["method_facts"]("Client.lease", lease))) == is_compatible
