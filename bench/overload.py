#!/usr/bin/env python3
"""Offers three brokers more than they can take, with Kafka's Java clients at default settings, on weir and on Apache Kafka 3.9.2.

The sustainable rate is what 16 producers without a rate limit get acknowledged. The same producers then offer multiples of that rate.
Three backlog readers, three remote readers and a small producer on another topic run beside them. The phases are:

  steps      1, 2 and 4 times the rate, in turns. Throughput stays within 10 % of its peak, and the small producer's p99 is at most Kafka's.
             weir is also offered the rate that Kafka sustains.
  sustained  4 times the rate, for longer than a leader needs to remove a follower from the ISR.

No record may fail. Needs tests/setup.sh and tests/tier/setup.sh."""

import argparse
import contextlib
import functools
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weirtest import measure

measure.in_venv()

import page_supply
import paired
from figures import record
from paired import Comparison, Figures, Gate, Results, Verdict
from weirtest import batches, brokers, kit, stores, tiered
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, WEIR, Cluster

KAFKA = "Kafka"
PHASES = ("steps", "sustained")
MULTIPLES = (1, 2, 4)
# The readers share the cores and the disk with the producers, so only this step compares them under an equal load.
CONTROL = f"{WEIR}, at Kafka's 1 ×"
THROUGHPUT_GATE, P99_GATE = Gate(0.9), Gate(1)
LOAD, SMALL, BACKLOG, REMOTE = "load", "small", "backlog", "remote"
SMALL_BYTES, SMALL_RATE = 100, 200
# Retention frees pages about as fast as the load takes them, so this covers a turn of any length.
SUPPLIED_BYTES = 1024 * MIB
# Kafka's defaults, which the tests' clusters would otherwise change.
DEFAULTS = {"broker.session.timeout.ms": 9000, "broker.heartbeat.interval.ms": 2000, "replica.lag.time.max.ms": 30_000,
            "replica.fetch.backoff.ms": 1000, "log.index.size.max.bytes": 10 * MIB}
# Retention limits the disk space, and weir reads the directory of Kafka's LocalTieredStorage natively.
PROPERTIES = {
    **tiered.QUICK, "log.retention.check.interval.ms": 500, "log.segment.delete.delay.ms": 0, "remote.log.manager.task.interval.ms": 1000,
    "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    "remote.log.storage.manager.class.path": stores.LOCAL_TIERED_STORAGE_JAR, "remote.log.metadata.manager.listener.name": "INTERNAL",
    "rlmm.config.remote.log.metadata.topic.replication.factor": 3, "remote.fetch.max.wait.ms": 20_000}
RETAINED = {"min.insync.replicas": 2, "segment.bytes": 32 * MIB, "retention.bytes": 32 * MIB}
SHORT = {"without_kafka": True, "turns": 1, "seconds": 0.3, "ramp": 0.1, "sustained_seconds": 0.3, "rate": 2, "backlog_mib": 4, "producers": 4,
         "warm_seconds": 0}
SHORT_PROPERTIES = {"broker.session.timeout.ms": 4000, "broker.heartbeat.interval.ms": 500}


class Clients:
    """A JVM that runs clients/Overload.java."""

    def __init__(self, stack: contextlib.ExitStack, heap_mib: int, is_short: bool) -> None:
        # Without the optimizing compiler the clients would limit the load, and not the brokers.
        # The young generation holds what a turn allocates, so that no collection pauses the load.
        extra = ["-XX:TieredStopAtLevel=4", f"-Xms{heap_mib}m", f"-Xmn{heap_mib * 3 // 4}m", "-XX:+AlwaysPreTouch"]
        java = brokers.java_command(KAFKA_4, heap=f"{heap_mib}m", extra=[] if is_short else extra)
        command = [*brokers.DIE_WITH_PARENT, *java, str(Path(__file__).parent / "clients" / "Overload.java")]
        self.process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        stack.callback(self.process.kill)

    def ask(self, *words: object) -> Figures:
        print(*words, file=self.process.stdin, flush=True)
        line = next((it for it in self.process.stdout or () if it.startswith("{")), "")
        kit.check(line, "the clients have failed at", *words)
        return dict(json.loads(line))


