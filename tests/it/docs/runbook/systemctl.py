#!/usr/bin/python3 -IS
"""Stands in for `systemctl ACTION quorate`, and is the only stand-in on the machines.

It runs the packaged unit with its user, directories, umask and settings, logs to the real journal, and waits for the
node's notification. The unit's sandbox and its restarts are left to tests/package/service.sh.
"""

import os
import pwd
import select
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

UNIT = Path("/usr/lib/systemd/system/quorate.service")
# Settings of the test, which the unit and its environment file override.
DEFAULTS = Path("/etc/default-environment")
PID = Path("/run/quorate.pid")
NOTIFY = Path("/run/systemd/notify")
TIMEOUT_S = 120


def assignments(lines: list[str]) -> dict[str, str]:
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def running() -> int | None:
    """A descriptor of the node's process, which becomes readable when it ends."""
    try:
        process = os.pidfd_open(int(PID.read_text()))
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if select.select([process], [], [], 0)[0] else process


def stop(how: signal.Signals) -> None:
    if (process := running()) is not None:
        signal.pidfd_send_signal(process, how)
        select.select([process], [], [])


def journal() -> socket.socket:
    stream = socket.socket(socket.AF_UNIX)
    stream.connect("/run/systemd/journal/stdout")
    # The identifier, the unit, the priority, and four options.
    stream.sendall(b"quorate\nquorate.service\n6\n0\n0\n0\n0\n")
    return stream


def start() -> None:
    if running() is not None:
        return
    unit = assignments(UNIT.read_text().replace("%H", socket.gethostname()).splitlines())
    settings = DEFAULTS.read_text().split() + unit["Environment"].split()
    settings += Path(unit["EnvironmentFile"]).read_text().splitlines()
    user = pwd.getpwnam(unit["User"])
    state = Path("/var/lib", unit["StateDirectory"])
    state.mkdir(int(unit["StateDirectoryMode"], 8), exist_ok=True)
    os.chown(state, user.pw_uid, user.pw_gid)

    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    NOTIFY.unlink(missing_ok=True)
    notifications.bind(str(NOTIFY))
    NOTIFY.chmod(0o666)
    log = journal()
    node = subprocess.Popen(
        shlex.split(unit["ExecStart"]),
        env=assignments(settings) | {"NOTIFY_SOCKET": str(NOTIFY)},
        cwd=unit["WorkingDirectory"],
        user=unit["User"],
        group=unit["Group"],
        extra_groups=[],
        umask=int(unit["UMask"], 8),
        stdin=subprocess.DEVNULL,
        stdout=log.fileno(),
        stderr=log.fileno(),
    )
    PID.write_text(str(node.pid))
    ended = os.pidfd_open(node.pid)
    while ended not in select.select([ended, notifications.fileno()], [], [])[0]:
        if b"READY=1" in notifications.recv(4096):
            return
    sys.exit(f"quorate.service has failed with exit code {node.wait()}")


if os.geteuid() != 0:
    sys.exit("systemctl: access denied")
signal.alarm(TIMEOUT_S)
match sys.argv[1:]:
    case ["start", "quorate"] | ["enable", "--now", "quorate"]:
        start()
    case ["stop", "quorate"]:
        stop(signal.SIGTERM)
    case ["kill", "--signal=KILL", "quorate"]:
        stop(signal.SIGKILL)
    case ["restart", "quorate"]:
        stop(signal.SIGTERM)
        start()
    case other:
        sys.exit(f"systemctl: no stand-in for {other}")
