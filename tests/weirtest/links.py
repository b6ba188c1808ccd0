"""Hosts in network namespaces, each with its own link to the calling process, which routes between them. Needs root."""

import contextlib
import ctypes
import os
import re
import socket
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from weirtest.cluster import Cluster
from weirtest.kit import Skipped, check

LIBC, CLONE_NEWNET, ROUTER = ctypes.CDLL(None, use_errno=True), 0x40000000, "192.0.2.254"
# At 1 Gbit/s, a frame of this size takes half a millisecond. Its EtherType is the one for local experiments.
BALLAST_BYTES, BALLAST_TYPE = 62_500, 0x88B5
STOCK_SYSCTLS = {"tcp_rmem": "4096 131072 6291456", "tcp_wmem": "4096 16384 4194304"}
# net.core.rmem_max and wmem_max cannot be set for a namespace, so a preloaded library applies their usual value.
STOCK_LIMITS = """
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
int setsockopt(int socket, int level, int option, const void *value, socklen_t length) {
    const int limit = 212992, is_size = level == SOL_SOCKET && (option == SO_SNDBUF || option == SO_RCVBUF);
    return syscall(SYS_setsockopt, socket, level, option, is_size && *(const int *)value > limit ? &limit : value, length);
}"""


def _run(*lines: str) -> None:
    for line in lines:
        subprocess.run(line.split(), check=True)


def _new_namespace() -> int:
    if LIBC.unshare(CLONE_NEWNET):
        raise Skipped(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    _run("ip link set lo up")
    for name, value in STOCK_SYSCTLS.items():
        Path("/proc/sys/net/ipv4", name).write_text(value)
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _enter(namespace: int) -> None:
    check(LIBC.setns(namespace, CLONE_NEWNET) == 0, "cannot enter a network namespace")


class Router:
    """Moves the calling thread into a new network namespace. `prefix` runs a command with the socket limits of a stock kernel."""

    def __init__(self, scratch: Path) -> None:
        self.namespace, self.count, library = _new_namespace(), 0, scratch / "stock-limits.so"
        self.nodes: dict[int, Host] = {}
        _run(f"ip address add {ROUTER}/32 dev lo")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=STOCK_LIMITS, text=True, check=True)
        self.prefix = ["env", f"LD_PRELOAD={library}"]

    def place(self, cluster: Cluster) -> None:
        """Gives each node a host in `nodes`. Pass it as the cluster's `prepare`."""
        self.nodes = {node_id: Host(self) for node_id in cluster.nodes}
        moved = {old: old.replace("127.0.0.1", self.nodes[node.id].address)
                 for node in cluster.nodes.values() for old in (node.http, *node.addresses.values())}
        for node in cluster.nodes.values():
            node.addresses = {name: moved[old] for name, old in node.addresses.items()}
            node.bootstrap, node.http = moved[node.bootstrap], moved[node.http]
            node.properties |= {name: re.sub(r"127\.0\.0\.1:\d+", lambda old: moved[old[0]], value)
                                for name, value in node.properties.items() if isinstance(value, str)}
            node.prefix = ["nsenter", f"--net={self.nodes[node.id].path}", *self.prefix]
        os.environ["no_proxy"] = "*"

    def delay(self, hosts: Iterable[Host], round_trip_ms: int) -> None:
        """Puts these hosts behind a shared link of 1 Gbit/s with this round trip. Call it only once.

        Not every kernel has netem, and a process that holds packets causes retransmissions whenever it waits for a CPU. So the link has a
        standing queue: ballast frames circle through it, and each packet waits behind all of them."""
        ends, options = ("near", "far"), "address 02:00:00:00:00:01 mtu 65535"
        _run(f"ip link add name near {options} type veth peer name far {options}", *(f"ip link set {it} arp off up" for it in ends),
             "tc qdisc add dev near root tbf rate 1gbit burst 128k limit 256m", "tc qdisc add dev far ingress",
             # Only copies may circle. The original frame refers to its socket, which would keep the namespace and the loop alive for ever.
             f"tc filter add dev far ingress protocol {BALLAST_TYPE} u32 match u32 0 0 action mirred egress mirror dev near",
             "ip route add 192.0.2.0/24 dev near table 1", "ip rule add priority 1 iif far table main",
             *(f"ip rule add priority 2 {direction} {it.address} table 1" for it in hosts for direction in ("from", "to")))
        for setting in Path("/proc/sys/net/ipv4/conf").glob("*/rp_filter"):
            setting.write_text("0")
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sender:
            for _ in range(round_trip_ms):
                sender.sendto(bytes(BALLAST_BYTES), ("near", BALLAST_TYPE, 0, 0, bytes(6)))


class Host:
    """Its link has an MTU of 1500, and its connections use CUBIC."""

    def __init__(self, router: Router) -> None:
        router.count += 1
        self.router, self.address, self.device = router, f"192.0.2.{router.count}", f"host{router.count}"
        self.namespace = _new_namespace()
        self.path = f"/proc/{os.getpid()}/fd/{self.namespace}"
        _enter(router.namespace)
        _run(f"ip link add name {self.device} mtu 1500 type veth peer name {self.device} mtu 1500 netns {self.path}",
             f"ip link set {self.device} up", f"ip route add {self.address} dev {self.device} congctl cubic")
        with self.entered():
            _run(f"ip address add {self.address} peer {ROUTER} dev {self.device}", f"ip link set {self.device} up",
                 f"ip route add 192.0.2.0/24 via {ROUTER} congctl cubic")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets, threads and processes that this thread creates meanwhile belong to the host."""
        _enter(self.namespace)
        try:
            yield
        finally:
            _enter(self.router.namespace)

    def _at_both_ends(self, line: str) -> None:
        _run(line)
        with self.entered():
            _run(line)

    def limit(self, mb_per_second: float) -> None:
        self._at_both_ends(f"tc qdisc replace dev {self.device} root tbf rate {mb_per_second * 8000:.0f}kbit burst 64k latency 50ms")

    def silence(self) -> None:
        """Drops every packet."""
        self._at_both_ends(f"tc qdisc replace dev {self.device} root pfifo limit 0")

    def heal(self) -> None:
        self._at_both_ends(f"tc qdisc replace dev {self.device} root pfifo limit 1000")
