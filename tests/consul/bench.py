"""Compares three raft members with three Consul servers, one cluster after the other. See scripts/consul_bench.sh."""

import argparse
import base64
import re
import resource
import select
import socket
import statistics
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import Cluster, http, run, until
from servers import consul_servers, get, output

CLIENTS, BLOCKING_QUERIES, VALUE_BYTES, ROUNDS = 64, 1000, 100, 3

# Each write has a new value, because both stores skip one that changes nothing.
LOAD = """
local method, keys, bytes, run, count
function init(arguments)
  method, keys, bytes, run, count = arguments[1], tonumber(arguments[2]), tonumber(arguments[3]), arguments[4], 0
end
function request()
  count = count + 1
  local path = "/v1/kv/key/" .. (count * 7919 % keys)
  if method == "GET" then return wrk.format(method, path .. "?consistent") end
  local value = run .. "-" .. count
  return wrk.format(method, path, nil, value .. string.rep("x", bytes - #value))
end
"""


def fill(leader, prefix, count):
    value = base64.b64encode(b"x" * VALUE_BYTES).decode()
    for first in range(0, count, 64):
        keys = (f"{prefix}{nth}" for nth in range(first, min(first + 64, count)))
        operations = [{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys]
        http.put(f"{leader.url}/v1/txn", json=operations).raise_for_status()


def resident_mib(node):
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) / 1024


@contextmanager
def blocking_queries(leader):
    index = http.get(f"{leader.url}/v1/kv/idle/?keys").headers["x-consul-index"]
    host, port = leader.address.split(":")
    responses = select.poll()
    with ExitStack() as connections:
        for nth in range(BLOCKING_QUERIES):
            connection = connections.enter_context(socket.create_connection((host, int(port))))
            connection.sendall(f"GET /v1/kv/idle/{nth}?index={index} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            responses.register(connection, select.POLLIN)
        # Neither their start nor their end belongs to a measurement.
        time.sleep(1)
        yield
        assert not responses.poll(0), "a blocking query has returned"
    time.sleep(1)


def measure(directory, nodes, leader, options):
    def rate(method):
        load = [method, str(options.keys), str(VALUE_BYTES), str(time.monotonic_ns())]
        wrk = ["wrk", "-t1", f"-c{CLIENTS}", f"-d{options.seconds}s", "--timeout=10s", "-s", "load.lua", leader.url]
        report = output(directory, *wrk, "--", *load).decode()
        assert "Non-2xx" not in report and "Socket errors" not in report, report
        return float(re.search(r"Requests/sec:\s*(\S+)", report)[1])

    (directory / "load.lua").write_text(LOAD)
    fill(leader, "key/", options.keys)
    for node in nodes:
        until(lambda node=node: get(f"{node.url}/v1/kv/key/{options.keys - 1}?stale"))
    memory = statistics.mean(map(resident_mib, nodes))
    fill(leader, "idle/", BLOCKING_QUERIES)
    rounds = []
    for _ in range(ROUNDS):
        reads, writes = rate("GET"), rate("PUT")
        with blocking_queries(leader):
            rounds.append((writes, reads, rate("PUT")))
    writes, reads, watched = zip(*rounds, strict=True)
    return {
        "writes/s": writes,
        "consistent reads/s": reads,
        f"writes/s with {BLOCKING_QUERIES:,} blocking queries": watched,
        f"resident MiB per node with {options.keys:,} keys": [memory],
    }


def cell(values):
    spread = f" ({min(values):,.0f} to {max(values):,.0f})" if len(values) > 1 else ""
    return f"{statistics.median(values):,.0f}{spread}"


def main():
    parser = argparse.ArgumentParser(prog="scripts/consul_bench.sh BINARY", description=__doc__)
    parser.add_argument("--directory", required=True, help="where the data goes; it must be on a disk")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=5, help="of each measurement")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        directory = Path(name).resolve()
        with Cluster("raft", directory, CONSUL_API=1, SYNCHRONOUS="full") as cluster:
            ours = measure(directory, cluster.nodes, cluster.leader(), options)
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        directory = Path(name).resolve()
        version = output(directory, "consul", "version").decode().splitlines()[0]
        with consul_servers(directory, size=3) as servers:
            address = http.get(f"{servers[0].url}/v1/status/leader").json()
            leader = next(server for server in servers if address.endswith(f":{server.ports['server']}"))
            theirs = measure(directory, servers, leader, options)

    print(f"{CLIENTS} clients at the leader, values of {VALUE_BYTES} bytes, median of {ROUNDS} × {options.seconds} s\n")
    print(f"| | {run('--version').stdout.strip()} | {version} | ratio |\n|---|---|---|---|")
    for row in ours:
        ratio = statistics.median(ours[row]) / statistics.median(theirs[row])
        print(f"| {row} | {cell(ours[row])} | {cell(theirs[row])} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
