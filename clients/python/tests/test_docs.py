"""The examples of docs/clients.md and the README, as written. The `text` block after each is what it prints."""

import os
import re
import subprocess
import sys

import pytest
from cluster import PATIENCE, PROGRAM, ROOT, Gateway, until

PAGE = (ROOT / "docs/clients.md").read_text() + (ROOT / "clients/python/README.md").read_text()
EXAMPLES = re.findall(r"^```(python|js)\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", PAGE, re.MULTILINE | re.DOTALL)
# These files belong to a user's test suite.
SUITE = {match[1]: source for _, source, _ in EXAMPLES if (match := re.match(r"# (\w+\.py)\n", source))}
EXAMPLES = [example for example in EXAMPLES if example[1] not in SUITE.values()]
INTERPRETERS = {"python": [sys.executable, "-W", "error"], "js": ["node", "--no-warnings", "--input-type=module"]}


def test_the_page_has_examples_in_both_languages():
    assert {language for language, _, _ in EXAMPLES} == set(INTERPRETERS)


@pytest.mark.parametrize("nth", range(len(EXAMPLES)))
def test_an_example_prints_what_the_page_shows(cluster, store_without_keys, nth):
    language, source, output = EXAMPLES[nth]
    variables = os.environ | {"QUORATE_URL": ",".join([cluster.leader().url, *cluster.urls])}
    command = INTERPRETERS[language]
    ran = subprocess.run(command, input=source, env=variables, capture_output=True, text=True, timeout=PATIENCE)
    assert (ran.returncode, ran.stdout) == (0, output), ran.stderr


def test_the_pytest_fixture_keeps_a_suite_away_from_the_real_cluster(tmp_path):
    for name, source in SUITE.items():
        (tmp_path / name).write_text(source)
    (tmp_path / "quorate").symlink_to(PROGRAM)

    with Gateway(None) as real:
        variables = os.environ | {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}", "QUORATE_URL": real.url}
        command = [sys.executable, "-m", "pytest", "-W", "error", f"--basetemp={tmp_path / 'temp'}"]
        ran = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=PATIENCE)
    assert (ran.returncode, real.requests) == (0, []), ran.stdout
    assert "2 passed" in ran.stdout


@pytest.fixture
def store_without_keys(cluster):
    until(lambda: cluster.http.post(f"{cluster.leader().url}/delete_prefix", json={"all": True}).is_success)
