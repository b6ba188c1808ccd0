"""Kafka Streams, Flink and Spring Kafka read 96 partitions: with the stock consumer, and under a soft and a hard limit of 32 MiB.

Each program runs once, and stops after two thirds of the backlog. The hard limit's records are outside the heap, so the heap
of its run counts as the framework's own in the soft limit's gates. Maven fetches Flink and Spring."""

import json
import subprocess
import time
from pathlib import Path

from consuming.site import LIMIT_BYTES, MAX_TRAFFIC, TIMEOUT_SECONDS, Site, create_topic, matching
from paired import Verdict
from weirtest import agent, brokers, measure
from weirtest.measure import MIB

TOPICS, TOPIC_PARTITIONS, PARTITION_RECORDS, VALUE_BYTES = ("left", "right"), 48, 1500, 1000
PARTITIONS = len(TOPICS) * TOPIC_PARTITIONS
RECORDS = PARTITIONS * PARTITION_RECORDS * 2 // 3
RECORD_INTERVAL_MS = 100
MIN_RATE, MIN_LEAST_SERVED = 0.8, 0.5
PROGRAMS = ["StreamsMerge", "FlinkAligned", "SpringMembers"]
JVM_OPTIONS = ("-Xmx1g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:MarkSweepDeadRatio=0")


def fill(bootstrap: str, topic: str, first_ms: int) -> None:
    from confluent_kafka import Producer
    create_topic(bootstrap, topic, TOPIC_PARTITIONS)
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 1000, "batch.size": 16384})
    producer.list_topics(topic)
    for partition in range(TOPIC_PARTITIONS):
        value = f"{topic}-{partition}".ljust(VALUE_BYTES)
        for number in range(PARTITION_RECORDS):
            producer.produce(topic, value, partition=partition, timestamp=first_ms + number * RECORD_INTERVAL_MS)
    if producer.flush(TIMEOUT_SECONDS):
        raise RuntimeError(f"cannot fill {topic}")


def run(directory: Path, bootstrap: str, path: str, program: str, jar: Path | None) -> dict[str, int]:
    limit = [f"-javaagent:{jar.absolute()}=memory={LIMIT_BYTES}"] if jar else []
    properties = {"servers": bootstrap, "group": f"group-{time.monotonic_ns()}", "records": RECORDS, "partitions": PARTITIONS}
    done = subprocess.run([*brokers.DIE_WITH_PARENT, "java", *JVM_OPTIONS, *limit, *(f"-D{name}={value}" for name, value in properties.items()),
                           "-cp", path, program, *TOPICS], cwd=directory, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    results: list[dict[str, int]] = [json.loads(line) for line in done.stdout.splitlines() if line.startswith('{"ms"')]
    if not results or bool(results[0]["reported"]) != bool(jar):
        raise RuntimeError(f"{program} has failed, or ran the wrong consumer:\n{done.stdout[-1500:]}{done.stderr[-3000:]}")
    return results[0]


def missed_gates(kind: str, results: dict[str, dict[str, int]]) -> list[str]:
    it, stock = results[kind], results["stock"]
    memory = {"limit": it["reported"] <= LIMIT_BYTES}
    if kind == "soft":
        held_bytes = it["heap"] - results["hard"]["heap"]
        memory = {"heap": held_bytes <= 1.5 * LIMIT_BYTES, "MBean": abs(held_bytes - it["reported"]) <= LIMIT_BYTES / 4}
    gates = {**memory, "fairness": it["least"] >= MIN_LEAST_SERVED * stock["least"],
             "rate": stock["ms"] >= MIN_RATE * it["ms"], "traffic": it["received"] <= MAX_TRAFFIC * stock["received"]}
    return [name for name, holds in gates.items() if not holds]


def compare(site: Site) -> list[Verdict]:
    programs, jars = matching(PROGRAMS, site.options.only), {"stock": None, "hard": site.jar, "soft": agent.jar()}
    rows = [["program", "consumer", "live heap, MiB", "MBean, MiB", "least-served partition", "received, MB", "fetches", "records/s", "result"]]
    first_ms, verdicts = int(time.time() * 1000) - PARTITION_RECORDS * RECORD_INTERVAL_MS, []
    for topic in TOPICS:
        fill(site.broker.bootstrap, topic, first_ms)
    for program in programs:
        results: dict[str, dict[str, int]] = {}
        for kind, jar in jars.items():
            results[kind] = it = run(site.directory, site.broker.bootstrap, site.class_path(program, "Meter"), program, jar)
            verdicts.append(Verdict.of(not (missed := missed_gates(kind, results))))
            figures = it["heap"] // MIB, it["reported"] // MIB, it["least"], it["received"] // 10**6, it["fetches"], RECORDS * 1000 // it["ms"]
            rows.append([program, kind, *map(str, figures), f"MISSED: {', '.join(missed)}" if missed else "holds" * bool(jar)])
            print(" ", *rows[-1], flush=True)
    measure.print_table(rows)
    return verdicts
