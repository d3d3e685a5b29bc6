"""Tests contrib/kubernetes without Kubernetes: manifests.py IMAGE BINARY. scripts/package_test.sh runs it.

The manifests are validated against the schemas and compared with each other. Then Docker containers stand in for the
pods, with their arguments, environment, user, limits and DNS names. IMAGE needs a C library and curl.
"""

import json
import re
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import yaml
from kubernetes_validate import utils as schemas

ROOT = Path(__file__).resolve().parents[2]
# The oldest with `preStop.sleep`, and the newest that the validator has.
VERSIONS = ["1.30", "1.37"]
NAMESPACE = "shop"
# Kubernetes sets these even with `enableServiceLinks: false`.
INJECTED = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_PORT": "tcp://10.96.0.1:443"}

FILES = sorted((ROOT / "contrib/kubernetes").glob("*.yaml"))
RESOURCES = {(r["kind"], r["metadata"]["name"]): r for file in FILES for r in yaml.safe_load_all(file.read_text())}
SET = RESOURCES["StatefulSet", "quorate"]["spec"]
POD = SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
PODS = [f"quorate-{n}" for n in range(SET["replicas"])]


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
        assert [PORTS[port["targetPort"]] for port in service["ports"]] == [int(environment(PODS[0])["PORT"])]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
    assert SET["podManagementPolicy"] == "Parallel"
    assert POD["enableServiceLinks"] is False
    assert budget["maxUnavailable"] < len(PODS) / 2
    claims = [claim["metadata"]["name"] for claim in SET["volumeClaimTemplates"]]
    assert [mount["name"] for mount in CONTAINER["volumeMounts"]] == claims
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["version"]
    assert CONTAINER["image"] == f"quorate:{version}", "the image is not of this release"


def environment(pod: str, container: dict = CONTAINER, token: str = "secret") -> dict[str, str]:
    """As the kubelet builds it: `$(NAME)` refers to an earlier variable."""
    fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE}
    secrets = {("quorate", "cluster-token"): token}
    values = dict(INJECTED)
    for variable in container["env"]:
        match variable:
            case {"value": text}:
                value = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], text)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                value = secrets[name, key]
            case _:
                raise AssertionError(f"unknown kind of variable: {variable}")
        values[variable["name"]] = value
    return values


def docker(*args: str) -> str:
    return subprocess.run(["docker", *args], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.5)


