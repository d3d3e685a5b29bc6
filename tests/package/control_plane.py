"""A real API server and controllers, for the tests of the scripts in contrib/kubernetes.

There is no kubelet: a test says which pods are ready. It runs in a network namespace of its own.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

MANIFESTS = Path(__file__).resolve().parents[2] / "contrib/kubernetes"
SERVER = "https://127.0.0.1:6443"


def run(command: str, stdin: str = "") -> str:
    return subprocess.run(command.split(), input=stdin, check=True, stdout=subprocess.PIPE, text=True).stdout


def start(cleanup: ExitStack, name: str, command: str) -> subprocess.Popen:
    with open(f"{name}.log", "w") as log:
        process = cleanup.enter_context(subprocess.Popen(command.split(), stdout=log, stderr=log))
    cleanup.callback(process.kill)
    return process


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(1)


def start_control_plane(cleanup: ExitStack, gates: str) -> None:
    run("openssl genrsa -out accounts.key")
    Path("tokens").write_text("secret,admin,1,system:masters\n")
    run(f"kubectl config set-cluster test --server={SERVER} --insecure-skip-tls-verify")
    run("kubectl config set-credentials test --token=secret")
    run("kubectl config set-context test --cluster=test --user=test --namespace=shop")
    run("kubectl config use-context test")
    start(cleanup, "etcd", "etcd --unsafe-no-fsync")
    api = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --service-account-issuer={SERVER} --disable-admission-plugins=ServiceAccount"""
    start(cleanup, "api", f"{api} --feature-gates={gates}")
    wait_until(lambda: subprocess.run(["kubectl", "get", "--raw=/readyz"], capture_output=True).returncode == 0)
    options = f"""--kubeconfig=config --leader-elect=false --secure-port=0 --feature-gates={gates}
        --controllers=statefulset,disruption,pvc-protection"""
    start(cleanup, "controllers", f"kube-controller-manager {options}")
    run("kubectl create namespace shop")


def advance(pod: dict, is_ready: bool) -> bool:
    """Takes the next step of the scheduler or the kubelet. Returns whether the pod is ready, and stays so."""
    name = pod["metadata"]["name"]
    wanted = str(is_ready)
    if "deletionTimestamp" in pod["metadata"]:
        run(f"kubectl delete --raw=/api/v1/namespaces/shop/pods/{name}?gracePeriodSeconds=0")
    elif "nodeName" not in pod["spec"]:
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": name}}
        run("kubectl create --validate=false --filename=-", json.dumps(binding))
    elif not any((c["type"], c["status"]) == ("Ready", wanted) for c in pod["status"]["conditions"]):
        patch = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": wanted}]}}
        run(f"kubectl patch pod {name} --subresource=status --patch-file=/dev/stdin", json.dumps(patch))
    else:
        return is_ready
    return False


@contextmanager
def control_plane(gates: str = "") -> Iterator[ExitStack]:
    """Changes to a new directory that has the `manifests`, and shows its logs if the block fails."""
    assert not run("ip link show up"), "this needs a namespace of its own: use scripts/package_test.sh"
    run("ip link set lo up")
    with ExitStack() as cleanup:
        os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory()))
        os.environ.update(KUBECONFIG="config", KUBECACHEDIR="cache")
        shutil.copytree(MANIFESTS, "manifests")
        try:
            start_control_plane(cleanup, gates)
            yield cleanup
        except Exception:
            for log in sorted(Path().glob("*.log")):
                print(log, *log.read_text().splitlines()[-20:], sep="\n")
            raise
