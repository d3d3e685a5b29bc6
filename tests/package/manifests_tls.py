"""Tests contrib/kubernetes-tls without Kubernetes: manifests_tls.py BINARY. scripts/package_test.sh runs it.

kubectl renders the overlay, and the commands of docs/kubernetes.md make its secrets. Processes on loopback then stand
in for the pods. It runs in network and mount namespaces of its own, where /etc/hosts has the pods' names.
"""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import yaml
from kubernetes_validate import utils as schemas
from manifests import NAMESPACE, PODS, RESOURCES, ROOT, SET, VERSIONS, environment, wait_until

ADDRESSES = {pod: f"127.0.0.{n}" for n, pod in enumerate(PODS, 1)}
DOMAIN = f"{SET['serviceName']}.{NAMESPACE}.svc"
SERVICE_NAMES = ["quorate", f"quorate.{NAMESPACE}.svc", f"quorate.{NAMESPACE}.svc.cluster.local"]
# Lets kubectl build each secret, and keeps it in a file instead of a cluster.
KUBECTL = """kubectl() {
  case $* in
    "create secret "*) command kubectl "$@" --dry-run=client --output yaml > "$4.secret" ;;
    "apply --server-side "*) cat ;;
  esac
}
"""


def run(*command: str, **options) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def render(directory: str) -> dict:
    resources = yaml.safe_load_all(run("kubectl", "kustomize", str(ROOT / "contrib" / directory)))
    return {(resource["kind"], resource["metadata"]["name"]): resource for resource in resources}