class Pods:
    """The containers, on a network without a route out. Docker's DNS returns all holders of an alias."""

    def __init__(self, image: str, binary: str, cleanup: ExitStack) -> None:
        self.image, self.binary = image, binary
        self.network = docker("network", "create", "--internal", image)
        cleanup.callback(docker, "network", "rm", self.network)
        self.volumes = {pod: docker("volume", "create") for pod in PODS}
        cleanup.callback(docker, "volume", "rm", *self.volumes.values())
        self.running: dict[str, str] = {}
        cleanup.callback(self.remove_all)
        # What `fsGroup` does.
        group = POD["securityContext"]["fsGroup"]
        prepare = f"chgrp {group} /volume && chmod g+rwxs /volume && mkdir /volume/lost+found"
        for volume in self.volumes.values():
            docker("run", "--rm", "--network=none", f"--volume={volume}:/volume", image, "sh", "-c", prepare)

    def remove_all(self) -> None:
        for container in self.running.values():
            docker("rm", "--force", container)

    def print_logs(self) -> None:
        for container in self.running.values():
            subprocess.run(["docker", "logs", "--tail=20", container], check=False)

    def start(self, pod: str) -> None:
        user, limits = POD["securityContext"], CONTAINER["securityContext"]
        domain = f"{SET['serviceName']}.{NAMESPACE}.svc"
        self.running[pod] = docker(
            "create",
            f"--network={self.network}",
            f"--network-alias={domain}",
            f"--network-alias={pod}.{domain}",
            f"--hostname={pod}",
            f"--user={user['runAsUser']}:{user['runAsGroup']}",
            f"--read-only={limits['readOnlyRootFilesystem']}",
            f"--security-opt=no-new-privileges={not limits['allowPrivilegeEscalation']}",
            *(f"--cap-drop={name}" for name in limits["capabilities"]["drop"]),
            f"--memory={CONTAINER['resources']['limits']['memory']}B",
            f"--volume={self.volumes[pod]}:{CONTAINER['volumeMounts'][0]['mountPath']}",
            f"--volume={self.binary}:/usr/local/bin/quorate:ro",
            *(f"--env={name}={value}" for name, value in environment(pod).items()),
            self.image,
            "quorate",
            *CONTAINER["args"],
        )
        docker("start", self.running[pod])

    def delete(self, pod: str) -> None:
        docker("kill", "--signal=TERM", self.running[pod])
        assert docker("wait", self.running[pod]) == "0", f"{pod} did not stop cleanly"
        docker("rm", self.running.pop(pod))

    def get(self, pod: str, path: str, *options: str, port: str = "api") -> tuple[int, str]:
        """A request to the pod's own address, as the kubelet sends it. The status is 0 without a response."""
        container = self.running[pod]
        address = docker("inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container)
        assert address, f"{pod} has ended"
        curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "20", "--write-out", "%{http_code}", *options]
        command = ["docker", "exec", container, *curl, f"http://{address}:{PORTS[port]}{path}"]
        output = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True).stdout
        return int(output[-3:] or 0), output[:-3]

    def probe(self, pod: str, kind: str) -> int:
        request = CONTAINER[f"{kind}Probe"]["httpGet"]
        return self.get(pod, request["path"], port=request["port"])[0]

    def wait_for(self, pod: str, kind: str) -> None:
        wait_until(f"{pod} passes its {kind} probe", lambda: self.probe(pod, kind) == 200)

    def are_all_voters(self) -> bool:
        status, body = self.get(PODS[0], "/cluster/members")
        members = json.loads(body)["members"] if status == 200 else []
        return sorted(member["node_id"] for member in members if member["kind"] == "voter") == PODS


def check_pods(pods: Pods) -> None:
    first, *others = PODS
    print("-- a pod that waits for the others is alive, and not ready")
    pods.start(first)
    pods.wait_for(first, "startup")
    assert (pods.probe(first, "liveness"), pods.probe(first, "readiness")) == (200, 503)
    # Warnings about settings, such as likely typos, follow the table after an empty line.
    settings = docker("exec", pods.running[first], "quorate", "serve", "--print-settings")
    assert "\n\n" not in settings, settings

    print("-- all pods form one cluster")
    for pod in others:
        pods.start(pod)
    for pod in PODS:
        pods.wait_for(pod, "readiness")
    wait_until("all pods vote", pods.are_all_voters)
    wait_until("a write succeeds", lambda: pods.get(first, "/write", "--json", '{"key":"kept","value":1}')[0] == 200)

    print("-- browsers may use the client service's names, and no others")
    for host, expected in [(f"quorate.{NAMESPACE}.svc.cluster.local", 200), ("other.example", 403)]:
        assert pods.get(first, "/", "--header", f"host: {host}", "--header", "accept-language: en")[0] == expected, host

    print("-- the data survives a rolling update, and the deletion of all pods")
    for pod in reversed(PODS):
        pods.delete(pod)
        pods.start(pod)
        pods.wait_for(pod, "readiness")
    for pod in PODS:
        pods.delete(pod)
    # In this order they get each other's addresses.
    for pod in [*others, first]:
        pods.start(pod)
    for pod in PODS:
        pods.wait_for(pod, "readiness")
        status, body = pods.get(pod, "/read?key=kept")
        assert status == 200 and json.loads(body)["value"] == 1, body
    wait_until("all pods vote", pods.are_all_voters)


def main(image: str, binary: str) -> None:
    print(f"-- {len(RESOURCES)} resources fit the schemas of Kubernetes {' and '.join(VERSIONS)}, and each other")
    check_schemas()
    check_references()
    with ExitStack() as cleanup:
        pods = Pods(image, binary, cleanup)
        try:
            check_pods(pods)
        except Exception:
            pods.print_logs()
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
