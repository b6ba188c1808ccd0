#!/usr/bin/env python3
"""Measures a single node's backup, and its use in a test.

backup      `weir backup` beside `cp -a` and a sync of the copy, with the broker's memory and the longest Produce meanwhile
temporary   the time from the start of a process to a group's first record, beside Kafka"""

import argparse
import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import paired
from end_to_end import KAFKA
from paired import Figures, Gate, Verdict
from weirtest import brokers, measure
from weirtest.frames import batch
from weirtest.kit import equal
from weirtest.measure import MIB
from weirtest.wire import Wire

BUDGET = 256 * MIB
LONGEST_DELAY_S = 1
BACKUP_GATE, TEMPORARY_GATE = Gate(0.8), Gate(20)
TOPIC_PARTITIONS = 100
# 10,000 partitions of this size have 5 GiB.
PARTITION_BYTES = 537_000


def fill(client: Wire, partitions: int) -> None:
    records = batch([os.urandom(PARTITION_BYTES)], int(time.time() * 1000))
    for topic in (f"t{it}" for it in range(partitions // TOPIC_PARTITIONS)):
        equal(client.create_topic(topic, TOPIC_PARTITIONS), 0, "CreateTopics")
        for index in range(TOPIC_PARTITIONS):
            equal(client.produce(topic, index, records)[0], 0, "Produce")


def backup(options: argparse.Namespace) -> list[Verdict]:
    with brokers.shared("weir", budget=BUDGET) as broker, contextlib.closing(Wire(broker.bootstrap)) as client:
        copy, small = broker.dir / "copy", batch([b"x"], int(time.time() * 1000))

        def produce_seconds() -> float:
            began = time.monotonic()
            equal(client.produce("t0", 0, small)[0], 0, "Produce")
            return time.monotonic() - began

        def turn(*commands: list[str | Path]) -> Figures:
            with measure.Peak(broker.pid) as memory, measure.SampledPeak(produce_seconds, 0.01) as delay:
                began = time.monotonic()
                for command in commands:
                    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
                seconds = time.monotonic() - began
            shutil.rmtree(copy)
            os.sync()
            return {"rate": options.partitions * PARTITION_BYTES / MIB / seconds, "delay_s": delay.peak, "memory": memory.peak}

        fill(client, options.partitions)
        turns = {"weir": functools.partial(turn, [brokers.BINARY, "backup", broker.dir / "server.properties", "--to", copy]),
                 "cp -a": functools.partial(turn, ["cp", "-a", broker.data, copy], ["sync", "--file-system", copy])}
        results = paired.take(turns, paired.limits_of(options), lambda it: it.compare_rates("backup", BACKUP_GATE))
    measure.print_table([[f"{options.partitions:,} partitions", "MiB/s", "longest Produce, s", "broker's memory, MiB"], *(
        [name, f"{results.median(name, 'rate'):,.0f}", f"{max(results.values(name, 'delay_s')):.3f}", measure.mib(max(results.values(name, "memory")))]
        for name in turns)])
    bounds = Verdict.of(max(results.values("weir", "delay_s")) <= LONGEST_DELAY_S and max(results.values("weir", "memory")) <= BUDGET)
    print(f"No Produce takes more than {LONGEST_DELAY_S} s, and the broker stays within {BUDGET // MIB} MiB: {bounds}")
    return [bounds, *paired.report(results.comparisons)]


def start_weir(stack: contextlib.ExitStack) -> str:
    server = stack.enter_context(subprocess.Popen([*brokers.DIE_WITH_PARENT, brokers.BINARY, "server", "--temporary"],
                                                  stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
    stack.callback(server.terminate)
    return next(iter(server.stdout or ())).strip()


def start_kafka(stack: contextlib.ExitStack) -> str:
    broker = brokers.Broker(KAFKA, stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-one-node-")))
    stack.callback(broker.kill)
    return str(broker.bootstrap)


def first_record(start: Callable[[contextlib.ExitStack], str]) -> Figures:
    with contextlib.ExitStack() as stack:
        began = time.monotonic()
        kcat = ["kcat", "-b", start(stack)]
        subprocess.run([*kcat, "-P", "-t", "orders"], input=b"first\n", check=True, stderr=subprocess.DEVNULL)
        with subprocess.Popen([*kcat, "-u", "-q", "-X", "auto.offset.reset=earliest", "-G", "g", "orders"], stdout=subprocess.PIPE) as member:
            equal(next(iter(member.stdout or ())), b"first\n", "the first record")
            seconds = time.monotonic() - began
            member.kill()
    return {"rate": 1 / seconds}


def temporary(options: argparse.Namespace) -> list[Verdict]:
    turns = {"weir": functools.partial(first_record, start_weir), KAFKA: functools.partial(first_record, start_kafka)}
    results = paired.take(turns, paired.limits_of(options), lambda it: it.compare_rates("first record", TEMPORARY_GATE))
    measure.print_table([["a group's first record", "seconds"], *([name, f"{1 / results.median(name, 'rate'):.2f}"] for name in turns)])
    return paired.report(results.comparisons)


def main() -> int:
    parts = {"backup": backup, "temporary": temporary}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--partitions", type=int, default=10_000, help=f"of the backup, in multiples of {TOPIC_PARTITIONS} (default %(default)s)")
    measure.in_venv()
    options = parser.parse_args()
    verdicts = [it for name, part in parts.items() if options.only in (None, name) for it in part(options)]
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
