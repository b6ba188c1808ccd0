"""The peak memory of many consumers in one process. A run fails if one of its consumers makes no progress."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import client
import figures
from consuming.site import LIMIT_BYTES, TIMEOUT_SECONDS, Site, check_consumer, java_for_memory, matching
from paired import Verdict
from weirtest import brokers, measure
from weirtest.measure import MIB

# Beyond the idle process and the limit. The Java figure includes the thread, the metrics and the heap that the collector keeps for them.
FIXED_BYTES = 8 * MIB
CONSUMER_BYTES = {"Java": 512 << 10, "Python": 256 << 10}
COUNTS = (1, 16, 200)
# Without a limit, so many consumers may need no more than stock ones. One is mostly its runtime, and 200 stock ones exceed the cap.
COMPARED_COUNT = 16
PARTITIONS, VALUE_BYTES = 2, 10_000
# A stock consumer that needs more is stopped.
CAP_BYTES = 2048 * MIB
# weir's consumers run under the limit or without any setting, and the stock ones with their defaults or tuned.
STOCK_KINDS = ("stock", "tuned")
KINDS = ("limited", "default", *STOCK_KINDS)
# A fetch returns one batch, which is the least that a broker sends. librdkafka requires fetch.max.bytes to be at least message.max.bytes.
SMALL_FETCHES = {"fetch.max.bytes": 16384, "max.partition.fetch.bytes": 16384}
TUNED = {"Java": {**SMALL_FETCHES, "max.poll.records": 10},
         "Python": {**SMALL_FETCHES, "message.max.bytes": 16384, "queued.max.messages.kbytes": 64, "fetch.queue.backoff.ms": 10}}


def fill(bootstrap: str, topic: str, records: int, partitions: int = PARTITIONS, value_bytes: int = VALUE_BYTES) -> None:
    """Each value has 100 random bytes, and a batch expands to 4 MB."""
    from confluent_kafka import Producer
    measure.make_topic(bootstrap, topic, partitions)
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "zstd", "linger.ms": 1000, "batch.size": 4_000_000,
                         "message.max.bytes": 4_000_000})
    for partition in range(partitions):
        for _ in range(records):
            producer.produce(topic, os.urandom(50).hex().encode().ljust(value_bytes), partition=partition)
        if producer.flush(TIMEOUT_SECONDS):
            raise RuntimeError(f"cannot fill {topic}")


def program(site: Site, language: str, kind: str) -> list[str]:
    is_weir, is_limited = kind not in STOCK_KINDS, kind == "limited"
    if language == "Java":
        agent = [f"-javaagent:{site.jar}"] * is_weir + [f"-Dweir.memory={LIMIT_BYTES}"] * is_limited
        # By default, 40 % of a grown heap is free. That is equal for all kinds, but the short form has only the gate.
        tight = ["-XX:MinHeapFreeRatio=10"] * site.options.short
        return [*java_for_memory(), *tight, "-Xmx3g", *agent, "-cp", site.class_path("Many"), "Many"]
    python = ["env", f"PYTHONPATH={site.package}", sys.executable, "-m", "weir"] if is_weir else [sys.executable]
    return [*python, *["--memory", str(LIMIT_BYTES)] * is_limited, str(client.PEERS / "many.py")]


def run(site: Site, language: str, count: int, kind: str, records: int) -> tuple[int, int]:
    """The idle and the peak RssAnon of a program that only reads."""
    tuning = [f"{name}={value}" for name, value in TUNED[language].items() if kind == "tuned"]
    command = [*program(site, language, kind), site.broker.bootstrap, "backlog", str(PARTITIONS), str(count), str(records), *tuning]
    output = site.directory / "output.txt"
    with output.open("wb") as file:
        process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], stdin=subprocess.PIPE, stdout=file, stderr=file, cwd=site.directory)
    try:
        watch(process, output, lambda: "idle" in output.read_text().splitlines())
        idle = int(measure.rss_anon(process.pid))
        assert process.stdin
        process.stdin.write(b"\n")
        process.stdin.flush()
        peak = watch(process, output, lambda: "done" in output.read_text().splitlines(), linger_seconds=1)
        check_consumer(process.pid, kind not in STOCK_KINDS)
        return idle, peak
    finally:
        process.kill()
        process.communicate()


def watch(process: subprocess.Popen[bytes], output: Path, is_done: Callable[[], bool], linger_seconds: float = 0) -> int:
    """The peak RssAnon until `linger_seconds` after `is_done`, or the first value above the cap."""
    peak, end, checked, has_finished = 0, time.monotonic() + TIMEOUT_SECONDS, 0.0, False
    while (now := time.monotonic()) < end and process.poll() is None:
        if (peak := max(peak, int(measure.rss_anon(process.pid)))) > CAP_BYTES:
            return peak
        if not has_finished and now - checked > 0.2:
            checked, has_finished = now, is_done()
            end = now + linger_seconds if has_finished else end
        time.sleep(0.01)
    if not has_finished or process.poll() is not None:
        raise RuntimeError(f"the program has ended, or a consumer makes no progress:\n{output.read_text()[-3000:]}")
    return peak


def cell(peak_bytes: int) -> str:
    return f"above {measure.mib(CAP_BYTES)}" if peak_bytes > CAP_BYTES else str(measure.mib(peak_bytes))


def memory(site: Site) -> list[Verdict]:
    is_short = site.options.short
    cases = {f"{language}, {count}": (language, count) for language in CONSUMER_BYTES for count in COUNTS}
    names, kinds = matching(list(cases), site.options.only), KINDS[:1] if is_short else KINDS
    measure.make_topic(site.broker.bootstrap, "idle", 1)
    fill(site.broker.bootstrap, "backlog", 4000 if is_short else 24_000)
    rows, verdicts = [["program, consumers", *kinds, "limited, above idle", "gate", "result"]], []
    for name in names:
        language, count = cases[name]
        results = {kind: run(site, language, count, kind, max(2000 // count, 20) * (1 if is_short else 10)) for kind in kinds}
        for kind, (_, peak) in results.items():
            figures.record(f"{name}, {kind}, MiB", min(peak, CAP_BYTES) / MIB)
        (idle, peak), gate = results["limited"], LIMIT_BYTES + FIXED_BYTES + count * CONSUMER_BYTES[language]
        is_above_stock = count == COMPARED_COUNT and not is_short and results["default"][1] > results["stock"][1]
        verdicts.append(Verdict.of(peak - idle <= gate and not is_above_stock))
        rows.append([name, *(cell(it) for _, it in results.values()), cell(peak - idle), cell(gate), str(verdicts[-1])])
        print(" ", *rows[-1], flush=True)
    print(f"\nPeak RssAnon in MiB. The limit is {measure.mib(LIMIT_BYTES)} MiB. With {COMPARED_COUNT} consumers, `stock` is the gate of `default`.")
    measure.print_table(rows)
    return verdicts
