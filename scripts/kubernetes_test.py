#!/usr/bin/env python3
"""Follows docs/kubernetes.md on a real Kubernetes cluster, while a client writes through the Service.

    scripts/kubernetes_test.py --context kind-kind --image quorate:test

Each set of manifests gets a new namespace, which is deleted afterwards, and nothing outside it is changed.
The cluster needs four machines that take pods, a default storage class, and the image. This machine needs
kubectl, openssl, and `quorate` on the PATH or in QUORATE_BIN. Run it once on a cluster that has the feature gate
MaxUnavailableStatefulSet on, because the controller then replaces pods differently.
"""

import argparse
import base64
import http.client
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
PAGE = (ROOT / "docs/kubernetes.md").read_text()
MEMBERS = "--selector=app.kubernetes.io/name=quorate"
PODS = ["quorate-0", "quorate-1", "quorate-2"]
TIMEOUT_S = 300
# Each write starts kubectl and a process in a pod, so the writer would otherwise take a whole core.
WRITE_INTERVAL_S = 1

STARTED = time.monotonic()
INTERRUPTED = threading.Event()


class Failed(Exception):
    """A command failed, or the cluster does not behave as the page says."""


def check(holds: object, problem: str) -> None:
    if not holds:
        raise Failed(problem)


def check_fails(result: subprocess.CompletedProcess[str], reason: str) -> None:
    """Goes by the message: `kubectl exec` may fail for other reasons, and may lose a command's exit code."""
    check(reason in result.stderr, f"expected a failure with {reason!r}: {result}")


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        check(time.monotonic() < deadline, f"timed out waiting until {what}")
        check(not INTERRUPTED.wait(0.5), "interrupted")


def block(heading: str, number: int = 0) -> str:
    """Returns one `sh` block of a section of the page."""
    sections = re.split(r"^#+ (.*)\n", PAGE, flags=re.MULTILINE)
    blocks: list[str] = re.findall(r"```sh\n(.*?)```", sections[sections.index(heading) + 1], re.DOTALL)
    return blocks[number]


