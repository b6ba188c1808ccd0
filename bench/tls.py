#!/usr/bin/env python3
"""weir beside a warm Apache Kafka 4.4.0 over TLS 1.3, in one run: MiB produced and fetched per broker CPU-second.

The load is librdkafka's (rdload.c), with records of 1 KiB and the same cipher suite on both brokers. They take turns in pieces of
about a second. The CPU time of Kafka's JIT compilers is not counted. Needs tests/setup.sh."""

import argparse
import functools
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import page_supply
import paired
from paired import Figures, Gate, Results
from run import PARTITIONS, PIECE, TOUCHED
from weirtest import measure
from weirtest.encrypted import Listeners

GATE = Gate(1.5, goal=4)
PEER = "kafka-4.4.0"
SMALL_REQUESTS_SECONDS = 120
# What a Java client and Kafka agree on by default.
SUITE = "TLS_AES_256_GCM_SHA384"


class Contender:
    """A broker with an SSL listener. Topics are managed through its PLAINTEXT one."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind, listeners = kind, Listeners(directory, SSL="SSL")
        settings = listeners.properties() | {"ssl.cipher.suites": SUITE, "log.segment.delete.delay.ms": "100"} | measure.brokers.NO_SYNCS
        self.broker = measure.brokers.Broker(kind, directory, settings, budget="64MiB", ports=listeners.ports)
        self.client = ["--bootstrap", listeners.addresses["SSL"], "--set", "security.protocol=SSL",
                       "--set", f"ssl.ca.location={listeners.authority.certificate}"]
        self.filled = ""

    def load(self, *arguments: object) -> Figures:
        """The rate is MiB per CPU-second without the compilers."""
        with measure.CpuTime(self.broker.pid) as cpu:
            result: dict[str, Any] = measure.program("rdload", *arguments, *self.client)
        if result["failed"] or not result["complete"] or not result["bytes"]:
            raise RuntimeError(f"{self.kind}: {result}")
        return {"rate": result["bytes"] / measure.MIB / cpu.working, paired.COMPILING: cpu.compiling}

    def produce(self) -> Figures:
        """Fills a new topic, which replaces the last one."""
        if self.filled:
            measure.drop_topic(self.broker.bootstrap, self.filled)
            deadline = time.monotonic() + 120
            while any(self.broker.data.glob(f"{self.filled}-*")):
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{self.kind} does not remove the files of {self.filled}")
                time.sleep(0.05)
        self.filled = f"load-{time.time_ns()}"
        measure.make_topic(self.broker.bootstrap, self.filled, PARTITIONS)
        with page_supply.supplied(TOUCHED // 2):
            figures = self.load("produce", "--topic", self.filled, "--seconds", PIECE, "--producers", 4, "--size", 1024, "--acks", 1)
        subprocess.run(["sync", "--file-system", self.broker.data], check=True)
        return figures

    def fetch(self) -> Figures:
        return self.load("consume", "--topic", self.filled, "--partitions", PARTITIONS)

    def small_requests(self) -> Figures:
        """Many small produce and fetch requests, because the JIT compiler counts calls. Returns the figures with more compilation."""
        topic = f"small-{time.time_ns()}"
        measure.make_topic(self.broker.bootstrap, topic, PARTITIONS)
        produced = self.load("produce", "--topic", topic, "--seconds", 5, "--producers", 4, "--size", 100, "--acks", 1, "--rate", 20_000,
                             "--set", "linger.ms=0", "--set", "batch.num.messages=2")
        fetched = self.load("consume", "--topic", topic, "--partitions", PARTITIONS, "--seconds", 60,
                            "--set", "max.partition.fetch.bytes=1000", "--set", "fetch.wait.max.ms=0", "--set", "socket.nagle.disable=true")
        measure.drop_topic(self.broker.bootstrap, topic)
        return max(produced, fetched, key=lambda it: it[paired.COMPILING])


def compare(contenders: list[Contender], piece: Callable[[Contender], Figures], limits: paired.Limits) -> Results:
    return paired.take({it.kind: functools.partial(piece, it) for it in contenders}, limits, warm_share=paired.WARM_SHARE,
                       compare=lambda it: it.compare_rates(f"{piece.__name__} over TLS", GATE))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--pieces")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="weir-bench-") as directory:
        try:
            ours, peer = Contender("weir", Path(directory, "weir")), Contender(PEER, Path(directory, "peer"))
            paired.warm_up(peer.small_requests, min(options.warm_seconds, SMALL_REQUESTS_SECONDS))
            loads = {it.__name__: compare([ours, peer], it, paired.limits_of(options)) for it in (Contender.produce, Contender.fetch)}
        finally:
            for broker in measure.brokers.STARTED:
                broker.kill()
    measure.print_table([["over TLS", "weir, MiB per CPU-s", PEER, "compiling"], *(
        [name, *(f"{it.median(kind, 'rate'):,.0f}" for kind in it.turns), f"{it.median(PEER, paired.COMPILING):.0%}"] for name, it in loads.items())])
    verdicts = paired.report([each for it in loads.values() for each in it.comparisons])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
