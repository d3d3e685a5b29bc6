"""Tests contrib/kubernetes/restore.sh with a real API server and controllers: restore.py QUORATE FEATURE_GATES

scripts/package_test.sh runs it. The members are a model here, and scripts/kubernetes_test.py has real ones.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from control_plane import advance, control_plane, run, wait_until

TESTS = Path(__file__).resolve().parents[1]
# Two files that differ.
MONDAY = TESTS / "fixtures/released/e41c6999/raft.backup"
TUESDAY = TESTS / "fixtures/released/e41c6999/quorum.backup"


def get(what: str) -> dict:
    return json.loads(run(f"kubectl get {what} --output=json"))


def claims() -> set[str]:
    return {claim["metadata"]["uid"] for claim in get("pvc")["items"]}


def stateful_set() -> tuple[dict, dict]:
    """Returns all that a restore must leave as it was."""
    found = get("statefulset/quorate")
    return found["metadata"]["annotations"], found["spec"]


class Cluster:
    """Plays the kubelets and the members."""

    def __init__(self, quorate: Path) -> None:
        # The claims from which a restored member has served, and so may have acknowledged writes.
        self.loaded: dict[str, bytes] = {}
        self.unscheduled = ""

        # All that the script needs. It must manage without a local quorate.
        Path("bin").mkdir()
        Path("bin/kubectl").symlink_to(TESTS / "package/faulty_kubectl.sh")
        for program in ["bash", "cksum", "grep", "mkdir", "sha256sum", "sleep"]:
            Path("bin", program).symlink_to(shutil.which(program))
        self._environment = os.environ | {
            "PATH": str(Path("bin").resolve()),
            "REAL_KUBECTL": shutil.which("kubectl"),
            "REAL_QUORATE": str(quorate),
        }

    def play(self) -> int:
        """Returns how many pods are ready."""
        items = get("pods,pvc")["items"]
        uids = {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}
        pods = [item for item in items if item["kind"] == "Pod"]
        pods = [pod for pod in pods if "nodeName" in pod["spec"] or pod["metadata"]["name"] != self.unscheduled]
        return sum(advance(pod, self._serves(pod, uids.get("data-quorate-0"))) for pod in pods)

    def _serves(self, pod: dict, first_claim: str) -> bool:
        settings = {variable["name"]: variable.get("value") for variable in pod["spec"]["containers"][0]["env"]}
        if "RESTORE_FROM" not in settings:
            assert settings["PEERS"], "an empty member forms a cluster of its own"
            return bool(settings["EXPECT_NODES"])

        assert pod["metadata"]["name"] == "quorate-0" and not settings["PEERS"] and not settings["EXPECT_NODES"]
        copy = settings["RESTORE_FROM"].replace("/data", f"volumes/{first_claim}")
        self.loaded[first_claim] = Path(copy).read_bytes()
        return True

    def restore(self, *arguments: str | Path, reply: str = "shop\n") -> tuple[int, str]:
        """Returns the script's exit code and output."""
        Path("changes").unlink(missing_ok=True)
        Path("reply").write_text(reply)
        with open("reply") as stdin, open("restore.log", "w") as log:
            command = ["manifests/restore.sh", "--timeout=120", *arguments]
            with subprocess.Popen(command, env=self._environment, stdin=stdin, stdout=log, stderr=log) as script:
                try:
                    while script.poll() is None:
                        self.play()
                        time.sleep(0.3)
                finally:
                    script.kill()
        return script.returncode, Path("restore.log").read_text()

    def assert_restored(self, backup: Path, before: tuple[dict, dict]) -> None:
        """Also checks that the backup was loaded into one claim only, so that no later write is lost."""
        assert self.loaded == {get("pvc/data-quorate-0")["metadata"]["uid"]: backup.read_bytes()}
        assert stateful_set() == before
        assert self.play() == 3
        assert "quorate/restore" not in run("kubectl get pvc --output=json")
        self.loaded.clear()


def check_guards(cluster: Cluster) -> None:
    print("-- bad arguments, a damaged backup and a wrong reply change nothing")
    before = stateful_set(), claims()
    Path("cut.backup").write_bytes(MONDAY.read_bytes()[:-40])
    for arguments, reply, code, message in [
        ([], "shop\n", 2, "no backup is named"),
        (["missing.backup"], "shop\n", 2, "is not a file"),
        ([MONDAY, "--namespace="], "shop\n", 2, "needs a value"),
        ([MONDAY, "--dry-run"], "shop\n", 2, "unknown option"),
        ([MONDAY, "--timeout", "5m"], "shop\n", 2, "number of seconds"),
        ([MONDAY, "--yes", "-n", "default"], "", 1, "not found"),
        ([MONDAY, "--yes", "--context", "other"], "", 1, "other"),
        (["cut.backup", "--yes"], "", 1, "could not be verified"),
        ([MONDAY], "yes\n", 1, 'in context "test", type the name of the namespace, "shop"'),
        ([MONDAY], "", 1, "Not confirmed"),
    ]:
        result = cluster.restore(*arguments, reply=reply)
        assert result[0] == code and message in result[1], result
        assert (stateful_set(), claims()) == before


def check_restore(cluster: Cluster) -> None:
    print("-- a restore replaces all claims, also after an outage has left one pod and a partition")
    before = stateful_set()
    old_claims = claims()
    outage = {"spec": {"replicas": 1, "updateStrategy": {"rollingUpdate": {"partition": 1}}}}
    run("kubectl patch statefulset/quorate --patch-file=/dev/stdin", json.dumps(outage))

    assert cluster.restore(MONDAY)[0] == 0
    assert not old_claims & claims()
    cluster.assert_restored(MONDAY, before)


def check_failures(cluster: Cluster) -> None:
    print("-- it can be run again after a failure at each step")
    before = stateful_set()
    old_claims = claims()
    Path("failed").touch()

    failures = 0
    while cluster.restore(MONDAY)[0] != 0:
        failures += 1
        assert len(Path("failed").read_text().splitlines()) >= failures, "a run failed by itself"
    Path("failed").unlink()

    assert failures > 20, failures
    assert not old_claims & claims()
    cluster.assert_restored(MONDAY, before)


def check_starting_over(cluster: Cluster) -> None:
    print("-- a missing machine ends the wait, and only another file or --start-over deletes the claims again")
    before = stateful_set()
    for arguments in [[TUESDAY], [MONDAY, "--start-over"]]:
        cluster.unscheduled = "quorate-2"
        code, output = cluster.restore(MONDAY, "--yes", "--timeout=40")
        assert code == 1 and "waiting until all members are ready" in output and "not finished" in output, output

        unfinished = claims()
        assert "Not confirmed" in cluster.restore(*arguments, reply="")[1]
        cluster.unscheduled = ""
        cluster.loaded.clear()
        assert cluster.restore(*arguments)[0] == 0
        assert not unfinished & claims()
        cluster.assert_restored(arguments[0], before)


def main() -> None:
    quorate = Path(sys.argv[1]).resolve()
    with control_plane(gates=sys.argv[2]):
        cluster = Cluster(quorate)
        run("kubectl apply --filename manifests")
        wait_until(lambda: cluster.play() == 3)

        check_guards(cluster)
        check_restore(cluster)
        check_failures(cluster)
        check_starting_over(cluster)


if __name__ == "__main__":
    main()
