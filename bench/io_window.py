#!/usr/bin/env python3
"""Compares Kafka 3.9.2 alone, with jdk.nio.maxCachedBufferSize, and with the agent's windows: direct memory, CPU time and system calls.

The brokers take turns with batches of 79 MiB, remote reads of 55 MiB, and small requests. The time of the JIT compilers is subtracted.
The system calls are the reads and writes that /proc counts. The gates apply to the default window, and to the option heap while its pool is not short.
Needs tests/setup.sh, tests/tier/setup.sh, 2 GiB of memory for each broker, and a net.core.rmem_max of at least 1 MiB."""

import argparse
import contextlib
import functools
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from weirtest import measure

measure.in_venv()

import figures
import page_supply
import paired
import tier
from large_batch import TOPIC, LargeBatches
from weirtest import agent, batches, brokers, records, stores, tiered
from weirtest.kit import equal, wait_until
from weirtest.measure import MIB
from weirtest.wire import Wire

ALONE, DEFAULT, HEAP = "alone", "window=default", "heap=192MiB"
CONTENDERS = [ALONE, "flag=1", "flag=4", "flag=16", "window=64KiB", "window=256KiB", DEFAULT, "window=4MiB", HEAP]
CPU_GATES = {DEFAULT: paired.Gate(1, goal=2), HEAP: paired.Gate(1 / 1.05)}
SEGMENT_MIB, SMALL_PAIRS = 55, 300
# One large request is too short for a turn: /proc counts the compilers' time in steps of 10 ms, and only some requests cause a collection.
REPEATS = 4


def java_options(contender: str) -> list[str]:
    if contender.startswith("flag="):
        return [f"-Djdk.nio.maxCachedBufferSize={int(contender.removeprefix('flag=')) * MIB}"]
    return [] if contender == ALONE else [agent.flag("" if contender == DEFAULT else contender)]


def start(stack: contextlib.ExitStack, contender: str, socket_bytes: int) -> Any:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-window-")))
    properties = {
        **tiered.QUICK, **tier.INTERVALS, **tier.FOR_KAFKA, "socket.send.buffer.bytes": socket_bytes, "socket.receive.buffer.bytes": socket_bytes,
        "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        "remote.log.storage.manager.class.path": stores.LOCAL_TIERED_STORAGE_JAR, "rsm.config.dir": directory / "store",
        "log.cleaner.enable": "false", "log.segment.delete.delay.ms": 0, "broker.session.timeout.ms": 120_000}
    options = ["-XX:+AlwaysPreTouch", "-XX:MaxDirectMemorySize=4g", "-XX:NativeMemoryTracking=summary", *java_options(contender)]
    broker = stack.enter_context(brokers.shared("kafka-3.9.2", properties, directory, heap="768m", java_options=options))
    measure.make_topic(broker.bootstrap, TOPIC, 1, max_message_bytes=100 * MIB, retention_ms=1000)
    measure.make_topic(broker.bootstrap, "small", 1)
    records.write(Wire(broker.bootstrap), tier.TOPIC, 1, 1, SEGMENT_MIB, MIB)
    wait_until(lambda: len(list(broker.data.glob(f"{tier.TOPIC}-0/*.log"))) == 1, f"{contender} has offloaded the topic")
    return broker


def large_batch(load: LargeBatches, broker: Any) -> int:
    """Like the other loads, it returns its number of requests."""
    load.bootstrap = broker.bootstrap
    equal(load.send()[1], [], "the errors of a large batch")
    return 1


def remote_read(broker: Any) -> int:
    records.read_at_once(broker, tier.TOPIC, 1, SEGMENT_MIB, 1, SEGMENT_MIB, verify=False)
    return 1


def small_requests(broker: Any) -> int:
    batch = batches.build([bytes(1000)])
    with contextlib.closing(Wire(broker.bootstrap)) as client:
        for _ in range(SMALL_PAIRS):
            error, offset = client.produce("small", 0, batch)
            equal((error, client.fetch("small", 0, offset)[0]), (0, 0), "the errors of Produce and Fetch")
    return 2 * SMALL_PAIRS


def system_calls(pid: int) -> int:
    """Of the threads that serve requests. The JVM's own threads read cgroup files at any time."""
    count = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith(("data-plane", "remote-log-read")):
                count += sum(map(int, re.findall(r"sysc[rw]: (\d+)", (thread / "io").read_text())))
    return count


