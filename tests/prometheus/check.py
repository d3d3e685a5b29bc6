#!/usr/bin/env python3
"""Tests contrib/prometheus and contrib/grafana: with promtool, then with a real Prometheus that watches a cluster of each mode.

    tests/prometheus/check.py QUORATE

QUORATE is the program. scripts/prometheus_test.sh finds what this needs, and calls it. A check is a function, and its name is the property
that it holds. They run in the order in which they are written: the last ones break the clusters.
"""
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from cluster import Cluster, free_ports
from secured import SecuredCluster

RULES = Path("contrib/prometheus/rules.yml")
PANELS = json.loads(Path("contrib/grafana/quorate.json").read_text())["panels"]
# What must go wrong in each mode when more nodes are killed than it can lose.
ALERTS_OF_OUTAGE = {
    "quorum": {"QuorateNodeDown", "QuorateNoQuorum", "QuorateWritesRefused"},
    "raft": {"QuorateNodeDown", "QuorateNoLeader"},
}
# These also tell how busy the machine is that runs the test.
ALERTS_OF_LATENCY = {"QuorateWritesSlow", "QuorateCommitsSlow", "QuorateDiskSlow", "QuorateQuorumTimeouts", "QuorateReadsStale"}
CHECKS = []


def check(test):
    CHECKS.append(test)
    return test


class Prometheus:
    """Collects from the clusters every second, with the configuration and the rules of contrib/."""

    def __init__(self, clusters, secured=None):
        self.folder = tempfile.TemporaryDirectory(prefix="quorate-prometheus-")
        shutil.copy(RULES, self.folder.name)
        config = RULES.with_name("prometheus.yml").read_text().replace("15s", "1s")
        targets = [{"labels": {"cluster": mode}, "targets": [f"127.0.0.1:{node.port}" for node in cluster.nodes]}
                   for mode, cluster in clusters.items()]
        if secured:
            config = re.sub(r"#(?=\w)|credentials: local-only", "", config)
            shutil.copy(secured.settings["QUORATE_CA"], self.folder.name)
            Path(self.folder.name, "prometheus.token").write_text(secured.new_token("prometheus", "--role", "read") + "\n")
            targets = [{"labels": {"cluster": "secured"}, "targets": [url.removeprefix("https://") for url in secured.urls]}]
        # JSON is YAML too.
        config = config.split("static_configs:")[0] + "static_configs: " + json.dumps(targets)
        Path(self.folder.name, "prometheus.yml").write_text(config)
        address = f"127.0.0.1:{free_ports(1)[0]}"
        self.url = f"http://{address}/api/v1/"
        # The kernel ends it if this process is killed.
        self.process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
             f"--web.listen-address={address}", "--log.level=error"], cwd=self.folder.name, stdin=subprocess.DEVNULL)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.folder.cleanup()

    def get(self, path, **parameters):
        with urllib.request.urlopen(f"{self.url}{path}?{urllib.parse.urlencode(parameters)}", timeout=5) as answer:
            return json.load(answer)["data"]

    def has_data(self, expression):
        samples = self.get("query", query=expression)["result"]
        return any(sample["value"][1] != "NaN" for sample in samples)

    def rules(self, kind):
        return [rule for group in self.get("rules", type=kind)["groups"] for rule in group["rules"]]

    def alerts(self, mode):
        """Those that are pending or fire, by name."""
        alerts = self.get("alerts")["alerts"]
        return {alert["labels"]["alertname"]: alert for alert in alerts if alert["labels"]["cluster"] == mode}


def await_none(find, seconds):
    """Waits until `find` finds nothing wrong. Errors of a Prometheus that is still starting count as something wrong."""
    end = time.monotonic() + seconds
    while True:
        try:
            wrong = find()
        except OSError as error:
            wrong = error
        if not wrong:
            return
        assert time.monotonic() < end, wrong
        time.sleep(0.5)


