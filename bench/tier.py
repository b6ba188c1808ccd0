#!/usr/bin/env python3
"""Measures remote reads beside their peers, in one run. Needs tests/setup.sh and tests/tier/setup.sh.

file://  24 readers of 55 MiB fetches: MiB per broker CPU-second, beside a warm Kafka 3.9.2 with LocalTieredStorage.
plug-in  The same through the tests' plug-in on HDFS, including weir's child. Once with a cache that holds the data, and once with
         readers that share nothing, on 2.6 times as much data as the cache holds.
MinIO    One reader with a cold cache: MiB/s beside a plain download of the same objects, directly and through a proxy that
         adds 30 ms to every request.

weir and its peer take turns, and each figure is a median."""

import argparse
import contextlib
import functools
import http.client
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from weirtest import measure

measure.in_venv()

import page_supply
import paired
from paired import Figures, Gate, Limits, Results
from weirtest import batches, jvm, plugins, records, stores
from weirtest.brokers import NO_SYNCS, Broker
from weirtest.kit import wait_until
from weirtest.proxy import Proxy
from weirtest.tiered import QUICK, produce_all, tiered_topic
from weirtest.wire import Wire

MIB = 1 << 20
SEGMENTS, READERS = 4, 24
FILE_GATE, PLUGIN_GATE, COLD_GATE = Gate(2, goal=5), Gate(1, goal=2), Gate(0.55, goal=0.8)
KAFKA, TOPIC = "kafka-3.9.2", "history"
# With the tests' intervals of 100 ms, the idle background tasks would count against the reads.
INTERVALS = {"remote.log.manager.task.interval.ms": 1000, "log.retention.check.interval.ms": 1000}
# With the default send buffer, Kafka needs three times the CPU.
FOR_KAFKA = {"remote.log.metadata.manager.listener.name": "PLAINTEXT", "remote.fetch.max.wait.ms": 30_000, "socket.send.buffer.bytes": MIB}


def fill(broker: Any, segment_mib: int) -> int:
    """Writes the topic and waits until its closed segments are remote only. Returns the offset at which they end."""
    end: int = records.write(Wire(broker.bootstrap), TOPIC, 1, SEGMENTS, segment_mib, MIB)
    wait_until(lambda: len(list((broker.data / f"{TOPIC}-0").glob("*.log"))) == 1, f"{broker.kind} has offloaded the topic")
    return end


def read_turn(broker: Any, partitions: int, end: int, count: int) -> Figures:
    """The rate is MiB per CPU-second of the broker and its children."""
    with page_supply.supplied(1024 * MIB), measure.CpuTime(broker.pid, *jvm.children(broker.pid)) as cpu, measure.CpuTime(broker.pid) as own:
        read = records.read_at_once(broker, TOPIC, partitions, end, READERS, count, verify=False)
    print(f"  {broker.kind}: {cpu.working:.1f} CPU-seconds, {own.working:.1f} in the broker's process", flush=True)
    return {"rate": read["bytes"] / MIB / cpu.working, paired.COMPILING: cpu.compiling}


def compare(name: str, turns: dict[str, paired.Turn], gate: Gate, limits: Limits, warm_share: float | None = paired.WARM_SHARE) -> Results:
    return paired.take(turns, limits, lambda it: it.compare_rates(name, gate), warm_share=warm_share)


def directory_settings(kind: str, directory: Path, jar: Path = stores.LOCAL_TIERED_STORAGE_JAR) -> dict[str, Any]:
    """The properties for a remote store in `directory`. Kafka loads LocalTieredStorage from `jar`."""
    if kind == "weir":
        return dict(stores.Directory(directory / "store").properties())
    return {
        "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        "remote.log.storage.manager.class.path": jar,
        "rsm.config.dir": directory / "store",
        **FOR_KAFKA,
    }


def on_directory(kind: str, directory: Path, more: dict[str, Any] | None = None, budget: str = "64MiB", prefix: Sequence[str] = ()) -> Any:
    settings = {**QUICK, **INTERVALS, **NO_SYNCS, **directory_settings(kind, directory), **(more or {})}
    return Broker(kind, directory, settings, heap="3g", budget=budget, prefix=prefix)


def from_directory(directory: Path, segment_mib: int, limits: Limits) -> Results:
    with contextlib.ExitStack() as running:
        turns: dict[str, paired.Turn] = {}
        for name in (KAFKA, "weir"):
            broker = on_directory(name, directory / name)
            running.callback(broker.remove)
            running.callback(broker.kill)
            turns[name] = functools.partial(read_turn, broker, 1, fill(broker, segment_mib), min(55, segment_mib))
        return compare("file://, MiB per CPU-second", turns, FILE_GATE, limits)


