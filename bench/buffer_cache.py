#!/usr/bin/env python3
"""Measures what -Djdk.nio.maxCachedBufferSize=1048576 costs Apache Kafka in CPU time for each batch of 79 MiB.

A broker with the flag and one without it take turns of one batch, first with Kafka's default socket buffers and then with buffers
of 1 MiB. The time of the JIT compilers is subtracted. Needs tests/setup.sh, and a net.core.rmem_max of at least 1 MiB."""

import argparse
import contextlib
import functools
import sys
from pathlib import Path

from weirtest import brokers, measure

measure.in_venv()

import paired
from beside_kafka import KAFKA
from large_batch import TOPIC, LargeBatches
from weirtest.measure import MIB

JAVA_OPTIONS = {"without the flag": [], "with the flag": [f"-Djdk.nio.maxCachedBufferSize={MIB}"]}
SOCKET_BUFFERS = {"default": {}, "1 MiB": {"socket.receive.buffer.bytes": MIB, "socket.send.buffer.bytes": MIB}}
# The warm-up touches the heap and fills the threads' caches. It ends early on a broker for which that cost is negligible.
WARM_BATCHES, WARM_CPU_SECONDS = 12, 5


def send_batch(pid: int, load: LargeBatches) -> dict[str, float]:
    with measure.CpuTime(pid) as cpu:
        _, errors = load.send()
    if errors:
        sys.exit(f"a batch failed: {errors[0]}")
    return {"seconds": cpu.working}


def warm_up(turn: paired.Turn) -> None:
    seconds: list[float] = []
    while len(seconds) < WARM_BATCHES and sum(seconds) < WARM_CPU_SECONDS:
        seconds.append(turn()["seconds"])


def compare(properties: dict[str, int], batches: int) -> list[str]:
    """Returns one cell of the table for each entry of JAVA_OPTIONS."""
    with contextlib.ExitStack() as stack:
        turns = {}
        for name, java_options in JAVA_OPTIONS.items():
            broker = stack.enter_context(brokers.shared(KAFKA, properties, java_options=java_options))
            measure.make_topic(broker.bootstrap, TOPIC, 1, max_message_bytes=100 * MIB)
            turns[name] = functools.partial(send_batch, broker.pid, LargeBatches(broker.bootstrap, 1))
            warm_up(turns[name])
        results = paired.take(turns, paired.Limits(batches, batches))
    seconds = {name: results.values(name, "seconds") for name in turns}
    return [f"{results.median(name, 'seconds'):.2f} ({min(it):.2f} to {max(it):.2f})" for name, it in seconds.items()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--batches", type=int, default=3, help="measured batches for each broker (default %(default)s)")
    batches = parser.parse_args().batches
    if batches < 1:
        parser.error(f"--batches is {batches}, and must be at least 1")
    if (limit_bytes := int(Path("/proc/sys/net/core/rmem_max").read_text())) < MIB:
        sys.exit(f"net.core.rmem_max is {limit_bytes}, which limits the socket buffers: raise it to {MIB}")
    rows = [[name, *compare(properties, batches)] for name, properties in SOCKET_BUFFERS.items()]
    print(f"Broker CPU-seconds for a batch of 79 MiB: the median and the range of {batches} batches")
    measure.print_table([["socket buffers", *JAVA_OPTIONS], *rows])


if __name__ == "__main__":
    main()
