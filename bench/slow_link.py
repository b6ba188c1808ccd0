#!/usr/bin/env python3
"""Measures produce, fetch and replication over a round trip of 20 ms, on weir and on Apache Kafka with the same properties.

It runs in a network namespace of its own, where packets for 127.0.0.2 pass a TUN device that returns them to 127.0.0.1 after 10 ms.
Brokers advertise that address. Needs root.
"""

import argparse
import collections
import contextlib
import fcntl
import functools
import multiprocessing
import os
import select
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from weirtest import measure

measure.in_venv()

import paired
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.kit import Test, wait_until

MIB = 1 << 20
NEAR, FAR, ONE_WAY_SECONDS = "127.0.0.1", "127.0.0.2", 0.010
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
BUFFERS = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes", "replica.socket.receive.buffer.bytes")
SETTINGS: dict[str, dict[str, int]] = {"unset": {}, "102400": dict.fromkeys(BUFFERS, 102400), "-1": dict.fromkeys(BUFFERS, -1)}
LOADS = ("produce", "fetch", "replication")
GATE = paired.Gate(1)


def reflect(device: int) -> None:
    """Swapping the addresses of an IPv4 packet keeps its checksums valid."""
    queue: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        if select.select([device], [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
            packet = os.read(device, 65536)
            if packet[0] >> 4 == 4:
                queue.append((time.monotonic() + ONE_WAY_SECONDS, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))
        while queue and queue[0][0] <= time.monotonic():
            os.write(device, queue.popleft()[1])


def add_link() -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN_NO_PI))
    Path("/proc/sys/net/ipv4/conf/far/route_localnet").write_text("1")
    # getaddrinfo wants an IPv4 address beside 127.0.0.1.
    for command in ("link set lo up", "address add 127.0.0.3/32 dev lo", "link set far mtu 9000 txqueuelen 10000 up",
                    f"route add {FAR} dev far src {NEAR} table local"):
        subprocess.run(["ip", *command.split()], check=True)
    multiprocessing.get_context("fork").Process(target=reflect, args=(device,), daemon=True).start()


def advertise(cluster: Cluster) -> None:
    for node in cluster.brokers.values():
        node.properties["advertised.listeners"] = node.properties["advertised.listeners"].replace(NEAR, FAR)
        node.write_properties()


def rates(cluster: Cluster, seconds: float) -> paired.Figures:
    """MiB per second on one connection, with eight partitions."""
    topic, address = cluster.create_topic([[1]] * 8), cluster[1].bootstrap.replace(NEAR, FAR)
    produced = measure.program("rdload", "produce", "--bootstrap", address, "--topic", topic, "--seconds", seconds, "--acks", 1,
                               "--set", "queue.buffering.max.kbytes=16384")
    fetched = measure.program("fetch", "kafka", "--address", address, "--topic", topic, "--partitions", 8, "--seconds", seconds)

    def stored_bytes(node_id: int) -> int:
        return sum(it.stat().st_size for it in cluster[node_id].data.glob(f"{topic}-*/*.log"))
    for index in range(8):
        cluster.reassign(topic, index, [1, 2], wait=False)
    total, first = stored_bytes(1), wait_until(lambda: stored_bytes(2), "replication begins", pause=0.01)
    began = time.monotonic()
    wait_until(lambda: stored_bytes(2) == total, "replication ends", pause=0.01)
    replicated = {"bytes": total - first, "seconds": time.monotonic() - began}
    cluster.wait_in_sync(topic)
    cluster.delete_topic(topic)
    return {load: it["bytes"] / MIB / it["seconds"] for load, it in zip(LOADS, (produced, fetched, replicated))}


def compare(setting: str, options: argparse.Namespace) -> paired.Results:
    with contextlib.ExitStack() as stack:
        test = Test(None, stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-slow-link-")), {})
        turns = {kind: functools.partial(rates, stack.enter_context(Cluster(
            test, [kind, kind], properties={**SETTINGS[setting], "log.segment.delete.delay.ms": 0, "log.initial.task.delay.ms": 0},
            prepare=advertise, controller_properties={"broker.session.timeout.ms": 60_000}, name=kind)), options.seconds) for kind in (WEIR, JVM)}
        return paired.take(turns, paired.limits_of(options),
                           lambda it: [it.compare(f"{setting}, {load}, weir / Kafka", load, WEIR, JVM, GATE) for load in LOADS])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of produce and of fetch in each turn")
    parser.add_argument("--only", action="append", choices=SETTINGS, help="this value of the socket buffer properties")
    parser.add_argument("--namespace-of", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.namespace_of != os.getpid():
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, f"--namespace-of={os.getpid()}"])
    add_link()
    results = {setting: compare(setting, options) for setting in options.only or SETTINGS}
    measure.print_table([["socket buffer properties", "load", "weir, MiB/s", "Kafka 4.4.0"], *(
        [setting, load, *(f"{it.median(kind, load):.1f}" for kind in it.turns)] for setting, it in results.items() for load in LOADS)])
    verdicts = paired.report([each for it in results.values() for each in it.comparisons])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
