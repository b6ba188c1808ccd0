#!/usr/bin/env python3
"""Measures what a slow or frozen disk costs the other clients, on weir and on Apache Kafka with 40 network and I/O threads.

One log directory is a loop device with 8 ms per read; it also has the offsets topic. Backlog readers read it, or producers write to
it while it is frozen. Meanwhile each probe sends a request every 20 ms from a process of its own. Needs root.
"""

import argparse
import contextlib
import functools
import multiprocessing
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import paired
from paired import Comparison, Figures, Gate, Results, Verdict
from weirtest import brokers, measure, wire
from weirtest.kit import equal, wait_until
from weirtest.slow_disk import Volume

MIB = 1 << 20
GATE_MS = 25
BATCH_BYTES, BATCHES = 100_000, 12_000
KAFKA = "kafka-4.4.0"
NO_DISK = ("Metadata", "heartbeat", "other directory", "/livez")
TAIL = "produce and tail"
READERS = {"16 readers": 16, "200 readers": 200}
# The file system is frozen once, for twice the session timeout.
TURN_SECONDS, FROZEN_SECONDS = 4, 12


def request_of(probe: str, broker: brokers.Broker) -> Callable[[], object]:
    client, batch = wire.Wire(broker.bootstrap), wire.batch([bytes(1000)])

    def round_trip(topic: str) -> None:
        error, offset = client.produce(topic, 0, batch)
        equal((error, len(client.fetch(topic, 0, offset)[4])), (0, len(batch)), probe)
    requests: dict[str, Callable[[], object]] = {
        "Metadata": lambda: client.topics(["tail"]),
        "heartbeat": lambda: client.call("Heartbeat", group="member", generation=0, member="unknown"),
        "other directory": lambda: round_trip("other"),
        "/livez": lambda: urllib.request.urlopen(f"http://{broker.http}/livez").close(),
        TAIL: lambda: round_trip("tail")}
    return requests[probe]


