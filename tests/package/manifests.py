"""Checks contrib/kubernetes against the schemas, and its files against each other.

scripts/package_test.sh runs it. scripts/kubernetes_test.py runs the pods.
"""

import tomllib
from pathlib import Path

import yaml
from kubernetes_validate import utils as schemas

ROOT = Path(__file__).resolve().parents[2]
# The oldest with `preStop.sleep`, and the newest that the validator has.
VERSIONS = ["1.30", "1.37"]

FILES = sorted((ROOT / "contrib/kubernetes").glob("*.yaml"))
RESOURCES = {(r["kind"], r["metadata"]["name"]): r for file in FILES for r in yaml.safe_load_all(file.read_text())}
SET = RESOURCES["StatefulSet", "quorate"]["spec"]
POD = SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
SETTINGS = {variable["name"]: variable.get("value") for variable in CONTAINER["env"]}


def check_schemas() -> None:
    for version in VERSIONS:
        for resource in RESOURCES.values():
            schemas.validate(resource, version, strict=True)
    try:
        schemas.validate({**RESOURCES["Service", "quorate"], "spec": {"clusterIp": "None"}}, VERSIONS[-1], strict=True)
    except schemas.ValidationError:
        return
    raise AssertionError("the validator accepts a misspelt field")


def check_references() -> None:
    """What no schema shows."""
    labels = SET["template"]["metadata"]["labels"]
    headless, clients = (RESOURCES["Service", name]["spec"] for name in (SET["serviceName"], "quorate"))
    budget = RESOURCES["PodDisruptionBudget", "quorate"]["spec"]
    assert SET["selector"]["matchLabels"] == budget["selector"]["matchLabels"] == labels
    for service in (headless, clients):
        assert service["selector"] == labels
        assert [PORTS[port["targetPort"]] for port in service["ports"]] == [int(SETTINGS["PORT"])]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
    assert SET["podManagementPolicy"] == "Parallel"
    assert POD["enableServiceLinks"] is False
    assert budget["maxUnavailable"] < SET["replicas"] / 2
    assert int(SETTINGS["EXPECT_NODES"]) == SET["replicas"]
    assert "ALLOW_ANONYMOUS" not in SETTINGS, "any pod could read and write"
    assert SETTINGS["QUORATE_TOKEN_FILE"] == SETTINGS["CLUSTER_TOKEN_FILE"]
    check_volumes(SET)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["version"]
    assert CONTAINER["image"] == f"quorate:{version}", "the image is not of this release"


def check_volumes(stateful_set: dict) -> None:
    pod = stateful_set["template"]["spec"]
    (container,) = pod["containers"]
    claims = [claim["metadata"]["name"] for claim in stateful_set["volumeClaimTemplates"]]
    secrets = [volume["name"] for volume in pod["volumes"]]
    assert sorted(mount["name"] for mount in container["volumeMounts"]) == sorted(claims + secrets)
    assert not any(key.startswith("subPath") for mount in container["volumeMounts"] for key in mount)
    # The files belong to root and `fsGroup`.
    assert all(volume["secret"]["defaultMode"] == 0o440 for volume in pod["volumes"])


if __name__ == "__main__":
    print(f"-- {len(RESOURCES)} resources fit the schemas of Kubernetes {' and '.join(VERSIONS)}, and each other")
    check_schemas()
    check_references()
