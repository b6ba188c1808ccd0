#!/usr/bin/env python3
"""Measures replication factor 3 with acks=all on three weir brokers and on three warm Apache Kafka brokers in the same run:
records per CPU-second over all brokers, and the producers' p99. Then measures weir's memory per replica and per peer.

Kafka's JIT compiler time is not counted. The gate takes the geometric mean of the loads in each turn, and the p99 is that of the paced load."""

import argparse
import contextlib
import functools
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from weirtest import measure

measure.in_venv()

import page_supply
import paired
from paired import Comparison, Figures, Gate, Results, Verdict
from weirtest import kit, wire
from weirtest.cluster import JVM, KAFKA_4, WEIR, Cluster

GATE, P99_GOAL = Gate(2.4, goal=4), Gate(goal=2)
PARTITIONS = 9
TITLES = {WEIR: "weir", JVM: f"Kafka {KAFKA_4}"}
PACED = "paced, 8 producers, 40 k/s of 1 KiB"
# Arguments of rdload.
Load = dict[str, int | str]
LOADS: dict[str, Load] = {
    PACED: {"producers": 8, "size": 1024, "rate": 40_000},
    "full speed, 4 producers, 1 KiB": {"producers": 4, "size": 1024},
    "full speed, 4 producers, 100 B": {"producers": 4, "size": 100},
}
SMALL_REQUESTS: Load = {"producers": 4, "size": 100, "rate": 40_000, "set": "linger.ms=0"}
# Kafka's defaults, where the tests' clusters differ, and a quick removal of deleted topics.
PROPERTIES = {"log.index.size.max.bytes": None, "broker.heartbeat.interval.ms": None, "replica.fetch.backoff.ms": None,
              "log.segment.delete.delay.ms": 200, "log.initial.task.delay.ms": 0}
CONTROLLER_PROPERTIES = {"broker.session.timeout.ms": 60_000}


@contextlib.contextmanager
def new_topic(cluster: Cluster) -> Iterator[str]:
    """Each piece has a topic of its own, so that it finds the page cache as the last one did."""
    topic = cluster.create_topic(cluster.spread(PARTITIONS), {"min.insync.replicas": 2})
    # Followers begin to fetch a new partition only after their current fetch.
    for index, replicas in enumerate(cluster.spread(PARTITIONS)):
        client = cluster[replicas[0]].wire()
        kit.equal(client.produce(topic, index, wire.batch([b"first"]))[0], 0, "Produce")
        client.close()
    yield topic
    kit.check(all(len(it["isr"]) == 3 for it in cluster.wait_partitions([topic], bool, "the ISRs").values()), "a replica left its ISR")
    cluster.delete_topic(topic)
    kit.wait_until(lambda: not any(node.dirs(f"{topic}-*") for node in cluster.brokers.values()), "the topic's files are removed")


def produce(cluster: Cluster, topic: str, load: Load, seconds: float) -> Figures:
    with measure.CpuTime(*(node.pid for node in cluster.brokers.values())) as cpu:
        result = measure.program("rdload", "produce", "--bootstrap", cluster.bootstrap, "--topic", topic, "--acks", "all", "--seconds", seconds,
                                 "--set", "enable.idempotence=true", "--set", "queue.buffering.max.kbytes=32768",
                                 *(it for key, value in load.items() for it in (f"--{key}", value)))
    kit.check(result["complete"] and not result["failed"], result)
    return {"per_cpu_second": result["records"] / cpu.working, "per_second": result["records_per_second"], "p99_ms": result["p99_ms"],
            "cpu": cpu.total, paired.COMPILING: cpu.compiling}


def small_requests(cluster: Cluster, seconds: float) -> None:
    """These warm a JVM up fastest, because its compiler counts calls."""
    with new_topic(cluster) as topic:
        paired.warm_up(functools.partial(produce, cluster, topic, SMALL_REQUESTS, min(seconds, 5)), seconds)


def piece(cluster: Cluster, load: Load, options: argparse.Namespace) -> Figures:
    with new_topic(cluster) as topic:
        subprocess.run(["sync"], check=True)
        with page_supply.supplied(options.touch_mib * measure.MIB):
            if "rate" in load:
                return produce(cluster, topic, load | {"rate": int(int(load["rate"]) * options.pace)}, 2 * options.seconds)
            return produce(cluster, topic, load, options.seconds)


def turn(cluster: Cluster, options: argparse.Namespace) -> Figures:
    """One piece of each load."""
    pieces = {name: piece(cluster, load, options) for name, load in LOADS.items()}
    compiling = sum(it[paired.COMPILING] * it["cpu"] for it in pieces.values()) / sum(it["cpu"] for it in pieces.values())
    print(f"  {cluster[1].kind}: compilers take {compiling:.0%}", flush=True)
    return {paired.COMPILING: compiling, **{f"{name}: {key}": value for name, figures in pieces.items() for key, value in figures.items()}}