def p99_ms(probe: str, number: int, seconds: float) -> float:
    """A request that takes long also counts for those that were due meanwhile. `number` is the broker's index in `brokers.STARTED`."""
    request, latencies, end = request_of(probe, brokers.STARTED[number]), [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        request()
        took_ms = (time.monotonic() - began) * 1000
        latencies += [took_ms - late_ms for late_ms in range(0, int(took_ms) + 1, 20)]
        time.sleep(0.02)
    return sorted(latencies)[len(latencies) * 99 // 100]


@contextlib.contextmanager
def group_member(broker: brokers.Broker) -> Iterator[list[object]]:
    """A member with a session of 6 s that commits twice a second. Yields its assignments."""
    from confluent_kafka import Consumer, TopicPartition
    assignments: list[object] = []
    member = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "member", "session.timeout.ms": 6000, "heartbeat.interval.ms": 1000,
                       "auto.commit.interval.ms": 500, "enable.auto.offset.store": False, "log_level": 0})
    member.subscribe(["idle"], on_assign=lambda _, partitions: assignments.append(partitions))
    wait_until(lambda: member.poll(0.1) or assignments, "an assignment")
    end = float("inf")

    def poll() -> None:
        while time.monotonic() < end:
            member.poll(0.2)
            if member.assignment():
                member.store_offsets(offsets=[TopicPartition("idle", 0, time.time_ns() // 1_000_000)])
    with ThreadPoolExecutor() as threads:
        threads.submit(poll)
        try:
            yield assignments
        finally:
            end = time.monotonic() + 3
    member.close()


def read_backlog(broker: brokers.Broker, readers: int, seconds: float) -> float:
    """Each reader has its own part of the log. Returns MiB per second."""
    began, share = time.monotonic(), BATCHES // readers

    def read(first: int) -> int:
        client, offset = wire.Wire(broker.bootstrap), first
        while offset < first + share and time.monotonic() < began + seconds:
            offset += len(wire.batches(client.fetch("backlog", 0, offset)[4]))
        return (offset - first) * BATCH_BYTES
    with ThreadPoolExecutor(readers) as threads:
        return sum(threads.map(read, range(0, BATCHES, share))) / MIB / (time.monotonic() - began)


def write_while_frozen(broker: brokers.Broker, volume: Volume, seconds: float) -> float:
    with ThreadPoolExecutor(16) as threads, volume.frozen():
        for _ in range(16):
            threads.submit(wire.Wire(broker.bootstrap).produce, "tail", 0, wire.batch([b"x"]))
        time.sleep(seconds)
    return 0


def measure_load(broker: brokers.Broker, volume: Volume, readers: int, seconds: float) -> Figures:
    """Returns the p99 of each probe, the rebalances and the MiB/s. Without readers, the file system is frozen."""
    probes = [it for it in (*NO_DISK, TAIL) if (it != "/livez" or broker.http) and (it != TAIL or readers)]
    volume.evict("backlog-0/0*")
    with multiprocessing.get_context("fork").Pool(len(probes)) as pool, group_member(broker) as assignments:
        latencies = pool.starmap_async(p99_ms, [(probe, brokers.STARTED.index(broker), seconds) for probe in probes], chunksize=1)
        rate = read_backlog(broker, readers, seconds) if readers else write_while_frozen(broker, volume, seconds)
        measured = dict(zip(probes, latencies.get()))
    return {**measured, "rebalances": len(assignments) - 1, "rate": rate}


@contextlib.contextmanager
def running(kind: str) -> Iterator[Callable[[int, float], Figures]]:
    """Yields `measure_load` for a new broker on a volume of its own."""
    with tempfile.TemporaryDirectory(prefix="weir-slow-disk-") as name, Volume(Path(name, "volume"), 2048, read_ms=8) as volume:
        broker = brokers.Broker(kind, name, {
            "log.dirs": f"{volume.path}/logs,{name}/other", "metadata.log.dir": f"{name}/metadata", "offsets.topic.num.partitions": 1,
            "num.network.threads": 40, "num.io.threads": 40, "log.segment.bytes": 64 * MIB, **brokers.NO_RETENTION,
            **brokers.NO_SYNCS})
        try:
            prepare(broker, volume)
            yield functools.partial(measure_load, broker, volume)
        finally:
            broker.kill()


def prepare(broker: brokers.Broker, volume: Volume) -> None:
    client, batch = wire.Wire(broker.bootstrap), wire.batch([bytes(BATCH_BYTES)])

    def create(topic: str) -> None:
        equal(client.create_topic(topic), 0, "CreateTopics")
        wait_until(lambda: client.offset_for(topic, 0, -1)[0] == 0, "a leader")
    # Both brokers alternate between the directories.
    for topic in ("backlog", "other", "tail", "idle"):
        create(topic)
    wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "idle", 0, 0) == 0, "a coordinator")
    equal(sorted(it.name for it in volume.path.glob("logs/*-0")), ["__consumer_offsets-0", "backlog-0", "tail-0"], "the slow partitions")
    for _ in range(BATCHES):
        equal(client.produce("backlog", 0, batch)[0], 0, "Produce")
    # For the JVM's compilers.
    for request in [request_of(probe, broker) for probe in ("Metadata", "heartbeat", TAIL)] * 2000:
        request()


def compare(load: str, results: Results) -> list[Comparison]:
    return [results.compare(f"{load}: backlog MiB/s, weir / Kafka", "rate", "weir", KAFKA, Gate(1)),
            results.compare(f"{load}: p99 of {TAIL}, Kafka / weir", TAIL, KAFKA, "weir", Gate(1)),
            *(Comparison(f"{load}: {GATE_MS} ms / weir's p99 of {probe}", [GATE_MS / it for it in results.values("weir", probe)], Gate(1))
              for probe in NO_DISK)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--seconds", type=float, help=f"of each turn (default {TURN_SECONDS}), and of the freeze (default {FROZEN_SECONDS})")
    options = parser.parse_args()
    measure.in_venv()
    with running("weir") as ours, running(KAFKA) as peer:
        both = {"weir": ours, KAFKA: peer}
        loads = {load: paired.take({kind: functools.partial(run, readers, options.seconds or TURN_SECONDS) for kind, run in both.items()},
                                   paired.limits_of(options), functools.partial(compare, load)) for load, readers in READERS.items()}
        loads["frozen"] = Results({kind: [run(0, options.seconds or FROZEN_SECONDS)] for kind, run in both.items()})
    rows = [["load", "broker", *(f"{probe}, p99 ms" for probe in (*NO_DISK, TAIL)), "rebalances", "MiB/s"]]
    for load, it in loads.items():
        for kind, turns in it.turns.items():
            latencies = [f"{it.median(kind, probe):.1f}" if probe in turns[0] else "-" for probe in (*NO_DISK, TAIL)]
            rows.append([load, kind, *latencies, str(sum(it.values(kind, "rebalances"))), f"{it.median(kind, 'rate'):.0f}"])
    measure.print_table(rows)
    # A member whose commit waits for the frozen file system ends its own session, on any broker.
    allowed = {"frozen": sum(loads["frozen"].values(KAFKA, "rebalances"))}
    missed = [f"{load}: the group rebalanced" for load, it in loads.items() if sum(it.values("weir", "rebalances")) > allowed.get(load, 0)]
    missed += [f"frozen: the p99 of {probe} is not below {GATE_MS} ms" for probe in NO_DISK if loads["frozen"].median("weir", probe) >= GATE_MS]
    verdicts = [*paired.report([each for it in loads.values() for each in it.comparisons]), Verdict.of(not missed)]
    for line in missed:
        print("MISSED", line)
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
