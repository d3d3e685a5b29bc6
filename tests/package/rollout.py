"""Tests contrib/kubernetes/rollout.sh with a real API server and controllers. scripts/package_test.sh runs it.

There is no kubelet: the test says which pods are ready. It runs in a network namespace of its own.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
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


def start_control_plane(cleanup: ExitStack) -> None:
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
    start(cleanup, "api", api)
    wait_until(lambda: subprocess.run(["kubectl", "get", "--raw=/readyz"], capture_output=True).returncode == 0)
    options = "--kubeconfig=config --controllers=statefulset,disruption --leader-elect=false --secure-port=0"
    start(cleanup, "controllers", f"kube-controller-manager {options}")
    run("kubectl create namespace shop")


def play_kubelet(down: str = "") -> list[str]:
    """Returns the images of the ready pods. The pod or the image `down` does not become ready."""
    images = []
    for pod in json.loads(run("kubectl get pods --output=json"))["items"]:
        name, image = pod["metadata"]["name"], pod["spec"]["containers"][0]["image"]
        wanted = str(down not in (name, image))
        if "deletionTimestamp" in pod["metadata"]:
            run(f"kubectl delete --raw=/api/v1/namespaces/shop/pods/{name}?gracePeriodSeconds=0")
        elif "nodeName" not in pod["spec"]:
            binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": name}}
            run("kubectl create --validate=false --filename=-", json.dumps(binding))
        elif not any((c["type"], c["status"]) == ("Ready", wanted) for c in pod["status"]["conditions"]):
            patch = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": wanted}]}}
            run(f"kubectl patch pod {name} --subresource=status --patch-file=/dev/stdin", json.dumps(patch))
        elif wanted == "True":
            images.append(image)
    return images


def majority(down: str = "") -> list[str]:
    images = play_kubelet(down)
    assert len(images) >= 2, "the majority is lost"
    return images


def check_rollouts(cleanup: ExitStack) -> None:
    def roll_out(command: str) -> subprocess.Popen:
        return start(cleanup, "rollout", f"manifests/rollout.sh {command}")

    def stalls(down: str, image: str) -> None:
        wait_until(lambda: majority(down) == [image] * 2 and "waits" in Path("rollout.log").read_text())
        for _ in range(8):
            time.sleep(1)
            assert majority(down) == [image] * 2

    def ends(rollout: subprocess.Popen, image: str) -> None:
        wait_until(lambda: majority() == [image] * 3 and rollout.poll() is not None)
        assert rollout.returncode == 0
        assert run("kubectl get statefulset/quorate --output=jsonpath={.spec.updateStrategy.type}") == "RollingUpdate"

    run("kubectl apply --filename manifests")
    wait_until(lambda: len(play_kubelet("quorate-1")) == 2)
    first = majority("quorate-1")[0]

    print("-- a rollout waits while a pod is down, and then replaces one at a time")
    rollout = roll_out("set image statefulset/quorate quorate=new")
    stalls("quorate-1", first)
    ends(rollout, "new")

    print("-- an image that never becomes ready takes one pod, and the manifests can be applied over it")
    rollout = roll_out("set image statefulset/quorate quorate=broken")
    stalls("broken", "new")
    rollout.terminate()
    rollout.wait()
    rollout = roll_out("apply --filename manifests")
    wait_until(lambda: first in majority("broken"))
    ends(rollout, first)


def main() -> None:
    assert not run("ip link show up"), "this needs a namespace of its own: use scripts/package_test.sh"
    run("ip link set lo up")
    with ExitStack() as cleanup:
        os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory()))
        os.environ.update(KUBECONFIG="config", KUBECACHEDIR="cache")
        shutil.copytree(MANIFESTS, "manifests")
        try:
            start_control_plane(cleanup)
            check_rollouts(cleanup)
        except Exception:
            for log in sorted(Path().glob("*.log")):
                print(log, *log.read_text().splitlines()[-20:], sep="\n")
            raise


if __name__ == "__main__":
    main()
