#!/usr/bin/env python3
"""Measures whether weir uses many disks and a distant store. A preloaded library adds the delays.

disks    Each sync, read, rename and unlink takes 8 ms. The figure is the work per second of 12 directories beside that of one, with
         the same work in each. weir sees 64 CPUs and has 4 GiB. A move copies its bytes in the kernel, which is not delayed.
remote   Opening a segment of a directory store takes 50 ms. 200 readers of their own partitions read from weir with 1 GiB, and from
         Kafka 3.9.2. Both have remote.log.reader.threads=200. It needs tests/setup.sh and tests/tier/setup.sh."""

import argparse
import contextlib
import functools
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from weirtest import measure

measure.in_venv()

import paired
import tier
from paired import Figures, Gate, Limits, Results
from weirtest import batches, records
from weirtest.kit import wait_until
from weirtest.large_machine import Disks, Machine
from weirtest.tiered import produce_all, tiered_topic
from weirtest.wire import Wire

MIB = 1 << 20
DISKS, READERS, BATCHES = 12, 200, 8
# The cap leaves descriptors for the files of all partitions, also with a low ulimit -n.
PROPERTIES = {"memory.budget.bytes": 4096 * MIB, "max.connections": 1000}
# The work, and its partitions and their segments in each directory.
LOADS = {"flushing": ("flushing", 200, 1), "recovery": ("recovery", 200, 1), "retention": ("retention", 2, 50),
         "compaction": ("compaction", 2, 25), "moves": ("moves", 1, 300), "small-moves": ("moves", 1, 3)}


def disk_turn(machine: Any, load: str, disks: int) -> Figures:
    work, partitions, segments = LOADS[load]
    # A single move needs a second directory as its target.
    server = Disks(machine, max(disks, 2 if work == "moves" else 1), disks * partitions, segments, PROPERTIES)
    try:
        # A move copies a file twice if it has changed in the last 2 s.
        time.sleep(2 if work == "moves" else 0)
        with machine.delaying(8, "sync,read,rename,unlink", "*/weir/disk*"):
            began = time.monotonic()
            server.finish(getattr(server, work)())
            return {"rate": disks * partitions * segments / (time.monotonic() - began)}
    finally:
        server.kill()
        server.remove()


def on_disks(directory: Path, load: str, limits: Limits) -> Results:
    machine = Machine(directory)
    turns: dict[str, paired.Turn] = {name: functools.partial(disk_turn, machine, load, disks) for name, disks in (("weir", DISKS), ("one directory", 1))}
    return tier.compare(f"{load}, segments/s", turns, Gate(8), limits, None)


def remote_turn(broker: Any) -> Figures:
    if broker.kind == "weir":
        # A restart empties the cache.
        broker.stop()
        broker.start()
    with measure.CpuTime(broker.pid) as cpu:
        read = measure.program("tier_reader", broker.bootstrap, "t", READERS, BATCHES, READERS, BATCHES, MIB, 0, timeout=500)
    return {"rate": read["bytes"] / MIB / read["seconds"], paired.COMPILING: cpu.compiling}


def from_store(directory: Path, limits: Limits) -> Results:
    def fill(broker: Any) -> None:
        client = Wire(broker.bootstrap)
        tiered_topic(client, "t", READERS, BATCHES * MIB // 2)
        wait_until(lambda: all(client.offset_for("t", index, -1)[0] == 0 for index in range(READERS)), "the leaders")
        for index in range(READERS):
            produce_all(client, "t", index, [batch] * (BATCHES + 1))
        wait_until(lambda: len(list(broker.data.glob("t-*/*.log"))) == READERS, f"{broker.kind} has offloaded the topic", 600)

    machine, batch = Machine(directory, "CPUS"), batches.build(list(records.values(0, 1, MIB // 2)))
    settings = {"remote.log.reader.threads": READERS, "remote.log.reader.max.pending.tasks": 2 * READERS, "socket.listen.backlog.size": 1024}
    with contextlib.ExitStack() as running:
        turns: dict[str, paired.Turn] = {}
        for kind in ("weir", "kafka-3.9.2"):
            broker = tier.on_directory(kind, directory / kind, settings, "1GiB", machine.prefix)
            running.callback(broker.kill)
            fill(broker)
            turns[kind] = functools.partial(remote_turn, broker)
        with machine.delaying(50, "open", "*/store/*.log"):
            return tier.compare("remote, MiB/s", turns, Gate(1), limits)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--only", action="append", choices=[*LOADS, "remote"])
    options = parser.parse_args()
    results, limits = [], paired.limits_of(options)
    for load in options.only or [*LOADS, "remote"]:
        with tempfile.TemporaryDirectory(prefix="weir-large-machine-") as scratch:
            results.append(from_store(Path(scratch), limits) if load == "remote" else on_disks(Path(scratch), load, limits))
    measure.print_table([["", "weir", "peer"], *([it.comparisons[0].name, *(f"{it.median(name, 'rate'):.0f}" for name in it.turns)] for it in results)])
    verdicts = paired.report([it.comparisons[0] for it in results])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
