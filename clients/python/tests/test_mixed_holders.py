"""The Python client and `quorate lock`, which is the Rust client, compete for one lock."""

import os
import select
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
from cluster import PATIENCE, PROGRAM, PROGRAMS, started, tickets, until

from quorate import Client

KINDS = ["python", "cli"]
# It prints its token, and holds the lock until its input ends.
WORK = ["sh", "-c", "echo $QUORATE_FENCING_TOKEN; exec cat"]


@pytest.fixture
def contend(cluster, tmp_path):
    """Starts a process that wants a lock."""
    with ExitStack() as stack:

        def contend(kind, name, ttl):
            command = [sys.executable, PROGRAMS / "holder.py", name, ttl, *WORK]
            if kind == "cli":
                command = [PROGRAM, "lock", name, "--ttl", ttl, "--", *WORK]
            log = tmp_path / f"{len(os.listdir(tmp_path))}.log"
            with log.open("w") as file:
                process = stack.enter_context(started(command, cluster, {}, stdout=subprocess.PIPE, stderr=file))
            process.log = log
            return process

        yield contend


def have_begun(processes):
    return [process for process in processes if select.select([process.stdout], [], [], 0)[0]]


def token_of(process):
    until(lambda: have_begun([process]))
    line = process.stdout.readline()
    assert line, process.log.read_text()
    return int(line)


def waits(process):
    until(lambda: "held by" in process.log.read_text())
    return process


def finish(process):
    process.stdin.close()
    return process.wait(PATIENCE)


def test_one_holds_at_a_time_also_across_a_frozen_leader(cluster, contend, key):
    waiters, tokens = [contend(kind, key, "30s") for kind in KINDS * 2], []
    while waiters:
        (holder,) = until(lambda: have_begun(waiters))
        tokens.append(token_of(holder))
        waiters.remove(holder)
        for waiter in waiters:
            until(lambda waiter=waiter: "waiting" in waiter.log.read_text())
        if len(tokens) == 1:
            leader, other = cluster.leader(), cluster.followers()[0]
            with leader.frozen():
                until(lambda other=other: cluster.writes_at(other) != "working")
                assert have_begun(waiters) == []
                holder.stdin.close()
        else:
            assert have_begun(waiters) == []
        assert finish(holder) == 0, holder.log.read_text()
    assert tokens == sorted(set(tokens))


def test_a_paused_holder_is_replaced_learns_of_it_and_leaves_the_next_one_alone(cluster, contend, key):
    paused, tokens = {}, {}
    for kind in KINDS:
        paused[kind] = contend(kind, key + kind, "3s")
        tokens[kind] = token_of(paused[kind])
        paused[kind].send_signal(signal.SIGSTOP)
    successors = {kind: contend(KINDS[nth - 1], key + kind, "10m") for nth, kind in enumerate(KINDS)}
    for kind in KINDS:
        assert token_of(successors[kind]) > tokens[kind]
        held = cluster.data(key + kind)
        paused[kind].send_signal(signal.SIGCONT)
        until(lambda kind=kind: "lost" in paused[kind].log.read_text())
        assert finish(paused[kind]) != 0
        assert cluster.data(key + kind) == held
        assert finish(successors[kind]) == 0


def test_python_and_the_cli_share_one_queue_and_leave_it_at_sigint(cluster, contend, key):
    holder = contend("cli", key, "10m")
    token = token_of(holder)
    waiters = [waits(contend(kind, key, "10m")) for kind in ["python", "cli", "cli", "python", "cli"]]
    for _ in range(2):
        leaving = waiters.pop(0)
        leaving.send_signal(signal.SIGINT)
        assert leaving.wait(PATIENCE) != 0
        assert len(tickets(cluster, key)) == len(waiters)
    while waiters:
        assert have_begun(waiters) == []
        os.killpg(holder.pid, signal.SIGINT)
        holder.wait(PATIENCE)
        holder, earlier = waiters.pop(0), token
        assert (token := token_of(holder)) > earlier
    assert finish(holder) == 0
    assert cluster.data(key) == tickets(cluster, key) == {}


@pytest.mark.parametrize("kind", KINDS)
def test_a_stored_ticket_without_a_name_keeps_its_place(cluster, contend, key, kind):
    ticket = f"_quorate/probe/lock/{key}#0123456789abcdef"
    with Client(cluster.urls, timeout=PATIENCE) as store:
        store.put(ticket, 0, ttl=600)
        waiter = contend(kind, key, "10m")
        until(lambda: "has earlier waiters" in waiter.log.read_text())
        assert have_begun([waiter]) == []

        store.delete(ticket)
    token_of(waiter)
    assert finish(waiter) == 0