def compare(results: Results) -> list[Comparison]:
    loads = [results.compare(f"{name}, weir / Kafka", f"{name}: per_cpu_second", WEIR, JVM) for name in LOADS]
    return [*loads, paired.geometric_mean("their geometric mean", loads, GATE),
            results.compare("paced p99, Kafka / weir", f"{PACED}: p99_ms", JVM, WEIR, P99_GOAL)]


def speed(test: kit.Test, options: argparse.Namespace) -> list[Verdict]:
    """Prints the medians of each load, over turns of the two clusters."""
    with contextlib.ExitStack() as stack:
        turns = {}
        for kind in (JVM, WEIR):
            cluster = stack.enter_context(Cluster(test, [kind] * 3, properties=PROPERTIES, heap="1g", start=False,
                                                  controller_properties=CONTROLLER_PROPERTIES, name=kind))
            for node in cluster.brokers.values():
                node.java_options = measure.brokers.JVM_PERFORMANCE
            cluster.start()
            small_requests(cluster, options.warm_up)
            turns[kind] = functools.partial(turn, cluster, options)
        results = paired.take(turns, paired.limits_of(options), compare, warm_share=paired.WARM_SHARE)
    measure.print_table([["load", "broker", "records per CPU-second", "records per second", "p99, ms", "compiling"]] + [
        [name, TITLES[kind],
         *(f"{results.median(kind, f'{name}: {key}'):.0f}" for key in ("per_cpu_second", "per_second", "p99_ms")),
         f"{results.median(kind, f'{name}: {paired.COMPILING}'):.0%}"] for name in LOADS for kind in (WEIR, JVM)])
    return paired.report(results.comparisons)


def memory(test: kit.Test, options: argparse.Namespace) -> list[list[str]]:
    """What one broker's live heap and its leases grow by, at rest."""
    rows = [["one more", "measured over", "heap, bytes", "leased, bytes"]]
    with Cluster(test, [WEIR] * (3 + options.peers), controller_properties=CONTROLLER_PROPERTIES, name="memory") as cluster:
        def at_rest() -> tuple[float, float]:
            samples = []
            for _ in range(10):
                time.sleep(0.15)
                metrics = {name: float(value) for name, value in cluster[1].metrics().items()}
                leased = sum(value for name, value in metrics.items() if name.startswith("weir_memory_use_bytes") and "cache" not in name)
                samples.append((metrics["weir_memory_allocated_bytes"] - metrics["weir_chunk_pool_idle_bytes"], leased))
            return min(heap for heap, _ in samples), min(leased for _, leased in samples)

        peers = list(cluster.brokers)[3:]
        cluster.create_topic([[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        before = at_rest()
        for what, count, assignment in (
                ("peer, with one partition in each direction", len(peers), [ids for peer in peers for ids in ([1, peer], [peer, 1])]),
                ("replica that this broker leads", options.replicas, [[1, 2, 3]] * options.replicas),
                ("replica that this broker follows", options.replicas, [[2, 3, 1]] * options.replicas),
                ("partition on other brokers only", options.replicas, [[2, 3, peers[0]]] * options.replicas)):
            cluster.create_topic(assignment)
            after = at_rest()
            rows.append([what, str(count), *(f"{(new - old) / count:.0f}" for new, old in zip(after, before, strict=True))])
            before = after
    return rows


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--rounds", max_seconds=300)
    parser.set_defaults(warm_seconds=600)
    parser.add_argument("--only", choices=("speed", "memory"))
    parser.add_argument("--warm-up", type=float, default=300, metavar="SECONDS", help="the longest warm-up of Kafka with small requests")
    parser.add_argument("--seconds", type=float, default=1, help="of each piece; a paced one takes twice as long")
    parser.add_argument("--pace", type=float, default=1, help="scales the rate of the paced load")
    parser.add_argument("--touch-mib", type=int, default=3072, help="memory to touch before each piece")
    parser.add_argument("--replicas", type=int, default=1000, help="of each kind, for the memory")
    parser.add_argument("--peers", type=int, default=6, help="for the memory")
    options = parser.parse_args()
    if min(options.replicas, options.peers, options.touch_mib) < 1 or (options.check and options.only == "memory"):
        parser.error("counts must be at least 1, and --check needs the speed")
    verdicts = []
    with tempfile.TemporaryDirectory(prefix="weir-replication-") as directory:
        test = kit.Test(None, directory, {})
        if options.only != "memory":
            verdicts = speed(test, options)
        if options.only != "speed":
            measure.print_table(memory(test, options))
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
