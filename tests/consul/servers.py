"""Consul servers and other outside programs: on loopback, without update checks or the settings of the user."""

import json
import os
import signal
import subprocess
from contextlib import ExitStack, contextmanager, suppress

import httpx
from cluster import PATIENCE, free_port, http, until


def environment(directory, **settings):
    return {"PATH": os.environ["PATH"], "HOME": str(directory), "LANG": "C.UTF-8", "CHECKPOINT_DISABLE": "1"} | settings


def run(directory, *command, input=None, **settings):
    env = environment(directory, **settings)
    return subprocess.run(command, cwd=directory, env=env, input=input or b"", capture_output=True, timeout=PATIENCE)


def output(directory, *command, **options):
    result = run(directory, *command, **options)
    assert result.returncode == 0, (result.stdout + result.stderr).decode(errors="replace")
    return result.stdout


@contextmanager
def running(directory, name, *command, **settings):
    """Runs a program with its output in `name`.log. The end of the block kills its process group."""
    env, command = environment(directory, **settings), ["setpriv", "--pdeathsig", "KILL", *command]
    with (directory / f"{name}.log").open("a") as log:
        process = subprocess.Popen(
            command, cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
        )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def get(url, **options):
    """The response, if the server is up and returns 200."""
    with suppress(httpx.TransportError):
        response = http.get(url, **options)
        return response if response.status_code == 200 else None


class Consul:
    """A server that is named like the node of a `Cluster`."""

    def __init__(self, name):
        self.name, self.process = name, None
        self.ports = {port: free_port() for port in ("http", "server", "serf_lan")}
        self.address = f"127.0.0.1:{self.ports['http']}"
        self.url = f"http://{self.address}"

    def is_registered(self):
        """Sessions need the node's health check."""
        checks = get(f"{self.url}/v1/health/node/{self.name}")
        return checks and checks.json()


@contextmanager
def consul_servers(directory, size=1):
    """One server keeps its data in memory; more form a cluster on disks."""
    servers = [Consul(f"n{nth}") for nth in range(size)]
    with ExitStack() as processes:
        for server in servers:
            settings = {
                "node_name": server.name,
                "bind_addr": "127.0.0.1",
                "client_addr": "127.0.0.1",
                "ports": server.ports | {"dns": -1, "grpc": -1, "serf_wan": -1},
                "disable_update_check": True,
                "connect": {"enabled": False},
                "log_level": "warn",
                # We take any UTF-8 as a key, and Consul does with this option.
                "disable_http_unprintable_char_filter": True,
                "session_ttl_min": "1s",
                "limits": {"http_max_conns_per_client": 10000},
            }
            if size > 1:
                settings |= {
                    "bootstrap_expect": size,
                    "data_dir": server.name,
                    "retry_join": [f"127.0.0.1:{other.ports['serf_lan']}" for other in servers],
                    "retry_interval": "1s",
                }
            (directory / f"{server.name}.json").write_text(json.dumps(settings))
            command = ["consul", "agent", "-server" if size > 1 else "-dev", f"-config-file={server.name}.json"]
            server.process = processes.enter_context(running(directory, server.name, *command))
        for server in servers:
            until(server.is_registered)
        yield servers
