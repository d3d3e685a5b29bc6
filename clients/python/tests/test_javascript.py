"""The JavaScript of docs/clients.md under faults. It is the model for clients in other languages."""

import os
import ssl
import subprocess

import pytest
from cluster import PATIENCE, Cluster, Gateway, free_port, http, run, until
from test_docs import EXAMPLES, INTERPRETERS

EXAMPLE, OUTPUT = next((source, output) for language, source, output in EXAMPLES if language == "js")
# Only the definition of `call`.
LIBRARY = EXAMPLE[: EXAMPLE.index("\n}\n") + 3]
# Prints the URL of each request.
SPY = """
const realFetch = fetch;
globalThis.fetch = (url, options) => console.log("fetch", new URL(url).origin) ?? realFetch(url, options);
"""


def run_script(source, urls, **variables):
    variables = os.environ | {"QUORATE_URL": ",".join(urls)} | variables
    options = {"input": source, "env": variables, "capture_output": True, "text": True, "timeout": PATIENCE}
    ran = subprocess.run(INTERPRETERS["js"], **options)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    directory = tmp_path_factory.mktemp("secrets")
    run("certs", "--dir", directory, "node").check_returncode()
    return directory


@pytest.fixture(scope="module")
def trusting(secrets):
    """The variables of a client that may use the keys below `app/`."""
    made = run("token", "new", "--file", secrets / "tokens", "--name", "app", "--role", "write", "--prefix", "app/")
    return {"QUORATE_TOKEN": made.stdout.strip(), "NODE_EXTRA_CA_CERTS": str(secrets / "ca.pem")}


@pytest.fixture(scope="module", params=["quorum", "raft"])
def closed(request, secrets, trusting, tmp_path_factory):
    tls = ssl.create_default_context(cafile=secrets / "ca.pem")
    files = {"TLS_CERT": "node.pem", "TLS_KEY": "node.key", "AUTH_FILE": "tokens"}
    settings = {name: secrets / file for name, file in files.items()}
    directory = tmp_path_factory.mktemp("closed")
    with Cluster(request.param, directory, 3, tls, CLUSTER_TOKEN="between-the-nodes-only", **settings) as cluster:
        cluster.http.headers["authorization"] = "Bearer between-the-nodes-only"
        yield cluster


def test_it_passes_a_frozen_first_node_of_a_closed_cluster_once(closed, trusting):
    frozen, other = closed.followers()
    urls = [frozen.url, other.url, closed.leader().url]
    with frozen.frozen():
        # Node would wait 10 s for the abandoned TLS handshake before it exits.
        lines = run_script(SPY + EXAMPLE + "process.exit();", urls, **trusting).splitlines()

    assert [line for line in lines if not line.startswith("fetch")] == OUTPUT.splitlines()
    assert lines[0] == f"fetch {frozen.url}" and lines.count(lines[0]) == 1


def test_a_long_poll_may_take_longer_than_another_request(closed, trusting):
    poll = 'console.log((await call("/watch", { key: "app/quiet", wait: 2.5 })).events);'
    url = closed.leader().url
    assert run_script(SPY + LIBRARY + poll, [url], **trusting) == f"fetch {url}\n[]\n"


@pytest.mark.parametrize(("has_token", "code"), [(False, "unauthorized"), (True, "forbidden")])
def test_it_throws_at_a_rejected_token(closed, trusting, has_token, code):
    read = 'await call("/read", { key: "other" }).catch((error) => console.log(error.cause.error));'
    variables = trusting if has_token else trusting | {"QUORATE_TOKEN": ""}
    assert run_script(LIBRARY + read, closed.urls, **variables) == f"{code}\n"


def test_its_error_keeps_that_of_an_untrusted_certificate(closed):
    read = 'await call("/read", { key: "app/x" }).catch((error) => console.log(error.cause.cause.message));'
    impatient = LIBRARY.replace("10_000", "300")
    assert "certificate" in run_script(impatient + read, closed.urls)


def test_it_tells_the_age_of_a_retry_after_an_unknown_outcome(tmp_path):
    with Cluster("quorum", tmp_path, size=2) as cluster:
        # The follower's 421 names the gateway as the leader.
        with Gateway(cluster.urls[0], (True, None)) as gateway:
            cluster.nodes[0].kill()
            cluster.nodes[0].settings["ADVERTISE_CLIENT"] = gateway.url
            cluster.heal()
            until(lambda: http.post(f"{cluster.urls[1]}/txn", json={}).json().get("leader") == gateway.url)

            urls = [f"http://127.0.0.1:{free_port()}", cluster.urls[1], gateway.url]
            run_script(EXAMPLE, urls)
    first, retry, *others = [headers["quorate-retry-age"] for headers in gateway.headers]
    assert (first, int(retry) >= 100, set(others)) == (None, True, {None})
