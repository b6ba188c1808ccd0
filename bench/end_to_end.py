#!/usr/bin/env python3
"""Measures records per broker CPU-second, and the latency from send to poll, with Kafka's Java clients at default settings.

One producer writes records of 1 KiB at a fixed rate, and two groups follow each topic. Every broker has clients of its own, and the
brokers take turns. Neither syncs, and Kafka's JIT compiler time is not counted."""

import argparse
import contextlib
import functools
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import figures
import page_supply
import paired
from paired import Comparison, Gate, Results
from weirtest import brokers, measure
from weirtest.kit import check

KAFKA, FLOOR = "kafka-4.4.0", "floor"
GROUPS_PER_TOPIC = 2
KAFKA_GATE, PACKAGED_GATE = Gate(1, goal=5), Gate(3.6, goal=5)
# Runs for so many seconds, and returns its figures.
Turn = Callable[[float], dict[str, float]]


class Load(NamedTuple):
    topics: int
    partitions_per_topic: int
    members_per_group: int
    records_per_second: int


LOADS = {"tailing": Load(1, 16, 1, 10_000), "wide": Load(10, 100, 5, 1_000)}


@contextlib.contextmanager
def running(name: str, load: Load, properties: dict[str, str]) -> Iterator[Turn]:
    with brokers.shared(name, properties, budget="64MiB", java_options=["-XX:-UseDynamicNumberOfCompilerThreads"]) as broker:
        for number in range(load.topics):
            measure.make_topic(broker.bootstrap, f"t{number}", load.partitions_per_topic)
        command = [*brokers.DIE_WITH_PARENT, *brokers.java_command("4.4.0", heap="1g"), Path(__file__).parent / "clients" / "EndToEnd.java",
                   broker.bootstrap, load.topics, GROUPS_PER_TOPIC, load.members_per_group, load.records_per_second]
        with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
            def turn(seconds: float) -> dict[str, float]:
                with measure.CpuTime(broker.pid) as cpu:
                    print(seconds, file=clients.stdin, flush=True)
                    line = next((it for it in clients.stdout or () if it.startswith("{")), "")
                    check(line, f"the clients of {name} have failed")
                seen = json.loads(line)
                return {**seen, "rate": seen["records"] / cpu.working, paired.COMPILING: cpu.compiling}
            yield turn


def floor_turn(load: Load, seconds: float) -> dict[str, float]:
    """A loop that only receives, appends and sends. Its batches have the 16 records that fill the default `batch.size`."""
    records = 16
    result = measure.program("floor", "tail", tempfile.gettempdir(), load.partitions_per_topic, GROUPS_PER_TOPIC, records * 1024,
                             load.records_per_second / records, seconds)
    return {"rate": result["batches"] * records / result["cpu_seconds"], paired.COMPILING: 0}


def measured(turn: Turn, load: Load, seconds: float) -> paired.Figures:
    with page_supply.supplied(page_supply.AHEAD_BYTES + int(seconds * load.records_per_second) * 2048):
        return turn(seconds)


def measure_load(title: str, gates: dict[str, Gate], options: argparse.Namespace) -> Results:
    """`gates` has the gate of each peer."""
    load = LOADS[title]

    def compare(results: Results) -> list[Comparison]:
        return [results.compare(f"{title}, weir / {peer}", "rate", "weir", peer, gate) for peer, gate in gates.items()]

    with contextlib.ExitStack() as stack:
        turns = {}
        for name in ("weir", *gates):
            turn = functools.partial(floor_turn, load) if name == FLOOR else stack.enter_context(running(name, load, brokers.NO_SYNCS))
            turn(options.warm_up if name == KAFKA else options.warm_up / 9)
            turns[name] = functools.partial(measured, turn, load, options.seconds)
        return paired.take(turns, paired.limits_of(options), compare, warm_share=paired.WARM_SHARE if KAFKA in gates else None)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    paired.add_flags(parser, "--rounds", max_seconds=240)
    parser.add_argument("--only", choices=LOADS)
    parser.add_argument("--without-kafka", action="store_true")
    parser.add_argument("--packaged", action="store_true", help="applies the gate of packaging/build.sh --pgo to the tailing load")
    parser.add_argument("--warm-up", type=float, default=90, metavar="SECONDS",
                        help="the shortest warm-up of Kafka; the clients of other brokers get a ninth")
    parser.add_argument("--seconds", type=float, default=2, help="of each turn")
    measure.in_venv()
    options = parser.parse_args()
    rows, comparisons = [["load", "broker", "records per CPU-second", "p50, ms", "p99, ms"]], []
    late = []
    for title in [options.only] if options.only else LOADS:
        gate = PACKAGED_GATE if options.packaged and title == "tailing" else KAFKA_GATE
        gates = {} if options.without_kafka else {KAFKA: gate}
        if title == "tailing":
            gates[FLOOR] = paired.NO_GATE
        results = measure_load(title, gates, options)
        comparisons += results.comparisons
        for name in results.turns:
            if name == FLOOR:
                rows.append([title, name, f"{results.median(name, 'rate'):,.0f}", "", ""])
                continue
            rate, p50, p99 = (results.median(name, what) for what in ("rate", "p50_ms", "p99_ms"))
            figures.record(f"{title}, {name}, p99 ms", p99)
            rows.append([title, name, f"{rate:,.0f}", f"{p50:.1f}", f"{p99:.1f}"])
            if (seconds := max(results.values(name, "seconds"))) >= 1.1 * options.seconds:
                late.append(f"MISSED {name} did not keep up with the {title} load: a turn took {seconds:.1f} s")
    measure.print_table(rows)
    verdicts = [*paired.report(comparisons), paired.Verdict.of(not late)]
    for line in late:
        print(line)
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
