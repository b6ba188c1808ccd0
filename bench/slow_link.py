#!/usr/bin/env python3
"""Measures produce, fetch and replication over a round trip of 20 ms, on weir and on Apache Kafka with the same properties.

It runs in a network namespace of its own, where packets for 127.0.0.2 pass a TUN device that returns them to 127.0.0.1 after 10 ms.
Brokers advertise that address. Needs root.
"""

import argparse
import collections
import fcntl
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

MIB = 1 << 20
NEAR, FAR, ONE_WAY_SECONDS = "127.0.0.1", "127.0.0.2", 0.010
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
BUFFERS = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes", "replica.socket.receive.buffer.bytes")
SETTINGS: dict[str, dict[str, int]] = {"unset": {}, "102400": dict.fromkeys(BUFFERS, 102400), "-1": dict.fromkeys(BUFFERS, -1)}
LOADS = ("produce", "fetch", "replication")
GATE = 1.0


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


def rates(kind: str, properties: dict[str, int], seconds: float) -> dict[str, float]:
    """MiB per second on one connection, with eight partitions."""
    from weirtest.cluster import Cluster
    from weirtest.kit import Test, wait_until

    def advertise(cluster: Cluster) -> None:
        for node in cluster.brokers.values():
            node.properties["advertised.listeners"] = node.properties["advertised.listeners"].replace(NEAR, FAR)
            node.write_properties()

    with tempfile.TemporaryDirectory(prefix="weir-slow-link-") as directory, Cluster(
            Test(None, directory, {}), [kind, kind], properties=properties, prepare=advertise,
            controller_properties={"broker.session.timeout.ms": 60_000}) as cluster:
        topic, address = cluster.create_topic([[1]] * 8), cluster[1].bootstrap.replace(NEAR, FAR)
        cluster.wait_serving(topic)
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
        return {load: it["bytes"] / MIB / it["seconds"] for load, it in zip(LOADS, (produced, fetched, replicated))}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="exit with 1 if weir is slower than Kafka")
    parser.add_argument("--seconds", type=float, default=4, help="duration of produce and of fetch")
    parser.add_argument("--namespace-of", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    measure.in_venv()
    if options.namespace_of != os.getpid():
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, f"--namespace-of={os.getpid()}"])
    from weirtest.cluster import JVM, WEIR

    add_link()
    rows, ratios = [["socket buffer properties", "load", "weir, MiB/s", "Kafka 4.4.0", f"ratio (gate {GATE})"]], []
    for name, properties in SETTINGS.items():
        weir, kafka = (rates(kind, properties, options.seconds) for kind in (WEIR, JVM))
        for load in LOADS:
            ratios.append(weir[load] / kafka[load])
            rows.append([name, load, f"{weir[load]:.1f}", f"{kafka[load]:.1f}", f"{ratios[-1]:.2f}"])
    measure.print_table(rows)
    return int(options.check and min(ratios) < GATE)


if __name__ == "__main__":
    sys.exit(main())
