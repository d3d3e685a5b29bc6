"""Each node's memory and disk over time, and whether they level off.

A restart hides a leak of memory, so the verdict rests on the last stretch of the run, in which no process ends. Its
second and its last quarter are compared; the first is the warm-up.

- Memory (anonymous resident pages): the median may grow by `MEMORY_GROWTH_MAX`.
- Disk (all files of the data directory): the peak may grow by `DISK_GROWTH_MAX`. During the whole run, also while a
  replica is down, it stays below `DISK_MAX`.

The allowances are fixed, so a longer run finds a smaller leak. The verdict says how small.
"""

import contextlib
import re
import statistics
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from cluster import Cluster, Node
from tasks import Failure, spawn

MIB = 1 << 20
MEMORY_GROWTH_MAX = 6 * MIB
DISK_GROWTH_MAX = 6 * MIB
# Ten times SNAPSHOT_EVERY_BYTES of log while a snapshot is sent, the WAL and three snapshots, with a margin.
DISK_MAX = 40 * MIB
SNAPSHOTS_MIN = 3
INTERVAL_S = 0.5


class Sample(NamedTuple):
    at_s: float
    writes: int
    pid: int
    memory_bytes: int
    disk_bytes: int
    snapshot_written_ns: int


class Trend(NamedTuple):
    memory_before: float
    memory_after: float
    disk_before: int
    disk_after: int
    disk_peak: int
    snapshots: int
    writes_between: float


class Resources:
    def __init__(self, cluster: Cluster, writes: Callable[[], int]) -> None:
        self._writes = writes
        self._samples: dict[Node, list[Sample]] = {node: [] for node in cluster.nodes}
        self._stop = threading.Event()
        self._thread = spawn(self._run)
        self._steady_from_s = 0.0

    def restarts_are_over(self) -> None:
        self._steady_from_s = time.monotonic()

    def stop(self, file: Path) -> None:
        self._stop.set()
        self._thread.join()
        rows = [(node.name, *sample) for node, samples in self._samples.items() for sample in samples]
        file.write_text("".join(",".join(map(str, row)) + "\n" for row in [("node", *Sample._fields), *rows]))

    def trend(self, node: Node) -> Trend:
        steady = [sample for sample in self._samples[node] if sample.at_s >= self._steady_from_s]
        assert len({sample.pid for sample in steady}) == 1, f"{node.name} was restarted"
        quarter = len(steady) // 4
        before, after = steady[quarter : 2 * quarter], steady[-quarter:]
        return Trend(
            memory_before=statistics.median(sample.memory_bytes for sample in before),
            memory_after=statistics.median(sample.memory_bytes for sample in after),
            disk_before=max(sample.disk_bytes for sample in before),
            disk_after=max(sample.disk_bytes for sample in after),
            disk_peak=max(sample.disk_bytes for sample in self._samples[node]),
            snapshots=len({sample.snapshot_written_ns for sample in steady}) - 1,
            writes_between=after[quarter // 2].writes - before[quarter // 2].writes,
        )

    def check_level(self) -> str:
        trends = {node.name: self.trend(node) for node in self._samples}
        problems = [f"{name}: {problem}" for name, trend in trends.items() for problem in _problems(trend)]
        if problems:
            raise Failure("; ".join(problems))
        writes = min(trend.writes_between for trend in trends.values())
        return (
            f"level across {writes:.0f} writes: a leak of {MEMORY_GROWTH_MAX / writes:.0f} bytes of memory"
            f" or {DISK_GROWTH_MAX / writes:.0f} of disk per write exceeds the allowance"
        )

    def _run(self) -> None:
        while not self._stop.wait(INTERVAL_S):
            for node, samples in self._samples.items():
                if sample := self._sample(node):
                    samples.append(sample)

    def _sample(self, node: Node) -> Sample | None:
        """None if the process is gone."""
        if (process := node.process) is None:
            return None
        try:
            status = Path(f"/proc/{process.pid}/status").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return None
        if (resident := re.search(r"^RssAnon:\s+(\d+) kB", status, re.MULTILINE)) is None:
            return None
        files = {}
        for file in node.data.rglob("*"):
            # A new snapshot is renamed at any moment.
            with contextlib.suppress(FileNotFoundError):
                files[file.name] = file.stat()
        disk = sum(file.st_size for file in files.values())
        written = files["snapshot"].st_mtime_ns if "snapshot" in files else 0
        return Sample(time.monotonic(), self._writes(), process.pid, int(resident[1]) << 10, disk, written)


def _problems(trend: Trend) -> list[str]:
    limits = [
        ("memory has grown by", trend.memory_after - trend.memory_before, MEMORY_GROWTH_MAX),
        ("the disk has grown by", trend.disk_after - trend.disk_before, DISK_GROWTH_MAX),
        ("the disk has held", trend.disk_peak, DISK_MAX),
    ]
    problems = [f"{what} {size / MIB:.1f} MiB (limit {most // MIB})" for what, size, most in limits if size > most]
    if trend.snapshots < SNAPSHOTS_MIN:
        problems.append(f"only {trend.snapshots} snapshots since the last restart, of {SNAPSHOTS_MIN} needed")
    return problems