class Namespace:
    """A new namespace, and an operator's directory whose kubeconfig has it as its only context."""

    def __init__(self, options: argparse.Namespace, kind: str, cleanup: ExitStack) -> None:
        self.name = f"quorate-test-{kind}-{secrets.token_hex(4)}"
        self.image: str = options.image
        self.has_tls = kind == "tls"
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))

        # The page's commands name no context, and the user's current one may change while they run.
        view = ["kubectl", "config", "view", "--minify", "--flatten", f"--context={options.context}"]
        (self.directory / "kubeconfig").write_bytes(subprocess.check_output(view))
        (self.directory / "bin").mkdir()
        (self.directory / "bin/quorate").symlink_to(options.quorate)
        self._environment = os.environ | {
            "KUBECONFIG": str(self.directory / "kubeconfig"),
            "PATH": f"{self.directory / 'bin'}:{os.environ['PATH']}",
        }
        self.kubectl("config", "set-context", "--current", f"--namespace={self.name}")

        # This fails if the namespace exists, so that only one of our own is ever deleted.
        self.kubectl("create", "namespace", self.name)
        cleanup.callback(self.kubectl, "delete", "namespace", self.name, "--wait=false")

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - STARTED:4.0f} s  {self.name}: {text}", flush=True)

    def step(self, text: str) -> None:
        check(not INTERRUPTED.is_set(), "interrupted")
        self.say(text)

    @contextmanager
    def start(self, *command: str) -> Iterator[subprocess.Popen[str]]:
        """Starts a command in a process group of its own, which is killed if it outlasts the block."""
        with subprocess.Popen(
            command,
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def attempt(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        with self.start(*command) as process:
            stdout, stderr = process.communicate(stdin, timeout=TIMEOUT_S)
        return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)

    def run(self, *command: str, stdin: str = "") -> str:
        result = self.attempt(*command, stdin=stdin)
        check(result.returncode == 0, f"{' '.join(command)}\n{result.stdout}{result.stderr}")
        return result.stdout

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.run("kubectl", *arguments, stdin=stdin)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def quorate(self, pod: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.attempt("kubectl", "exec", pod, "--", "quorate", *arguments)

    def report(self, pod: str, command: str) -> Any:
        return json.loads(self.kubectl("exec", pod, "--", "quorate", command, "--json"))

    def follow(self, *blocks: str, stdin: str = "") -> str:
        """Runs blocks of the page in one shell, with the changes that the page tells a reader to make."""
        script = "".join(blocks).replace("namespace=default", f"namespace={self.name}")
        if self.has_tls:
            script = script.replace("--filename contrib/kubernetes", "--kustomize contrib/kubernetes-tls")
        return self.run("bash", "-euo", "pipefail", "-c", script, stdin=stdin)

    def copy_manifests(self, revision: str | None = None, image: str | None = None) -> None:
        """Replaces the operator's manifests by those of a git revision, or of the working tree."""
        shutil.rmtree(self.directory / "contrib", ignore_errors=True)
        paths = ["contrib/kubernetes", "contrib/kubernetes-tls"]
        if revision:
            self.run("git", "-C", str(ROOT), "archive", f"--output={self.directory}/old.tar", revision, *paths)
            self.run("tar", "-xf", "old.tar")
        else:
            for path in paths:
                shutil.copytree(ROOT / path, self.directory / path)

        self.edit(r"image: .*", f"image: {image or self.image}")

    def edit(self, pattern: str, replacement: str) -> None:
        file = self.directory / "contrib/kubernetes/statefulset.yaml"
        text, count = re.subn(pattern, replacement, file.read_text())
        check(count == 1, f"statefulset.yaml has {count} matches of {pattern}")
        file.write_text(text)

    def set_size(self, size: int) -> None:
        self.edit(r"replicas: \d+", f"replicas: {size}")
        self.edit(r'(name: EXPECT_NODES\s+value:) "\d+"', rf'\1 "{size}"')

    def identities(self, kind: str) -> set[str]:
        """Returns the UIDs of the members' pods or claims."""
        return {item["metadata"]["uid"] for item in self.get(kind, MEMBERS)["items"]}

    def wait_for_voters(self, size: int) -> None:
        """Waits until exactly that many pods are ready, and they are the members, and all vote."""

        def are_ready() -> bool:
            pods = self.get("pods", MEMBERS)["items"]
            return len(pods) == size and all(is_ready(pod) for pod in pods)

        def all_vote() -> bool:
            members = self.report("quorate-0", "members")["members"]
            kinds = sorted((member["node_id"], member["kind"]) for member in members)
            return kinds == [(f"quorate-{n}", "voter") for n in range(size)]

        wait_until(f"{size} pods are ready", are_ready)
        wait_until(f"{size} members vote", all_vote)

    def security(self) -> list[Any]:
        """Returns what each of three members says about its certificates and tokens."""
        return [self.report(pod, "health")["security"] for pod in PODS]

    def diagnosis(self) -> str:
        pods = self.attempt("kubectl", "get", "pods,pvc", "--output=wide")
        logs = self.attempt("kubectl", "logs", MEMBERS, "--prefix", "--tail=30")
        return pods.stdout + logs.stdout


def is_ready(pod: Any) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def deploy_client(namespace: Namespace, scheme: str = "https") -> str:
    """Starts a pod, and returns its name.

    It mounts the cluster token's secret. With TLS, it has that scheme and the application's current credentials.
    """
    name = f"client-{secrets.token_hex(4)}"
    files = {"CA": "certs/ca.pem", "CERT": "certs/app.pem", "KEY": "certs/app.key", "TOKEN_FILE": "app.token"}
    secret = "quorate"
    variables = {"URL": "http://quorate:5000", "TOKEN_FILE": "/client/cluster-token"}
    if namespace.has_tls:
        secret = name
        sources = [f"--from-file={setting}={file}" for setting, file in files.items()]
        namespace.kubectl("create", "secret", "generic", secret, *sources)
        variables = {"URL": f"{scheme}://quorate:5000"} | {setting: f"/client/{setting}" for setting in files}

    container = {
        "name": "client",
        "image": namespace.image,
        # The image has no `sleep`. This waits for input that never comes.
        "args": ["backup", "verify", "-"],
        "stdin": True,
        "env": [{"name": f"QUORATE_{setting}", "value": value} for setting, value in variables.items()],
        "volumeMounts": [{"name": "client", "mountPath": "/client"}],
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": "client", "secret": {"secretName": secret}}],
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 1,
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    namespace.kubectl("create", "--filename=-", stdin=json.dumps(pod))
    namespace.kubectl("wait", f"pod/{name}", "--for=condition=Ready", f"--timeout={TIMEOUT_S}s")
    return name


class Writer:
    """Writes new keys through the Service, from the pod `client`. It never repeats a failed command."""

    def __init__(self, namespace: Namespace, cleanup: ExitStack) -> None:
        self.client = deploy_client(namespace)
        self.acknowledged: list[int] = []
        self._namespace = namespace
        self._failures: list[str] = []
        self._discarded: set[int] = set()
        self._stop = threading.Event()

        self._wait_for_service()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()
        cleanup.callback(self._thread.join)
        cleanup.callback(self._stop.set)

    def _write(self) -> None:
        number = 0
        while not self._stop.wait(WRITE_INTERVAL_S):
            number += 1
            result = self._namespace.quorate(self.client, "put", f"written/{number}", str(number))
            if result.stdout.startswith("stored"):
                self.acknowledged.append(number)
            else:
                self._failures.append(f"{time.monotonic() - STARTED:.0f} s: {result.stderr.strip()}")

    def _wait_for_service(self) -> None:
        ready = ["health", "--ready", "--wait", "1m"]
        self._namespace.kubectl("exec", self.client, "--", "quorate", *ready)

    def wait_for_writes(self) -> None:
        """Waits for a write that began after this call. The first to end may have begun before it."""
        count = len(self.acknowledged) + 2
        wait_until("writes succeed", lambda: len(self.acknowledged) >= count)

    def verify(self) -> None:
        """Checks that writes go on, that none has failed, and that every acknowledged one is stored."""
        self.wait_for_writes()
        check(not self._failures, "writes failed:\n" + "\n".join(self._failures))

        expected = set(self.acknowledged) - self._discarded
        export = self._namespace.kubectl("exec", self.client, "--", "quorate", "export")
        stored = {row["key"]: row["value"] for row in map(json.loads, export.splitlines()) if "key" in row}
        lost = sorted(number for number in expected if stored.get(f"written/{number}") != number)
        check(not lost, f"acknowledged writes are lost: {lost}")

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Lets writes fail within the block. Those that are acknowledged must still be kept."""
        self.verify()
        yield
        self._wait_for_service()
        self.wait_for_writes()
        self._failures.clear()

    def discard_since(self, count: int) -> None:
        """Stops expecting the writes that followed the first `count`, because a restore has dropped them."""
        self._discarded.update(self.acknowledged[count:])


def check_settings(namespace: Namespace) -> None:
    # Warnings about settings, such as likely typos, follow the table after an empty line.
    settings = namespace.kubectl("exec", "quorate-0", "--", "quorate", "serve", "--print-settings")
    check("\n\n" not in settings, settings)


def check_browsers(namespace: Namespace) -> None:
    namespace.step("browsers may use the Service's name, and no other")
    with namespace.start("kubectl", "port-forward", "--address=127.0.0.1", "quorate-0", ":5000") as forward:
        assert forward.stdout
        port = int(re.findall(r"127\.0\.0\.1:(\d+)", forward.stdout.readline())[0])

        for host, expected in [(f"quorate.{namespace.name}.svc.cluster.local", 200), ("other.example", 403)]:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
            connection.request("GET", "/", headers={"host": host, "accept-language": "en"})
            response = connection.getresponse()
            response.read()
            connection.close()
            check(response.status == expected, f"{host} got {response.status}")


def check_closed(namespace: Namespace, writer: Writer) -> None:
    namespace.step("clients need the cluster token, which commands in a member's pod have")
    check_fails(namespace.quorate(writer.client, "get", "written/1", "--token="), "unauthorized")
    check_fails(namespace.quorate(writer.client, "put", "a", "1", "--token="), "unauthorized")
    namespace.kubectl("exec", "quorate-0", "--", "quorate", "put", "a", "1")


def check_credentials(namespace: Namespace, writer: Writer) -> None:
    for secret in namespace.get("secrets")["items"]:
        check(not any(key.endswith("ca.key") for key in secret["data"]), "a secret has the key of a CA")

    namespace.step("clients need a certificate and a token, and may use each name of the Service")
    for host in ["quorate", f"quorate.{namespace.name}.svc", f"quorate.{namespace.name}.svc.cluster.local"]:
        namespace.kubectl("exec", writer.client, "--", "quorate", "put", "a", "1", f"--url=https://{host}:5000")

    check_fails(namespace.quorate(writer.client, "put", "a", "1", "--token="), "unauthorized")
    check_fails(namespace.quorate(writer.client, "put", "a", "1", "--cert=", "--key="), "CertificateRequired")


def roll_out(namespace: Namespace, writer: Writer, size: int) -> None:
    before = namespace.identities("pods")
    namespace.follow(block("Roll out a change"))
    namespace.wait_for_voters(size)
    check(not before & namespace.identities("pods"), "a pod was not replaced")
    writer.verify()


def upgrade(namespace: Namespace, writer: Writer) -> None:
    namespace.step("roll out this tree's manifests, with a changed setting")
    namespace.copy_manifests()
    namespace.edit(r"(name: WRITE_TIMEOUT\s+value:) .*", r"\1 3001ms")
    roll_out(namespace, writer, 3)


def delete_pods(namespace: Namespace, writer: Writer) -> None:
    namespace.step("delete the leader's pod")
    (leader,) = [pod for pod in PODS if namespace.report(pod, "health")["role"] == "leader"]
    namespace.kubectl("delete", "pod", leader)
    namespace.wait_for_voters(3)

    namespace.step("delete all pods")
    with writer.outage():
        namespace.kubectl("delete", "pods", MEMBERS)
        namespace.wait_for_voters(3)
    writer.verify()


def grow_and_shrink(namespace: Namespace, writer: Writer) -> None:
    namespace.step("grow to four members")
    namespace.set_size(4)
    roll_out(namespace, writer, 4)

    namespace.step("shrink to three members")
    namespace.follow(block("Grow and shrink"))
    namespace.wait_for_voters(3)
    check(len(namespace.identities("pvc")) == 3, "the removed member's claim is left")
    namespace.set_size(3)
    roll_out(namespace, writer, 3)


def rotate_cluster_token(namespace: Namespace, writer: Writer) -> None:
    def token() -> str:
        return base64.b64decode(namespace.get("secret/quorate")["data"]["cluster-token"]).decode()

    namespace.step("rotate the cluster token")
    old = token()
    # An annotation saves the two minutes that a reader waits for the clients' kubelets.
    update_client = f'kubectl annotate pod {writer.client} --overwrite uploaded="$(date +%s)" && sleep 10\n'
    namespace.follow(block("Rotate", 0), block("Rotate", 1), update_client, block("Rotate", 2))
    new = token()

    for pod in PODS:
        check_fails(namespace.quorate(pod, "backup", "-", f"--token={old}"), "unauthorized")
        namespace.kubectl("exec", pod, "--", "quorate", "backup", "-", f"--token={new}")
    writer.verify()


def rotate_cas(namespace: Namespace, writer: Writer) -> None:
    functions = block("With TLS and tokens", 1) + block("Rotate", 0)
    first_client = writer.client
    pods = namespace.identities("pods")

    for number, title in enumerate(["trust new CAs", "renew the certificates", "drop the old CAs"], 3):
        namespace.step(title)
        namespace.follow(functions, block("Rotate", number))

        # Without waiting, because a reader goes on to the next step at once.
        members = namespace.security()
        is_uniform = all(member["digests"] == members[0]["digests"] for member in members)
        check(is_uniform and not any(member["problems"] for member in members), f"the pods differ: {members}")
        writer.client = deploy_client(namespace)
        writer.verify()

    # This client trusts the new CA, so only the members can reject it.
    ca = (namespace.directory / "certs/ca.pem").read_text()
    put = ["kubectl", "exec", "--stdin", first_client, "--", "quorate", "put", "a", "1", "--ca=/dev/stdin"]
    check_fails(namespace.attempt(*put, stdin=ca), "received fatal alert")
    check(namespace.identities("pods") == pods, "a pod was replaced")


def replace_client_token(namespace: Namespace, writer: Writer) -> None:
    namespace.step("replace the application's token")
    functions = block("With TLS and tokens", 1) + block("Rotate", 0)
    old_client = writer.client
    namespace.follow(functions, "quorate token rotate --file tokens --name app > app.token && upload && deliver")
    writer.client = deploy_client(namespace)
    writer.verify()

    namespace.follow(functions, "quorate token revoke --file tokens --name app --old && upload && deliver")
    check_fails(namespace.quorate(old_client, "put", "a", "1"), "unauthorized")
    writer.verify()


def interrupt_restore(namespace: Namespace, step: str) -> None:
    """Confirms a restore, and kills it when it announces that step."""
    with namespace.start("bash", "-c", f"exec 2>&1; {block('Restore')}") as script:
        assert script.stdin and script.stdout
        print(namespace.name, file=script.stdin, flush=True)

        output = ""
        while step not in output:
            line = script.stdout.readline()
            check(line, f"the restore ended before {step!r}:\n{output}")
            output += line


def check_restore_guards(namespace: Namespace) -> None:
    namespace.step("a truncated backup, or a wrong reply, deletes nothing")
    claims = namespace.identities("pvc")
    pods = namespace.identities("pods")
    file = namespace.directory / "monday.backup"
    intact = file.read_bytes()

    file.write_bytes(intact[: len(intact) // 2])
    check_fails(namespace.attempt("bash", "-c", block("Restore"), stdin=namespace.name), "could not be verified")
    file.write_bytes(intact)
    check_fails(namespace.attempt("bash", "-c", block("Restore"), stdin="yes"), "Not confirmed")

    check(namespace.identities("pvc") == claims, "a claim was deleted")
    check(namespace.identities("pods") == pods, "a pod was stopped")
    check(namespace.get("statefulset/quorate")["spec"]["replicas"] > 0, "the pods are stopping")


def restore(namespace: Namespace, command: str, old_claims: set[str]) -> None:
    namespace.step("restore")
    output = namespace.follow(command, stdin=namespace.name)
    check(f"Namespace: {namespace.name}" in output, f"the namespace is not named: {output}")
    namespace.wait_for_voters(3)
    check(not old_claims & namespace.identities("pvc"), "an old claim is left")

    # With these left as they were, a member that loses its claim would form a second cluster.
    for pod in namespace.get("pods", MEMBERS)["items"]:
        settings = {variable["name"]: variable.get("value") for variable in pod["spec"]["containers"][0]["env"]}
        is_reset = settings["PEERS"] and settings["EXPECT_NODES"] and "RESTORE_FROM" not in settings
        check(is_reset, f"the settings of the restore are left: {settings}")


def restore_backup(namespace: Namespace, writer: Writer) -> None:
    namespace.step("back up")
    backed_up = len(writer.acknowledged)
    claims = namespace.identities("pvc")
    namespace.follow(block("Back up"))
    namespace.kubectl("exec", writer.client, "--", "quorate", "put", "tuesday", "1")
    check_restore_guards(namespace)

    with writer.outage():
        namespace.step("interrupt a restore when no pod and no claim is left")
        interrupt_restore(namespace, "Copying the backup")
        writer.discard_since(backed_up)

        namespace.step("interrupt it again, and let the restored member acknowledge writes")
        interrupt_restore(namespace, "Restarting quorate-0")
        # The script may have begun to stop the member.
        namespace.kubectl("scale", "statefulset/quorate", "--replicas=1")
        writer.wait_for_writes()
        restore(namespace, block("Restore"), claims)
    writer.verify()
    keys = namespace.kubectl("exec", writer.client, "--", "quorate", "export")
    check('"written/1"' in keys and '"tuesday"' not in keys, "a write after the backup is not discarded")


def recover_lost_majority(namespace: Namespace, writer: Writer) -> None:
    namespace.step("lose the majority, during a rollout")
    backed_up = len(writer.acknowledged)
    namespace.kubectl("exec", "quorate-0", "--", "quorate", "health", "--sync", "5s")

    with writer.outage():
        # An interrupted rollout.sh leaves this strategy.
        patch = {"spec": {"replicas": 1, "updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
        namespace.kubectl("patch", "statefulset/quorate", "--type=merge", f"--patch={json.dumps(patch)}")
        wait_until("the survivor is not ready", lambda: not is_ready(namespace.get("pod/quorate-0")))
        namespace.kubectl("exec", "quorate-0", "--", "quorate", "health")
        wait_until("the Service refuses", lambda: "refused" in namespace.quorate(writer.client, "health").stderr)
        check(namespace.attempt("bash", "-c", block("Back up")).returncode != 0, "a stale backup succeeded")

        namespace.follow(block("Recover from a lost majority", 0))
        writer.discard_since(backed_up)
        restore(namespace, block("Recover from a lost majority", 1), namespace.identities("pvc"))
    writer.verify()


def secure_running_cluster(namespace: Namespace, writer: Writer) -> None:
    heading = "Secure a running cluster"
    namespace.step("require TLS between the members")
    namespace.follow(block("With TLS and tokens", 0), block("With TLS and tokens", 1), block(heading, 0))
    namespace.follow(block(heading, 1))

    namespace.step("add the file of tokens, and then move the client to its own")
    namespace.follow(block(heading, 2))
    namespace.has_tls = True
    writer.client = deploy_client(namespace, scheme="http")

    namespace.step("require TLS of clients")
    with writer.outage():
        writer.client = deploy_client(namespace)
        namespace.follow(block(heading, 3))
    namespace.wait_for_voters(3)
    writer.verify()
    check_credentials(namespace, writer)


def test_plain(namespace: Namespace, cleanup: ExitStack) -> Writer:
    namespace.follow(block("Kubernetes"))
    namespace.wait_for_voters(3)
    writer = Writer(namespace, cleanup)

    upgrade(namespace, writer)
    check_settings(namespace)
    check_closed(namespace, writer)
    check_browsers(namespace)
    grow_and_shrink(namespace, writer)
    rotate_cluster_token(namespace, writer)
    recover_lost_majority(namespace, writer)
    secure_running_cluster(namespace, writer)
    return writer


def test_tls(namespace: Namespace, cleanup: ExitStack) -> Writer:
    namespace.follow(*(block("With TLS and tokens", number) for number in range(3)))
    namespace.wait_for_voters(3)
    writer = Writer(namespace, cleanup)

    upgrade(namespace, writer)
    check_settings(namespace)
    check_credentials(namespace, writer)
    rotate_cluster_token(namespace, writer)
    rotate_cas(namespace, writer)
    replace_client_token(namespace, writer)
    delete_pods(namespace, writer)
    restore_backup(namespace, writer)
    return writer


TESTS = {"plain": test_plain, "tls": test_tls}


def passes(options: argparse.Namespace, kind: str) -> bool:
    with ExitStack() as cleanup:
        namespace = Namespace(options, kind, cleanup)
        try:
            namespace.step("start")
            namespace.copy_manifests(options.upgrade_from, options.old_image)
            writer = TESTS[kind](namespace, cleanup)
        except Exception:
            namespace.say(f"FAILED\n{namespace.diagnosis()}{traceback.format_exc()}")
            return False

        namespace.say(f"passed, with {len(writer.acknowledged)} acknowledged writes")
        return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--context", required=True, help="the kubectl context of the cluster")
    parser.add_argument("--image", required=True, help="the image of quorate, as the cluster knows it")
    parser.add_argument("--upgrade-from", metavar="REVISION", help="start with this git revision's manifests")
    parser.add_argument("--old-image", metavar="IMAGE", help="start with this image, and roll out --image")
    parser.add_argument("--only", choices=TESTS, help="test one set of manifests, instead of both at once")
    options = parser.parse_args()

    # kubectl takes an empty name for the current context.
    if not options.context:
        parser.error("--context is empty")
    quorate = shutil.which(os.environ.get("QUORATE_BIN", "quorate"))
    if quorate is None:
        parser.error("found no quorate: put it on the PATH, or set QUORATE_BIN")
    options.quorate = Path(quorate).resolve()

    # The threads end at their next step, and delete their namespaces.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: INTERRUPTED.set())
    with ThreadPoolExecutor() as pool:
        results = [pool.submit(passes, options, kind) for kind in ([options.only] if options.only else TESTS)]
    return 0 if all(result.result() for result in results) else 1


if __name__ == "__main__":
    sys.exit(main())
