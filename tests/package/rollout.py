"""Tests contrib/kubernetes/rollout.sh with a real API server and controllers. scripts/package_test.sh runs it."""

import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from control_plane import advance, control_plane, run, start, wait_until


def play_kubelet(down: str = "") -> list[str]:
    """Returns the images of the ready pods. The pod or the image `down` does not become ready."""
    images = []
    for pod in json.loads(run("kubectl get pods --output=json"))["items"]:
        image = pod["spec"]["containers"][0]["image"]
        if advance(pod, down not in (pod["metadata"]["name"], image)):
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


if __name__ == "__main__":
    with control_plane() as cleanup:
        check_rollouts(cleanup)