def promtool(*arguments, stdin=None):
    done = subprocess.run(["promtool", *arguments], input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


# ---- The files

@check
def configuration_and_rules_are_valid(prometheus, clusters):
    promtool("check", "config", str(RULES.with_name("prometheus.yml")))


@check
def each_alert_fires_when_it_should(prometheus, clusters):
    tests = RULES.with_name("rules_test.yml")
    promtool("test", "rules", str(tests))
    names = re.findall(r"alert: (\w+)", RULES.read_text())
    untested = [name for name in names if name not in tests.read_text()]
    assert names and not untested, untested


@check
def each_alert_has_advice_that_leads_to_the_manual(prometheus, clusters):
    alerts = RULES.read_text().split("- alert: ")[1:]
    without = [alert.split()[0] for alert in alerts if not re.search(r"description: >-(\n {12}.*)*docs/[\w-]+\.md#", alert)]
    assert alerts and not without, without


@check
def metrics_follow_the_conventions(prometheus, clusters):
    for cluster in clusters.values():
        for node in cluster.nodes:
            with urllib.request.urlopen(f"{node.url}/metrics") as answer:
                promtool("check", "metrics", stdin=answer.read().decode())


@check
def every_recording_rule_has_data(prometheus, clusters):
    def without_data():
        rules = [rule["name"] for rule in prometheus.rules("record")]
        wanted = [f'{name}{{cluster="{mode}"}}' for name in rules for mode in clusters]
        return [each for each in wanted if not prometheus.has_data(each)] if wanted else "no rules"
    await_none(without_data, 15)


@check
def every_panel_has_data(prometheus, clusters):
    def without_data():
        return [f"{mode}: {panel['title']}: {target['expr']}"
                for mode in clusters for panel in PANELS for target in panel.get("targets", [])
                if is_for(panel, mode) and not prometheus.has_data(filled_in(target["expr"], mode))]
    await_none(without_data, 30)


def is_for(panel, mode):
    only = re.match(r"Only in (\w+) mode", panel.get("description", ""))
    return not only or only[1] == mode


def filled_in(expression, mode):
    """With the variables of the dashboard."""
    return expression.replace("$job", "quorate").replace("$cluster", mode).replace("$__rate_interval", "5s")


@check
def no_alert_is_raised_without_need(prometheus, clusters):
    raised = {mode: prometheus.alerts(mode).keys() - ALERTS_OF_LATENCY for mode in clusters}
    assert not any(raised.values()), raised


# ---- Clusters that have lost too many nodes

@check
def an_outage_raises_its_alerts(prometheus, clusters):
    for node in clusters["quorum"].nodes[-3:]:
        node.kill()
    leader = clusters["raft"].leader()
    others = [node for node in clusters["raft"].nodes if node is not leader]
    for node in (leader, others[0]):
        node.kill()

    def missing():
        return {mode: names for mode, wanted in ALERTS_OF_OUTAGE.items() if (names := wanted - prometheus.alerts(mode).keys())}
    await_none(missing, 15)
    texts = [text for mode in clusters for alert in prometheus.alerts(mode).values() for text in alert["annotations"].values()]
    # What Prometheus writes for a template that fails, or a label that is not there.
    broken = [text for text in texts if re.search("<error|<no value>|cluster  ", text)]
    assert texts and not broken, broken


@check
def every_metric_of_an_alert_exists(prometheus, clusters):
    selector = r"\b(?:up|[a-z:]*quorate_[a-z0-9_:]+)\b(?:{[^}]*})?"
    selectors = {each for rule in prometheus.rules("alert") for each in re.findall(selector, rule["query"])}
    # Refusals and the like have series only since the outage.
    unknown = [each for each in selectors if not prometheus.get("series", **{"match[]": each})]
    # The others need TLS and tokens, through which Prometheus collects with the lines that its file suggests.
    with SecuredCluster(clusters["quorum"].nodes[0].program, "quorum") as secured, Prometheus({}, secured) as collector:
        await_none(lambda: [each for each in unknown if not collector.get("series", **{"match[]": each})], 30)
        await_none(lambda: not collector.has_data("count(up == 1) == 3"), 30)
    assert selectors


def main(program):
    passed = 0
    with ExitStack() as stack:
        clusters = {mode: stack.enter_context(Cluster(program, mode, has_disks=True)) for mode in ("quorum", "raft")}
        prometheus = stack.enter_context(Prometheus(clusters))
        for test in CHECKS:
            begun = time.monotonic()
            try:
                test(prometheus, clusters)
                passed += 1
                verdict = "ok"
            except Exception as error:  # whatever it is, the next check runs
                verdict = f"FAILED: {type(error).__name__}: {str(error)[:2000]}"
            print(f"{test.__name__}  {time.monotonic() - begun:.1f} s  {verdict}", flush=True)
    failed = len(CHECKS) - passed
    print(f"prometheus: {passed} passed, {failed} failed")
    return failed > 0


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # So that the clusters and Prometheus are ended then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main(sys.argv[1]))
