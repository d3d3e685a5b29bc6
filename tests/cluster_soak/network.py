"""Network namespaces, and a switch between them that delays and drops their IP packets.

Each host has one TUN device, whose other end the switch reads. Unlike netem, which many kernels of virtual machines
lack, this needs no module. The nodes' own TCP stacks see the delay and the loss, with all their retransmissions.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import select
import socket
import struct
import subprocess
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
MTU = 9000


@dataclass(frozen=True)
class Host:
    """A packet takes the sum of its sender's and its receiver's delay."""

    name: str
    address: str
    delay_s: float


class Network:
    """`home` is this process's namespace; each other host gets a new one, which ends with the mount namespace."""

    def __init__(self, home: Host, others: Iterable[Host]) -> None:
        self._hosts = {_plug(home, is_home=True): home} | {_plug(host, is_home=False): host for host in others}
        self._cut: frozenset[tuple[str, str]] = frozenset()
        self.delivered = 0
        self.dropped = 0

    def cut(self, senders: Iterable[Host], receivers: Iterable[Host]) -> None:
        """Drops packets in this direction, until `heal`."""
        self._cut |= {(sender.name, receiver.name) for sender, receiver in itertools.product(senders, receivers)}

    def heal(self) -> None:
        self._cut = frozenset()

    def forward(self) -> None:
        """Never returns. The delay of a link is constant, so its packets keep their order."""
        devices = {socket.inet_aton(host.address): device for device, host in self._hosts.items()}
        in_flight: list[tuple[float, int, int, bytes]] = []
        order = itertools.count()
        while True:
            wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
            for source, packet in _receive(select.select(self._hosts, [], [], wait_s)[0]):
                target = devices.get(packet[16:20]) if packet[0] >> 4 == 4 else None
                if target is None:
                    continue
                sender, receiver = self._hosts[source], self._hosts[target]
                if (sender.name, receiver.name) in self._cut:
                    self.dropped += 1
                    continue
                due = time.monotonic() + sender.delay_s + receiver.delay_s
                heapq.heappush(in_flight, (due, next(order), target, packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, _, target, packet = heapq.heappop(in_flight)
                os.write(target, packet)
                self.delivered += 1


def inside(host: Host) -> list[str]:
    """The prefix of a command that runs at this host. It execs the command, which so keeps the process id."""
    return ["nsenter", f"--net=/run/netns/{host.name}"]


def _receive(devices: list[int]) -> Iterator[tuple[int, bytes]]:
    for device in devices:
        with contextlib.suppress(BlockingIOError):
            while True:
                yield device, os.read(device, MTU)


def _plug(host: Host, is_home: bool) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", host.name.encode(), IFF_TUN | IFF_NO_PI))
    if not is_home:
        _ip([], "netns", "add", host.name)
        _ip([], "link", "set", "dev", host.name, "netns", host.name)
    prefix = [] if is_home else inside(host)
    _ip(prefix, "address", "add", f"{host.address}/24", "dev", host.name)
    _ip(prefix, "link", "set", "dev", host.name, "mtu", str(MTU), "up")
    _ip(prefix, "link", "set", "dev", "lo", "up")
    return device


def _ip(prefix: list[str], *arguments: str) -> None:
    subprocess.run([*prefix, "ip", *arguments], check=True)
