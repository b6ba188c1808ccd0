#!/usr/bin/env python3
"""Measures records per broker CPU-second, and the latency from send to poll, with Kafka's Java clients at default settings.

One producer writes records of 1 KiB at a fixed rate, and two groups follow each topic. Every broker has clients of its own, and the
brokers take turns. Kafka's JIT compiler time is not counted."""

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import gates
import page_supply
import revisions
from weirtest import brokers, measure
from weirtest.kit import check

KAFKA, EARLIER = "kafka-4.4.0", "earlier"
GATE, GOAL, GROUPS_PER_TOPIC = 3.0, 5.0, 2
# Runs for so many seconds, and returns its figures.
Turn = Callable[[float], dict[str, float]]


class Load(NamedTuple):
    topics: int
    partitions_per_topic: int
    members_per_group: int
    records_per_second: int


LOADS = {"tailing": Load(1, 16, 1, 10_000), "wide": Load(10, 100, 5, 1_000)}


@contextlib.contextmanager
def running(name: str, load: Load, earlier: Path | None) -> Iterator[Turn]:
    with brokers.shared(KAFKA if name == KAFKA else "weir", binary=earlier if name == EARLIER else None, budget="64MiB",
                        java_options=["-XX:-UseDynamicNumberOfCompilerThreads"]) as broker:
        for number in range(load.topics):
            measure.make_topic(broker.bootstrap, f"t{number}", load.partitions_per_topic)
        command = [*brokers.DIE_WITH_PARENT, *brokers.java_command("4.4.0", heap="1g"), Path(__file__).parent / "clients" / "EndToEnd.java",
                   broker.bootstrap, load.topics, GROUPS_PER_TOPIC, load.members_per_group, load.records_per_second]
        with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
            def turn(seconds: float) -> dict[str, float]:
                before = measure.working_seconds(broker.pid)
                print(seconds, file=clients.stdin, flush=True)
                line = next((it for it in clients.stdout or () if it.startswith("{")), "")
                check(line, f"the clients of {name} have failed")
                figures = json.loads(line)
                return {**figures, "rate": figures["records"] / (measure.working_seconds(broker.pid) - before)}
            yield turn


def measure_load(load: Load, names: list[str], options: argparse.Namespace) -> dict[str, list[dict[str, float]]]:
    results: dict[str, list[dict[str, float]]] = {name: [] for name in names}
    with contextlib.ExitStack() as stack:
        turns = {}
        for name in names:
            turns[name] = stack.enter_context(running(name, load, options.against))
            turns[name](options.warm_up if name == KAFKA else options.warm_up / 9)
        for number in range(options.rounds):
            for name in names[::-1] if number % 2 else names:
                with page_supply.supplied(page_supply.AHEAD_BYTES + int(options.seconds * load.records_per_second) * 2048):
                    results[name].append(figures := turns[name](options.seconds))
                check(not options.check or figures["seconds"] < 1.1 * options.seconds, f"{name} did not keep up with the load: {figures}")
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help=f"fail below {GATE} times Kafka, or {gates.NO_REGRESSION} times the other build")
    parser.add_argument("--only", choices=LOADS)
    parser.add_argument("--against", type=revisions.binary, metavar="REV", help=revisions.HELP)
    parser.add_argument("--without-kafka", action="store_true")
    parser.add_argument("--warm-up", type=float, default=90, metavar="SECONDS", help="for Kafka; the clients of other brokers get a ninth")
    parser.add_argument("--seconds", type=float, default=2, help="of each turn")
    parser.add_argument("--rounds", type=int, default=9)
    measure.in_venv()
    options = parser.parse_args()
    least = {**({} if options.without_kafka else {KAFKA: GATE}), **({EARLIER: gates.NO_REGRESSION} if options.against else {})}
    rows, missed = [["load", "broker", "records per CPU-second", "p50, ms", "p99, ms", "weir × it", "gate"]], False
    for title in [options.only] if options.only else LOADS:
        results = measure_load(LOADS[title], ["weir", *least], options)
        for name, turns in results.items():
            rate, p50, p99 = (statistics.median(it[what] for it in turns) for what in ("rate", "p50_ms", "p99_ms"))
            ratios = [ours["rate"] / theirs["rate"] for ours, theirs in zip(results["weir"], turns, strict=True)]
            ratio, verdict = statistics.median(ratios), ["", ""]
            if name in least:
                missed |= ratio < least[name]
                verdict = [f"{ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})", f"{least[name]}: {'MISSED' if ratio < least[name] else 'holds'}"]
            rows.append([title, name, f"{rate:,.0f}", f"{p50:.1f}", f"{p99:.1f}", *verdict])
    measure.print_table(rows)
    print(f"The goal is {GOAL} times Kafka.")
    return int(options.check and missed)


if __name__ == "__main__":
    sys.exit(main())
