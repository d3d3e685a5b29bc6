#!/usr/bin/env python3
"""Tests /openapi.json as other programs use it, on a cluster of each mode.

    tests/openapi/check.py QUORATE

QUORATE is the program. scripts/api_test.sh finds what this needs, and calls it. The requests are drawn from SEED, 1 unless it is set.
"""
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from cluster import Cluster

SEED = os.environ.get("SEED", "1")
# Each answer has a status, a content type and a form that the document names: a 5xx that it does not name fails.
CHECKS = ["status_code_conformance", "content_type_conformance", "response_schema_conformance", "unsupported_method",
          "allow_header_conformance"]
# Their answers have no end.
STREAMS = ["/api/events", "/watch"]


def try_out(cluster, folder):
    """Lets schemathesis draw requests from the document, with the cluster's token, and compare the answers with it."""
    node = cluster.nodes[0]
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{node.url}/openapi.json", "--exclude-tag", "peers",
               "--header", f"Authorization: Bearer {cluster.token}", "--checks", ",".join(CHECKS),
               "--phases", "coverage,fuzzing", "--max-examples", "25", "--seed", SEED, "--warnings", "off"]
    command += [word for path in STREAMS for word in ("--exclude-path", path)]
    tried = subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert tried.returncode == 0, tried.stdout[-6000:] + tried.stderr[-2000:]
    assert all(node.process.poll() is None for node in cluster.nodes), "a node has ended"
    cluster.log.flush()
    log = Path(cluster.log.name).read_text()
    assert "panicked" not in log, log[-4000:]


def generate_client(cluster, folder):
    """Generates a client from the document. Every operation must be in it."""
    document = cluster.nodes[0].get("/openapi.json")
    Path(folder, "openapi.json").write_text(json.dumps(document))
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--path", "openapi.json",
               "--output-path", "quorate_client", "--meta", "none"]
    made = subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert made.returncode == 0, made.stdout[-4000:] + made.stderr[-2000:]
    assert "Unable to process schema" not in made.stdout, made.stdout[-4000:]
    operations = [operation for path in document["paths"].values() for operation in path.values()]
    names = {(operation["tags"][0], operation["operationId"]) for operation in operations}
    modules = {(path.parent.name, path.stem) for path in Path(folder, "quorate_client/api").glob("*/*.py")}
    assert names <= modules, f"operations without a function: {sorted(names - modules)}"


def use_client(cluster, folder):
    """Writes, reads and deletes with the generated client, and reads what a node says of itself."""
    sys.path.insert(0, folder)
    from quorate_client import Client
    from quorate_client.api.cluster import health, status
    from quorate_client.api.store import delete_key, read, write
    from quorate_client.models import ErrorResponse, WriteRequest

    client = Client(base_url=cluster.nodes[0].url)
    value = {"a": [1, None, "ü"]}
    written = write.sync(client=client, body=WriteRequest(key="client", value=value), ttl="1h")
    found = read.sync(client=client, key="client")
    assert (found.value, found.version) == (value, written.version), found
    assert 0 < found.expires_in_ms <= 3_600_000, found
    refused = write.sync(client=client, body=WriteRequest(key="client", value=1), if_version=written.version + 1)
    assert isinstance(refused, ErrorResponse) and refused.error == "version_mismatch", refused
    assert delete_key.sync(client=client, key="client").version > written.version
    missing = read.sync(client=client, key="client")
    assert isinstance(missing, ErrorResponse) and missing.error == "key_not_found", missing
    assert health.sync(client=client).node_id == cluster.nodes[0].name
    assert len(status.sync(client=client).nodes) == len(cluster.nodes)


def use_paper(cluster, folder):
    """Computes the predicted medians with the script in docs/predict.md, which stands there for whoever does not believe them."""
    deadline, prediction = time.monotonic() + 60, {"quorums": []}
    while not prediction["quorums"]:
        assert time.monotonic() < deadline, f"too few writes were recorded: {prediction}"
        time.sleep(0.5)
        with urllib.request.urlopen(f"{cluster.nodes[0].url}/predict/rows") as answer:
            rows = answer.read()
        predicted = subprocess.run([sys.argv[1], "predict", "-", "--json"], input=rows, capture_output=True, check=True)
        prediction = json.loads(predicted.stdout)
    # Rows from before the latencies changed do not count.
    Path(folder, "rows.ndjson").write_bytes(b"".join(rows.splitlines(keepends=True)[-prediction["rows"]:]))
    script = Path("docs/predict.md").read_text().split("```python\n")[1].split("```")[0]
    printed = subprocess.run([sys.executable, "-c", script], cwd=folder, capture_output=True, text=True, check=True).stdout
    medians = [[float(number) for number in line.split()[:2]] for line in printed.splitlines()]
    expected = [[quorum["quorum"], quorum["p50_ms"]["value"]] for quorum in prediction["quorums"]]
    assert medians == expected, f"{medians}, but {expected}"


def main():
    checks = [("quorum", use_paper)]
    checks += [(mode, check) for mode in ("quorum", "raft") for check in (generate_client, use_client, try_out)]
    failed = 0
    for mode in ("quorum", "raft"):
        with Cluster(sys.argv[1], mode) as cluster, tempfile.TemporaryDirectory(prefix="quorate-openapi-") as folder:
            for check in (check for of, check in checks if of == mode):
                try:
                    check(cluster, folder)
                    print(f"{mode}: {check.__name__} ok", flush=True)
                except Exception as error:
                    failed += 1
                    print(f"{mode}: {check.__name__} FAILED (seed {SEED}): {type(error).__name__}: {error}", flush=True)
    print(f"api: {len(checks) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