class Contender:
    """A cluster with its topics. The small producer has a JVM of its own, so that the load's garbage collection does not delay it."""

    def __init__(self, name: str, cluster: Cluster, load: Clients, small: Clients, options: argparse.Namespace) -> None:
        self.name, self.cluster, self.load, self.small, self.options = name, cluster, load, small, options
        self.rate_mib: float = options.rate or 0
        self.errors = self.polled_shrinks = 0
        cluster.create_topic(cluster.spread(9), RETAINED, LOAD)
        cluster.create_topic(cluster.spread(3), RETAINED, SMALL)
        self.fill(BACKLOG, {})
        self.fill(REMOTE, {"remote.storage.enable": "true", "local.retention.bytes": 1, "segment.bytes": max(options.backlog_mib // 4, 1) * MIB})
        for index in range(3):
            tiered.await_offloaded(cluster[index + 1], REMOTE, index)
        self.isrs = {key: set(it["isr"]) for key, it in cluster.wait_in_sync().items()}
        os.sync()

    def fill(self, topic: str, config: dict[str, object]) -> None:
        """Each broker gets one partition, with batches of nearly 1 MiB."""
        self.cluster.create_topic(self.cluster.spread(3, copies=1), {"retention.ms": -1, **config}, topic)
        batch = batches.build([os.urandom(16_000)] * 64)
        for index in range(3):
            with contextlib.closing(self.cluster[index + 1].wire()) as client:
                tiered.produce_all(client, topic, index, [batch] * self.options.backlog_mib)

    def poll_isrs(self) -> None:
        for topic in (self.cluster[1].metadata() or {"topics": []})["topics"]:
            for it in topic["partitions"]:
                key = topic["name"], it["index"]
                self.polled_shrinks += bool(self.isrs.get(key, set()) - set(it["isr"]))
                self.isrs[key] = set(it["isr"])

    def shrinks(self) -> int:
        """Polling can miss a short shrink, which weir's metric counts. The metric misses those by the controller."""
        self.poll_isrs()
        nodes = self.cluster.brokers.values() if self.name == WEIR else ()
        return max(self.polled_shrinks, sum(int(it.metric("kafka_server_replicamanager_isrshrinks_total")) for it in nodes))

    def evict_backlog(self) -> None:
        for node in self.cluster.brokers.values():
            for path in node.data.glob(f"{BACKLOG}-*/*.log"):
                with open(path, "rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        """Counts ISR shrinks, and keeps the backlog out of the page cache."""
        done = threading.Event()

        def watch() -> None:
            while not done.wait(0.5):
                self.evict_backlog()
                self.poll_isrs()
        with ThreadPoolExecutor(1) as pool:
            watching = pool.submit(watch)
            try:
                yield
            finally:
                done.set()
            watching.result()

    def mark(self, clients: Clients) -> Figures:
        figures = clients.ask("mark")
        self.errors += int(figures["errors"])
        return figures

    def offer(self, rate_mib: float, seconds: float) -> Figures:
        """One turn. Rates are in MiB per second, and 0 offers as much as the cluster takes."""
        with self.watched(), page_supply.supplied(0 if self.options.short else SUPPLIED_BYTES):
            self.small.ask("produce", self.cluster.bootstrap, SMALL, 1, SMALL_BYTES, SMALL_RATE)
            for topic in (BACKLOG, REMOTE):
                self.load.ask("read", self.cluster.bootstrap, topic, 3)
            size = self.options.record_bytes
            self.load.ask("produce", self.cluster.bootstrap, LOAD, self.options.producers, size, rate_mib * MIB / size)
            time.sleep(self.options.ramp)
            self.mark(self.load)
            self.mark(self.small)
            with measure.CpuTime(*(node.pid for node in self.cluster.brokers.values())) as cpu, measure.CpuTime(self.load.process.pid) as clients:
                time.sleep(seconds)
            small, load = self.mark(self.small), self.mark(self.load)
            self.small.ask("stop")
            self.load.ask("stop")
        figures = {"offered": rate_mib, **{name: load.get(name, 0) for name in ("acknowledged", BACKLOG, REMOTE)},
                   "p99_ms": small["p99_ms"], paired.COMPILING: cpu.compiling, "clients compiling": clients.compiling}
        print(f"  {self.name}:", ", ".join(f"{name} {value:.2f}" for name, value in figures.items()), flush=True)
        return figures

    def warming_turn(self) -> Figures:
        """Clients that are not warm would understate the sustainable rate too."""
        figures = self.offer(0, self.options.seconds)
        return {paired.COMPILING: max(figures[paired.COMPILING], figures["clients compiling"])}

    def find_rate(self) -> None:
        self.rate_mib = statistics.median(self.offer(0, self.options.seconds)["acknowledged"] for _ in range(3))
        kit.check(self.rate_mib, f"{self.name} has acknowledged nothing")
        print(f"{self.name} sustains {self.rate_mib:.1f} MiB/s", flush=True)

    def step(self, multiple: int, seconds: float) -> Figures:
        return self.offer(multiple * self.rate_mib, seconds)


def compare_steps(results: Results) -> Iterator[Comparison]:
    """A step cannot acknowledge more than it offers, so its offer caps the peak that it is compared with."""
    ours = [f"{WEIR}, {multiple} ×" for multiple in MULTIPLES]
    peak = max(ours, key=lambda name: results.median(name, "acknowledged"))
    for name in ours:
        if name != peak:
            pairs = zip(results.turns[name], results.values(peak, "acknowledged"), strict=True)
            ratios = [turn["acknowledged"] / min(turn["offered"], most) if most else 1 for turn, most in pairs]
            yield Comparison(f"throughput of {name} / its peak at {peak.split(', ')[1]}", ratios, THROUGHPUT_GATE)
        if (peer := name.replace(WEIR, KAFKA)) in results.turns:
            yield results.compare(f"small producer's p99 of {peer} / weir's", "p99_ms", peer, name, P99_GATE, sole_peer=peer)
    if CONTROL in results.turns:
        yield results.compare("backlog readers at equal write rates, weir / Kafka", BACKLOG, CONTROL, f"{KAFKA}, 1 ×", sole_peer=CONTROL)


def print_loads(results: Results) -> None:
    columns = {"offered": "offered, MiB/s", "acknowledged": "acknowledged", BACKLOG: "backlog readers", REMOTE: "remote readers",
               "p99_ms": "small producer's p99, ms"}
    for name in results.turns:
        for figure in ("acknowledged", BACKLOG, REMOTE):
            record(f"{name}, {figure}, MiB/s", results.median(name, figure))
    measure.print_table([["load", *columns.values(), "compiling"], *(
        [name, *(f"{results.median(name, it):.1f}" for it in columns), f"{results.median(name, paired.COMPILING):.0%}"] for name in results.turns)])


def seen(figures: dict[str, float], form: str) -> str:
    return ", ".join(f"{name} {value:{form}}" for name, value in figures.items())


def run(contenders: list[Contender], options: argparse.Namespace) -> list[Verdict]:
    phases, results = options.only or PHASES, Results({})
    uncalibrated = [] if options.rate else contenders
    for it in uncalibrated:
        paired.warm_up(it.warming_turn, options.warm_seconds)
        it.find_rate()
    sustained = {}
    if "sustained" in phases:
        sustained = {f"{it.name}, sustained 4 ×": [it.step(4, options.sustained_seconds)] for it in contenders}
        # That load has warmed the JVMs further.
        for it in uncalibrated if "steps" in phases else ():
            it.find_rate()
    if "steps" in phases:
        turns = {f"{it.name}, {multiple} ×": functools.partial(it.step, multiple, options.seconds) for it in contenders for multiple in MULTIPLES}
        if not options.without_kafka:
            turns[CONTROL] = functools.partial(contenders[0].offer, contenders[1].rate_mib, options.seconds)
        limits = paired.limits_of(options)
        results = paired.take(turns, limits._replace(max_seconds=limits.max_seconds * len(contenders)), compare_steps)
    if loads := results.turns | sustained:
        print_loads(Results(loads))
        shrinks: Figures = {it.name: it.shrinks() for it in contenders}
        print("ISR shrinks:", seen(shrinks, "d"))
    verdicts = paired.report(results.comparisons)
    errors: Figures = {it.name: it.errors for it in contenders}
    verdicts.append(Verdict.of(not errors[WEIR]))
    print("failed records:", seen(errors, "d"))
    print(f"no record fails on weir: {verdicts[-1]}")
    print(f"weir's {contenders[0].cluster.peaks()}")
    return verdicts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns", max_seconds=120)
    parser.set_defaults(warm_seconds=90)
    parser.add_argument("--only", action="append", choices=PHASES, help="this phase; may be repeated")
    parser.add_argument("--without-kafka", action="store_true")
    parser.add_argument("--short", action="store_true", help="every phase for a moment, on weir alone and at a low rate; it measures nothing")
    parser.add_argument("--seconds", type=float, default=3, help="of each turn, after the ramp")
    parser.add_argument("--ramp", type=float, default=1.5, metavar="SECONDS", help="in which the producers' queues fill before each turn")
    parser.add_argument("--sustained-seconds", type=float, default=50)
    parser.add_argument("--rate", type=float, metavar="MIB", help="take this as the sustainable MiB/s, and skip the warm-up")
    parser.add_argument("--producers", type=int, default=16, help="with too few, their requests in flight limit the rate, and not the brokers")
    parser.add_argument("--record-bytes", type=int, default=16_000, help="up to 1,000,000; the default fills one batch of a producer")
    parser.add_argument("--backlog-mib", type=int, default=256, help="of the backlog, and of the remote log, on each broker")
    parser.add_argument("--budget-mib", type=int, default=64, help="memory.budget.bytes of weir")
    parser.add_argument("--override", action="append", default=[], metavar="K=V", help="a property of all brokers and controllers")
    if is_short := parser.parse_args().short:
        parser.set_defaults(**SHORT)
    options = parser.parse_args()
    if not all("=" in it for it in options.override) or not 0 < options.record_bytes <= 1_000_000 or options.backlog_mib < 2:
        parser.error("--override takes K=V, --record-bytes 1 to 1000000, and --backlog-mib at least 2")
    kit.check(stores.LOCAL_TIERED_STORAGE_JAR.exists(), f"{stores.LOCAL_TIERED_STORAGE_JAR} is missing: run tests/tier/setup.sh")
    properties: dict[str, object] = {**DEFAULTS, **(SHORT_PROPERTIES if is_short else {}), **dict(it.split("=", 1) for it in options.override)}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        test = kit.Test(None, stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-overload-")), {})
        load, small, contenders = Clients(stack, 3072, is_short), Clients(stack, 256, is_short), []
        for name, kind in [(WEIR, WEIR)] if options.without_kafka else [(WEIR, WEIR), (KAFKA, JVM)]:
            store = stores.Directory(test.scratch / f"store-{name}")
            cluster = stack.enter_context(Cluster(
                test, [kind] * 3, KAFKA_3, properties={**PROPERTIES, "rsm.config.dir": store.dir, **properties}, budget_mib=options.budget_mib,
                controller_properties={"remote.log.storage.system.enable": "true", **properties}, heap="1g", start=False, name=name))
            for node in cluster.brokers.values():
                node.java_options = brokers.JVM_PERFORMANCE
            cluster.start()
            contenders.append(Contender(name, cluster, load, small, options))
        verdicts = run(contenders, options)
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
