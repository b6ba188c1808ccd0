#!/usr/bin/env python3
"""Measures what weir's default syncs cost, with Kafka's Java clients at default settings.

tailing    records per broker CPU-second under the tailing load of end_to_end.py, beside a Kafka that syncs each batch and one that does not
slow       the throughput on 16 partitions with syncs of 10 ms, beside a Kafka that syncs each batch
who-pays   the throughput, and the latency at 500 records per second, with and without syncs"""

import argparse
import contextlib
import functools
import itertools
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import end_to_end
import figures
import paired
from end_to_end import KAFKA
from paired import Comparison, Figures, Gate, Results
from weirtest import brokers, measure
from weirtest.kit import Test, check
from weirtest.syncs import Syncs

SYNCING_KAFKA, WITHOUT_SYNCS = "syncing Kafka", "weir without syncs"
CONTENDERS: dict[str, tuple[str, dict[str, str]]] = {
    "weir": ("weir", {}), WITHOUT_SYNCS: ("weir", brokers.NO_SYNCS), KAFKA: (KAFKA, {}), SYNCING_KAFKA: (KAFKA, {"log.flush.interval.messages": "1"})}
TAILING_GATES = {KAFKA: Gate(1.6, goal=2.5), SYNCING_KAFKA: Gate(2, goal=4)}
SLOW_GATE = Gate(3)
DISKS = {"fast": 0, "slow": 10}
PACED_RATE = 500
# Takes the partitions, the milliseconds that each sync takes in addition, the seconds, and the records per second or 0 for no limit.
Producer = Callable[[int, int, float, int], Figures]


@contextlib.contextmanager
def producing(name: str, partition_counts: tuple[int, ...]) -> Iterator[Producer]:
    with tempfile.TemporaryDirectory(prefix="weir-durability-") as scratch:
        syncs = Syncs(Test(None, Path(scratch), {}))
        with brokers.shared(*CONTENDERS[name], prefix=syncs.prefix) as broker:
            for count in partition_counts:
                measure.make_topic(broker.bootstrap, f"t{count}", count)
            command = [*brokers.DIE_WITH_PARENT, *brokers.java_command("4.4.0"), Path(__file__).parent / "clients" / "Acknowledged.java", broker.bootstrap]
            with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
                def send(partitions: int, records: int, rate: int) -> Figures:
                    print(f"t{partitions} {max(records, 1)} {rate}", file=client.stdin, flush=True)
                    line = next((it for it in client.stdout or () if it.startswith("{")), "")
                    check(line, f"the producer of {name} has failed")
                    # Otherwise the next turn's syncs would wait for these pages.
                    os.sync()
                    return dict(json.loads(line))

                @functools.cache
                def first_rate(partitions: int, _delay_ms: int) -> float:
                    return [send(partitions, 2000 + 16 * partitions, 0) for _ in range(2)][-1]["rate"]

                def turn(partitions: int, delay_ms: int, seconds: float, rate: int) -> Figures:
                    syncs.set(delay_ms)
                    return send(partitions, int(seconds * (rate or first_rate(partitions, delay_ms))), rate)
                yield turn


def tailing(options: argparse.Namespace) -> list[Comparison]:
    def compare(results: Results) -> list[Comparison]:
        return [results.compare(f"tailing, weir / {peer}", "rate", "weir", peer, gate) for peer, gate in TAILING_GATES.items()]

    def measured(turn: end_to_end.Turn) -> Figures:
        os.sync()
        return end_to_end.measured(turn, load, options.seconds)

    load, turns = end_to_end.LOADS["tailing"], {}
    with contextlib.ExitStack() as stack:
        for name, (kind, properties) in CONTENDERS.items():
            turn = stack.enter_context(end_to_end.running(kind, load, properties))
            turn(options.warm_up if kind == KAFKA else options.warm_up / 9)
            turns[name] = functools.partial(measured, turn)
        results = paired.take(turns, paired.limits_of(options), compare, warm_share=paired.WARM_SHARE)
    measure.print_table([["tailing load", "records per CPU-second", "p50, ms", "p99, ms"], *(
        [name, f"{results.median(name, 'rate'):,.0f}", *(f"{results.median(name, it):.1f}" for it in ("p50_ms", "p99_ms"))] for name in turns)])
    return results.comparisons


def slow(options: argparse.Namespace) -> list[Comparison]:
    with producing("weir", (16,)) as weir, producing(SYNCING_KAFKA, (16,)) as kafka:
        turns = {name: functools.partial(it, 16, DISKS["slow"], options.seconds, 0) for name, it in (("weir", weir), (SYNCING_KAFKA, kafka))}
        results = paired.take(turns, paired.limits_of(options), lambda it: it.compare_rates("syncs of 10 ms", SLOW_GATE))
    measure.print_table([["syncs of 10 ms", "records/s"], *([name, f"{results.median(name, 'rate'):,.0f}"] for name in turns)])
    return results.comparisons


def who_pays(options: argparse.Namespace) -> list[Comparison]:
    counts, rows = (1, 1000), [["partitions", "syncs", "records/s", "p50, ms", "p99, ms"]]
    with producing("weir", counts) as syncing, producing(WITHOUT_SYNCS, counts) as cached:
        variants = {"off": (cached, 0), **{disk: (syncing, delay_ms) for disk, delay_ms in DISKS.items()}}
        for partitions in counts:
            turns = {f"{name}, {rate}": functools.partial(producer, partitions, delay_ms, options.seconds, rate)
                     for (name, (producer, delay_ms)), rate in itertools.product(variants.items(), (0, PACED_RATE))}
            results = paired.take(turns, paired.limits_of(options))
            for name in variants:
                found = {"records/s": results.median(f"{name}, 0", "rate"),
                         **{f"{it} ms": results.median(f"{name}, {PACED_RATE}", f"{it}_ms") for it in ("p50", "p99")}}
                for figure, value in found.items():
                    figures.record(f"{partitions}, {name}, {figure}", value)
                rows.append([str(partitions), name, *(f"{it:,.1f}" for it in found.values())])
    measure.print_table(rows)
    return []


def main() -> int:
    parts = {"tailing": tailing, "slow": slow, "who-pays": who_pays}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--warm-up", type=float, default=60, metavar="SECONDS", help="the shortest warm-up of each Kafka under the tailing load")
    parser.add_argument("--seconds", type=float, default=2, help="of each turn")
    measure.in_venv()
    options = parser.parse_args()
    verdicts = paired.report([it for name, part in parts.items() if options.only in (None, name) for it in part(options)])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
