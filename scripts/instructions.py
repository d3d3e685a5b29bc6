#!/usr/bin/env python3
"""Counts the user-space instructions per request at a quorum-mode leader with five followers, and fails above a budget.

Callgrind's counts repeat within a few percent on a busy machine, where times do not. Each figure is the difference
between runs of many and of few requests that last equally long. So the start-up cancels out, and so does work on a
timer, such as the hash check, whose share would grow with valgrind's slowness. It needs valgrind.

The nodes have no disks, because the number of fsync requests per write depends on the disk's speed.
"""

import argparse
import asyncio
import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from pathlib import Path
from typing import NamedTuple


class Work(NamedTuple):
    name: str
    is_write: bool
    clients: int
    requests: int
    budget: int
    # With a new idempotency key each time, as the client libraries write.
    is_idempotent: bool = False


# The budgets are those of the plain release build: about 4 % above its counts on a Xeon, which exceed an EPYC's.
WORK = [
    Work("read, 16 clients", False, 16, 8_000, 20_200),
    Work("write, 64 clients", True, 64, 8_000, 50_000),
    Work("write, 1 client", True, 1, 2_000, 130_000),
    Work("idempotent write, 64 clients", True, 64, 8_000, 70_000, is_idempotent=True),
]
KEYS = 100
# Fewer than the default, so that the leader soon evicts one for each new one, as a busy node does.
IDEMPOTENCY_KEYS = 8_192
# Valgrind slows the leader down fifty times.
PATIENT = {"WRITE_TIMEOUT": "30s", "HEARTBEAT_INTERVAL": "1s", "MIN_DELAY": "0", "MAX_DELAY": "0", "LOG": "error"}


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def request(work: Work, number: int) -> bytes:
    key = f"key-{number % KEYS}"
    head = "HTTP/1.1\r\nhost: 127.0.0.1\r\n"
    if not work.is_write:
        return f"GET /read?key={key} {head}\r\n".encode()

    if work.is_idempotent:
        head += f"idempotency-key: {uuid.uuid4().hex}\r\n"
    # The key history would skip a write that changes nothing.
    body = json.dumps({"key": key, "value": f"{number:064}"})
    return f"POST /write {head}content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()


async def load(port: int, work: Work, requests: int) -> None:
    numbers = iter(range(requests))

    async def client() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for number in numbers:
            writer.write(request(work, number))
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(re.findall(rb"content-length: (\d+)", head)[0]))
            if not head.startswith(b"HTTP/1.1 200"):
                raise RuntimeError(body.decode())
        writer.close()

    await asyncio.wait_for(asyncio.gather(*(client() for _ in range(work.clients))), 600)


def wait_until_ready(port: int) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for _ in range(600):
        with contextlib.suppress(OSError), opener.open(f"http://127.0.0.1:{port}/ready", timeout=2):
            return
        time.sleep(0.1)
    sys.exit("the leader is not ready")


def count(leader: int, directory: Path, port: int, work: Work, requests: int, seconds_min: float) -> tuple[int, float]:
    """Returns the instructions of a run, and its seconds."""
    subprocess.run(["callgrind_control", "--zero", str(leader)], capture_output=True, check=True)
    begun = time.monotonic()
    asyncio.run(load(port, work, requests))
    seconds = time.monotonic() - begun
    time.sleep(max(0, seconds_min - seconds))
    subprocess.run(["callgrind_control", "--dump", str(leader)], capture_output=True, check=True)
    newest = max(directory.iterdir(), key=lambda dump: dump.stat().st_mtime_ns)
    return int(re.findall(r"^(?:summary|totals): (\d+)", newest.read_text(), re.MULTILINE)[0]), seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="a release build; for --keep, one of the profile `profiling`")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="leave the profiles here, for callgrind_annotate")
    args = parser.parse_args()

    port, followers, is_over = free_port(), [free_port() for _ in range(5)], False
    with contextlib.ExitStack() as stack:
        directory = args.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def serve(tool: list[str], **settings: str) -> int:
            env = {"PATH": os.environ["PATH"], "DATA_DIR": ":memory:", **PATIENT, **settings}
            process = stack.enter_context(subprocess.Popen([*tool, args.binary, "serve"], env=env))
            stack.callback(process.kill)
            return process.pid

        for follower in followers:
            serve([], ROLE="follower", PORT=str(follower))
        callgrind = ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={directory}/callgrind.out"]
        leader = serve(
            callgrind,
            ROLE="leader",
            DURABILITY="memory",
            PORT=str(port),
            FOLLOWERS=",".join(f"127.0.0.1:{p}" for p in followers),
            IDEMPOTENCY_MAX=str(IDEMPOTENCY_KEYS),
        )
        wait_until_ready(port)
        asyncio.run(load(port, WORK[1], 2_000))
        for work in WORK:
            if work.is_idempotent:
                asyncio.run(load(port, work, IDEMPOTENCY_KEYS))
            many, seconds = count(leader, directory, port, work, work.requests, 0)
            few, _ = count(leader, directory, port, work, work.requests // 4, seconds)
            each = (many - few) / (work.requests - work.requests // 4)
            print(f"{work.name}: {each:,.0f} instructions; the budget is {work.budget:,}")
            is_over |= each > work.budget
    return int(is_over)


if __name__ == "__main__":
    sys.exit(main())