def turn(load: Callable[[Any], int], broker: Any, repeats: int) -> paired.Figures:
    calls, requests = system_calls(broker.pid), 0
    with measure.CpuTime(broker.pid) as cpu:
        for _ in range(repeats):
            with page_supply.supplied(128 * MIB):
                requests += load(broker)
    return {"ms": 1000 * cpu.working / requests, "calls": (system_calls(broker.pid) - calls) / requests, paired.COMPILING: cpu.compiling}


def direct_mib(pid: int) -> list[float]:
    """At rest, and the peak. Native Memory Tracking counts temporary buffers on every JDK. Older ones report no peak."""
    text = subprocess.check_output(["jcmd", str(pid), "VM.native_memory", "summary"], text=True)
    [(now, rest)] = re.findall(r"Other \(reserved=\d+KB, committed=(\d+)KB\)\n(.*)", text)
    return [int(it) / 1024 for it in [now, *([now] if "at peak" in rest else re.findall(r"peak=(\d+)KB", rest))]]


def cpu_comparisons(load: str, results: paired.Results) -> list[paired.Comparison]:
    return [results.compare(f"{load}: CPU time alone / {name}", "ms", ALONE, name, CPU_GATES.get(name, paired.NO_GATE),
                            sole_peer=None if name == DEFAULT else name) for name in results.turns if name != ALONE]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="*", default=CONTENDERS, metavar="NAME", help="flag=MIB, window=SIZE or heap=SIZE, beside Kafka alone and the default")
    parser.add_argument("--socket-bytes", type=int, default=MIB, help="the brokers' socket buffers (default %(default)s; Kafka's is 102400)")
    paired.add_flags(parser, "--turns")
    options = parser.parse_args()
    limits = paired.limits_of(options)
    loads: dict[str, Callable[[Any], int]] = {
        "large batch": functools.partial(large_batch, LargeBatches("", 1)), "remote read": remote_read, "small request": small_requests}
    with contextlib.ExitStack() as stack:
        running = {name: start(stack, name, options.socket_bytes) for name in dict.fromkeys([ALONE, DEFAULT, *options.only])}
        results, verdicts = {}, []
        for title, load in loads.items():
            print(f"measuring: {title}", file=sys.stderr, flush=True)
            turns = {name: functools.partial(turn, load, broker, 1 if load is small_requests or name.startswith("flag=") else REPEATS)
                     for name, broker in running.items()}
            if load is small_requests:
                results[title] = paired.take(turns, paired.Limits(3, 3))
                if HEAP in turns:
                    pair = {name: functools.partial(turn, load, running[name], REPEATS) for name in (ALONE, HEAP)}
                    timed = paired.take(pair, limits, functools.partial(cpu_comparisons, title), warm_share=paired.WARM_SHARE)
                    verdicts += paired.report(timed.comparisons)
                continue
            # Each of Kafka's eight handlers and ten readers first allocates its buffer.
            for name in [ALONE, DEFAULT] * (12 // REPEATS):
                turns[name]()
            results[title] = paired.take(turns, limits, functools.partial(cpu_comparisons, title), warm_share=paired.WARM_SHARE)
            verdicts += paired.report(results[title].comparisons)
            print(flush=True)
        small = results.pop("small request")
        direct = {name: direct_mib(broker.pid) for name, broker in running.items()}
    rows = []
    for name, sizes in direct.items():
        for peak in sizes[1:]:
            figures.record(f"{name}, peak direct MiB", peak)
        for title, it in results.items():
            figures.record(f"{name}, {title}, CPU ms", it.median(name, "ms"))
        costs = (f"{it.median(name, 'ms'):.0f}, {it.median(name, 'calls'):.0f}" for it in results.values())
        rows.append([name, ", ".join(f"{it:.1f}" for it in sizes), *costs, f"{small.median(name, 'calls'):.2f}"])
    measure.print_table([["Kafka", "direct MiB: at rest, peak", *(f"{it}: CPU ms, calls" for it in results), "small request: calls"], *rows])
    # One more call for either kind of request would add 0.5. Heartbeats and merged wake-ups change the figure by much less.
    verdicts.append(paired.Verdict.of(round(2 * (small.median(DEFAULT, "calls") - small.median(ALONE, "calls"))) <= 0))
    print(f"\nsmall requests make no more system calls: {verdicts[-1]}")
    return int(paired.exit_code(verdicts)) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