def through_plugin(directory: Path, limits: Limits, with_sharing: bool) -> list[Results]:
    """Each partition has one segment of 55 MiB."""
    def write(client: Wire) -> None:
        tiered_topic(client, TOPIC, READERS, end * MIB, {"max.message.bytes": 2 * MIB})
        wait_until(lambda: all(client.offset_for(TOPIC, index, -1)[0] == 0 for index in range(READERS)), "the leaders")
        batch = batches.build(list(records.values(0, 1, MIB)))
        for index in range(READERS):
            produce_all(client, TOPIC, index, [batch] * (end + 1))

    end = 55
    with contextlib.ExitStack() as running:
        hdfs = stores.Hdfs(directory / "hdfs")
        running.callback(hdfs.stop)
        settings = {**QUICK, **INTERVALS, **FOR_KAFKA, **plugins.on_hdfs(hdfs), "remote.log.cache.bytes": 512 * MIB}
        brokers = {kind: Broker(kind, directory / f"plugin-{kind}", settings, heap="3g", budget="64MiB", prefix=plugins.on_hadoops_jdk())
                   for kind in (KAFKA, "weir")}
        for broker in brokers.values():
            running.callback(broker.kill)
            write(Wire(broker.bootstrap))
        wait_until(lambda: all(len(list(it.data.glob(f"{TOPIC}-*/*.log"))) == READERS for it in brokers.values()), "the topic is offloaded", 600)
        results = []
        loads = [("each reader its own partition", READERS), (f"{READERS // SEGMENTS} readers of a partition", SEGMENTS)]
        for name, partitions in loads if with_sharing else loads[:1]:
            turns: dict[str, paired.Turn] = {who: functools.partial(read_turn, it, partitions, end, end) for who, it in brokers.items()}
            results.append(compare(f"plug-in, {name}, MiB per CPU-second", turns, PLUGIN_GATE, limits))
        return results


def plain_download(store: Any, port: int) -> float:
    """MiB/s of one GET for each segment on one connection, with the bytes thrown away."""
    keys = sorted(key for key in store.objects() if key.endswith(".log"))
    connection, window, total = http.client.HTTPConnection("127.0.0.1", port), bytearray(MIB), 0
    began = time.monotonic()
    for key in keys:
        url, headers = store.signed("GET", f"/{stores.PREFIX}/{key}", port=port)
        connection.request("GET", "/" + url.split("/", 3)[3], headers=headers)
        response = connection.getresponse()
        if response.status != 200:
            raise RuntimeError(f"GET {key}: status {response.status}")
        while read := response.readinto(window):
            total += read
    return total / MIB / (time.monotonic() - began)


def cold_reader(directory: Path, segment_mib: int, delay_ms: int, limits: Limits) -> Results:
    store = stores.Minio(directory / "store")
    port = Proxy(store.port, delay_ms / 1000).port if delay_ms else store.port
    broker = Broker("weir", directory, {**QUICK, **store.properties(port)}, budget="64MiB")
    touched_bytes = SEGMENTS * segment_mib * MIB + page_supply.AHEAD_BYTES

    def ours() -> Figures:
        # A restart empties the cache.
        broker.stop()
        broker.start()
        with page_supply.supplied(touched_bytes):
            read = records.read_at_once(broker, TOPIC, 1, end, 1, end, verify=False)
        return {"rate": read["bytes"] / MIB / read["seconds"]}

    def plain() -> Figures:
        with page_supply.supplied(touched_bytes):
            return {"rate": plain_download(store, port)}

    try:
        end = fill(broker, segment_mib)
        return compare(f"MinIO + {delay_ms} ms, MiB/s", {"weir": ours, "plain download": plain}, COLD_GATE, limits, None)
    finally:
        broker.kill()
        store.stop()
        broker.remove()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns")
    parser.add_argument("--segment-mib", type=int, default=128, help=f"of each of the {SEGMENTS} segments")
    parser.add_argument("--only", choices=("file", "plugin", "plugin-unshared", "minio"))
    options = parser.parse_args()
    results, limits = [], paired.limits_of(options)
    with tempfile.TemporaryDirectory(prefix="weir-tier-bench-") as scratch:
        if options.only in (None, "file"):
            results.append(from_directory(Path(scratch), options.segment_mib, limits))
        if options.only in (None, "plugin", "plugin-unshared"):
            results += through_plugin(Path(scratch), limits, with_sharing=options.only != "plugin-unshared")
        if options.only in (None, "minio"):
            results += [cold_reader(Path(scratch, f"minio-{delay_ms}"), options.segment_mib, delay_ms, limits) for delay_ms in (0, 30)]
    measure.print_table([["load", "medians"], *(
        [it.comparisons[0].name, ", ".join(f"{name}: {it.median(name, 'rate'):.0f}" for name in it.turns)] for it in results)])
    verdicts = paired.report([each for it in results for each in it.comparisons])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
