#!/usr/bin/env python3
"""Kafka Streams, Flink and Spring Kafka read 96 partitions: with the stock consumer, and under a soft and a hard limit of 32 MiB.

    frameworks.py --hard weir-consumer.jar --soft weir-agent.jar    --soft may be omitted
    frameworks.py --only TEXT ...                                   the frameworks whose name contains TEXT
    frameworks.py --check ...                                       exit code 1 if a gate is missed

Each program runs once, and stops after two thirds of the backlog. The hard limit's records are outside the heap, so the heap
of its run counts as the framework's own in the soft limit's gates. Maven fetches Flink and Spring."""

import argparse
import contextlib
import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import client
from limit_costs import MAX_TRAFFIC
from many_consumers import LIMIT_BYTES, TIMEOUT_SECONDS, fetch
from weirtest import measure
from weirtest.measure import MIB, brokers

TOPICS, TOPIC_PARTITIONS, PARTITION_RECORDS, VALUE_BYTES = ("left", "right"), 48, 1500, 1000
PARTITIONS = len(TOPICS) * TOPIC_PARTITIONS
RECORDS = PARTITIONS * PARTITION_RECORDS * 2 // 3
RECORD_INTERVAL_MS = 100
MIN_RATE, MIN_LEAST_SERVED = 0.8, 0.5
# Each main class, and the program of many_consumers.py whose jars it needs.
PROGRAMS = {"StreamsMerge": None, "FlinkAligned": "FlinkSink", "SpringMembers": "SpringBootSink"}
JVM_OPTIONS = ("-Xmx1g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:MarkSweepDeadRatio=0")


def fill(bootstrap: str, topic: str, first_ms: int) -> None:
    from confluent_kafka import Producer
    subprocess.run([brokers.BINARY, "topic", "--create", "--topic", topic, "--partitions", str(TOPIC_PARTITIONS), "-b", bootstrap],
                   check=True, stdout=subprocess.DEVNULL)
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 1000, "batch.size": 16384})
    producer.list_topics(topic)
    for partition in range(TOPIC_PARTITIONS):
        value = f"{topic}-{partition}".ljust(VALUE_BYTES)
        for number in range(PARTITION_RECORDS):
            producer.produce(topic, value, partition=partition, timestamp=first_ms + number * RECORD_INTERVAL_MS)
    if producer.flush(TIMEOUT_SECONDS):
        raise RuntimeError(f"cannot fill {topic}")


def compile_program(directory: Path, program: str) -> str:
    """Returns its class path."""
    jars = fetch(name) if (name := PROGRAMS[program]) else Path(brokers.INTEROP) / "kafka-4.4.0/libs"
    path = f"{directory}:{jars}/*"
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-nowarn", "-cp", path, "-d", directory, client.PEERS / "Meter.java",
                    client.PEERS / f"{program}.java"], check=True)
    return path


def run(directory: Path, bootstrap: str, path: str, program: str, jar: Path | None) -> dict[str, int]:
    agent = [f"-javaagent:{jar.absolute()}", f"-Dweir.memory={LIMIT_BYTES}"] if jar else []
    properties = {"servers": bootstrap, "group": f"group-{time.monotonic_ns()}", "records": RECORDS, "partitions": PARTITIONS}
    done = subprocess.run([*brokers.DIE_WITH_PARENT, "java", *JVM_OPTIONS, *agent, *(f"-D{name}={value}" for name, value in properties.items()),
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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--soft", type=Path, metavar="JAR")
    parser.add_argument("--hard", type=Path, required=True, metavar="JAR")
    parser.add_argument("--only", default="", metavar="TEXT")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    programs = [it for it in PROGRAMS if options.only in it]
    jars = {kind: jar for kind, jar in {"hard": options.hard, "soft": options.soft}.items() if jar}
    if not programs:
        parser.error(f"--only {options.only} matches no framework")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    rows = [["program", "consumer", "live heap, MiB", "MBean, MiB", "least-served partition", "received, MB", "fetches", "records/s", "result"]]
    holds = True
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-frameworks-")))
        broker = brokers.Broker("weir", directory / "broker", {"group.initial.rebalance.delay.ms": "3000"}, budget="256MiB")
        stack.callback(broker.kill)
        first_ms = int(time.time() * 1000) - PARTITION_RECORDS * RECORD_INTERVAL_MS
        for topic in TOPICS:
            fill(broker.bootstrap, topic, first_ms)
        for program in programs:
            path = compile_program(directory, program)
            results: dict[str, dict[str, int]] = {}
            for kind, jar in {"stock": None, **jars}.items():
                results[kind] = it = run(directory, broker.bootstrap, path, program, jar)
                holds &= not (missed := missed_gates(kind, results))
                figures = it["heap"] // MIB, it["reported"] // MIB, it["least"], it["received"] // 10**6, it["fetches"], RECORDS * 1000 // it["ms"]
                rows.append([program, kind, *map(str, figures), f"MISSED: {', '.join(missed)}" if missed else "holds" * bool(jar)])
                print(" ", *rows[-1], flush=True)
    measure.print_table(rows)
    return int(options.check and not holds)


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
