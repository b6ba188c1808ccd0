"""The kernel's TCP counters, which each host has for itself."""

import subprocess
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from weirtest.links import Host

TIMEOUTS = "retransmission timeouts"
DROPS = ("TCPRcvQDrop", "TCPZeroWindowDrop", "TCPOFODrop", "OfoPruned")


def _counters(host: Host) -> Counter[str]:
    with host.entered():
        rows = [it.split()[1:] for name in ("netstat", "snmp") for it in Path("/proc/thread-self/net", name).read_text().splitlines()]
    return Counter({name: int(value) for names, values in zip(rows[::2], rows[1::2]) for name, value in zip(names, values)})


def losses(hosts: Iterable[Host]) -> Counter[str]:
    """Handshakes count separately, so that a short listen queue on one side does not hide lost data on the other."""
    total = Counter[str]()
    for it in map(_counters, hosts):
        total += Counter({"dropped packets": sum(it[name] for name in DROPS), "dropped handshakes": it["ListenDrops"],
                          TIMEOUTS: max(0, it["TCPTimeouts"] - it["TCPSynRetrans"])})
    return total


def closed_connections(host: Host) -> int:
    """The connections that a host has established, and that either side has closed since."""
    def opened() -> int:
        counters = _counters(host)
        return counters["ActiveOpens"] - counters["AttemptFails"]
    while True:
        before = opened()
        with host.entered():
            alive = subprocess.check_output(["ss", "-tnH", "state", "established", "state", "syn-sent"]).count(b"\n")
        if opened() == before:
            return before - alive