def check_manifests() -> dict:
    """Returns the pod."""
    assert render("kubernetes") == RESOURCES, "contrib/kubernetes/Kustomization does not list all files"
    stateful_set = render("kubernetes-tls")["StatefulSet", "quorate"]
    for version in VERSIONS:
        schemas.validate(stateful_set, version, strict=True)
    pod = stateful_set["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert not any(key.startswith("subPath") for mount in container["volumeMounts"] for key in mount)
    # The files belong to root and `fsGroup`.
    assert all(volume["secret"]["defaultMode"] == 0o440 for volume in pod["volumes"])
    for kind in ("startup", "liveness", "readiness"):
        assert "httpGet" not in container[f"{kind}Probe"], "Kubernetes rejects a probe with two handlers"
    return pod


def publish_names() -> None:
    hosts = [f"{address} {name}" for pod, address in ADDRESSES.items() for name in (f"{pod}.{DOMAIN}", DOMAIN)]
    hosts += [f"{ADDRESSES[PODS[-1]]} {name}" for name in SERVICE_NAMES]
    for name, lines in [("hosts", hosts), ("nsswitch.conf", ["hosts: files"])]:
        Path(name).write_text("\n".join(lines) + "\n")
        run("mount", "--bind", name, f"/etc/{name}")
    run("ip", "link", "set", "lo", "up")


def follow_docs(*blocks: int) -> None:
    """Runs these blocks of the section, in one shell."""
    section = (ROOT / "docs/kubernetes.md").read_text().split("## With TLS and tokens\n")[1].split("\n## ")[0]
    found = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    script = "".join(found[n] for n in blocks).replace("namespace=default", f"namespace={NAMESPACE}")
    run("bash", "-euo", "pipefail", "-c", KUBECTL + script)


def secret(name: str) -> dict[str, str]:
    data = yaml.safe_load(Path(f"{name}.secret").read_text())["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


class Pods:
    """Each has a loopback address, and a directory that stands for its root."""

    def __init__(self, spec: dict, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        (self.container,) = spec["containers"]
        self.mounts = {mount["name"]: mount["mountPath"] for mount in self.container["volumeMounts"]}
        self.secrets = {self.mounts[volume["name"]]: volume["secret"]["secretName"] for volume in spec["volumes"]}

    def mount_secrets(self) -> None:
        """As the kubelet does: the files are links through `..data`, which it swaps."""
        for path, name in self.secrets.items():
            files = secret(name)
            assert not any(key.endswith("ca.key") for key in files), "no pod may have the key of a CA"
            for pod in PODS:
                directory = Path(pod + path)
                directory.mkdir(parents=True, exist_ok=True)
                version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
                for key, text in files.items():
                    (version / key).write_text(text)
                    (version / key).chmod(0o440)
                    if not (directory / key).is_symlink():
                        (directory / key).symlink_to(f"..data/{key}")
                (directory / "..next").symlink_to(version.name)
                (directory / "..next").replace(directory / "..data")

    def environment(self, pod: str) -> dict[str, str]:
        values = environment(pod, self.container, secret("quorate")["cluster-token"])
        for name, value in values.items():
            if value.startswith(tuple(f"{path}/" for path in self.mounts.values())):
                values[name] = os.path.abspath(pod + value)
        # Only the first pod is at 127.0.0.1.
        if pod != PODS[0]:
            values["QUORATE_URL"] = values["QUORATE_URL"].replace("127.0.0.1", f"{pod}.{DOMAIN}")
        return values | {"HOST": ADDRESSES[pod], "PATH": os.environ["PATH"], "RESOLV_MULTI": "on"}

    def start(self, pod: str) -> None:
        with open(f"{pod}.log", "w") as log:
            process = subprocess.Popen(["quorate", *self.container["args"]], env=self.environment(pod), stderr=log)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)

    def passes(self, pod: str, kind: str, **changes: str) -> bool:
        command = self.container[f"{kind}Probe"]["exec"]["command"]
        return subprocess.run(command, env=self.environment(pod) | changes, capture_output=True).returncode == 0

    def wait_for(self, pod: str, kind: str) -> None:
        wait_until(f"{pod} passes its {kind} probe", lambda: self.passes(pod, kind))


def can_write(host: str, *, token: bool = True) -> bool:
    command = ["quorate", "put", "app/a", "1", "--url", f"https://{host}:5000", "--ca", "certs/ca.pem"]
    command += ["--cert", "certs/app.pem", "--key", "certs/app.key"]
    values = {"PATH": os.environ["PATH"], "QUORATE_TOKEN": Path("app.token").read_text().strip() if token else ""}
    return subprocess.run(command, env=values, capture_output=True).returncode == 0


def check_pods(pods: Pods) -> None:
    first, *others = PODS
    print("-- a pod that waits for the others is alive, and not ready")
    follow_docs(0, 1)
    pods.mount_secrets()
    pods.start(first)
    pods.wait_for(first, "startup")
    assert pods.passes(first, "liveness") and not pods.passes(first, "readiness")
    settings = run("quorate", "serve", "--print-settings", env=pods.environment(first))
    assert "\n\n" not in settings, settings

    print("-- all pods form one cluster, whose clients need a certificate and a token")
    for pod in others:
        pods.start(pod)
    for pod in PODS:
        pods.wait_for(pod, "readiness")
    for name in SERVICE_NAMES:
        wait_until(f"a write to {name} succeeds", lambda name=name: can_write(name))
    assert not can_write(SERVICE_NAMES[0], token=False)
    assert not pods.passes(first, "liveness", QUORATE_CERT="", QUORATE_KEY="")
    members = json.loads(run("quorate", "members", "--json", env=pods.environment(first)))["members"]
    assert sorted(member["node_id"] for member in members) == PODS

    print("-- renewed certificates and a revoked token arrive without a restart")
    run("quorate", "certs", "--renew", "--days", "100")
    run("quorate", "token", "revoke", "--file", "tokens", "--name", "app")
    Path("new.token").write_text(run("quorate", "token", "new", "--file", "tokens", "--name", "b", "--role", "write"))
    follow_docs(1)
    pods.mount_secrets()

    def is_renewed(pod: str) -> bool:
        security = json.loads(run("quorate", "health", "--json", env=pods.environment(pod)))["security"]
        left = security["expires_in_days"]
        return not security.get("problems") and max(left["TLS_CERT"], left["PEER_TLS_CERT"]) <= 100

    for pod in PODS:
        wait_until(f"{pod} has the new certificate", lambda pod=pod: is_renewed(pod))
        pods.wait_for(pod, "readiness")
    wait_until("the old token is rejected", lambda: not can_write(SERVICE_NAMES[0]))
    Path("new.token").replace("app.token")
    wait_until("the new token is accepted", lambda: can_write(SERVICE_NAMES[0]))


def main(binary: str) -> None:
    assert not run("ip", "link", "show", "up"), "this needs namespaces of its own: use scripts/package_test.sh"
    os.environ["PATH"] = f"{Path(binary).resolve().parent}:{os.environ['PATH']}"
    os.environ["KUBECONFIG"] = os.devnull
    print("-- the overlay renders, and fits the schemas")
    spec = check_manifests()
    with ExitStack() as cleanup:
        os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory()))
        publish_names()
        try:
            check_pods(Pods(spec, cleanup))
        except Exception:
            for log in sorted(Path().glob("*.log")):
                print(log, *log.read_text().splitlines()[-20:], sep="\n")
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
