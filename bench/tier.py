#!/usr/bin/env python3
"""Measures remote reads beside their peers, in one run. Needs tests/setup.sh and tests/tier/setup.sh.

file://  24 readers of 55 MiB fetches: MiB per broker CPU-second, beside a warm Kafka 3.9.2 with LocalTieredStorage.
plug-in  The same through the tests' plug-in on HDFS, including weir's child. Once with a cache that holds the data, and once with
         readers that share nothing, on 2.6 times as much data as the cache holds.
MinIO    One reader with a cold cache: MiB/s beside a plain download of the same objects, directly and through a proxy that
         adds 30 ms to every request.

Each figure is the median of three rounds. With --check, a missed gate gives exit code 1."""

import argparse
import contextlib
import http.client
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from weirtest import measure

measure.in_venv()

import page_supply
from weirtest import batches, jvm, plugins, records, stores
from weirtest.brokers import Broker
from weirtest.kit import wait_until
from weirtest.proxy import Proxy
from weirtest.tiered import QUICK, produce_all, tiered_topic
from weirtest.wire import Wire

MIB = 1 << 20
SEGMENTS, READERS, ROUNDS = 4, 24, 3
TOPIC = "history"
# With the tests' intervals of 100 ms, the idle background tasks would count against the reads.
INTERVALS = {"remote.log.manager.task.interval.ms": 1000, "log.retention.check.interval.ms": 1000}
# With the default send buffer, Kafka needs three times the CPU.
FOR_KAFKA = {"remote.log.metadata.manager.listener.name": "PLAINTEXT", "remote.fetch.max.wait.ms": 30_000, "socket.send.buffer.bytes": MIB}
# A name, weir's figure, the peer's, the gate and the goal.
Result = tuple[str, float, float, float, float]


def fill(broker: Any, segment_mib: int) -> int:
    """Writes the topic and waits until its closed segments are remote only. Returns the offset at which they end."""
    end: int = records.write(Wire(broker.bootstrap), TOPIC, 1, SEGMENTS, segment_mib, MIB)
    wait_until(lambda: len(list((broker.data / f"{TOPIC}-0").glob("*.log"))) == 1, f"{broker.kind} has offloaded the topic")
    return end


def mib_per_cpu_second(kind: str, directory: Path, segment_mib: int) -> float:
    if kind == "weir":
        settings = stores.Directory(directory / "store").properties()
    else:
        settings = {
            "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
            "remote.log.storage.manager.class.path": stores.LOCAL_TIERED_STORAGE_JAR,
            "rsm.config.dir": directory / "store",
            **FOR_KAFKA,
        }
    broker = Broker(kind, directory, {**QUICK, **INTERVALS, **settings}, heap="3g", budget="64MiB")
    try:
        end, figures = fill(broker, segment_mib), []
        # Two rounds warm the JVM up, and its compiler's time is left out.
        for _ in range(2 + ROUNDS):
            before = measure.working_seconds(broker.pid)
            read = records.read_at_once(broker, TOPIC, 1, end, READERS, min(55, segment_mib), verify=False)
            figures.append(read["bytes"] / MIB / (measure.working_seconds(broker.pid) - before))
        return float(statistics.median(figures[-ROUNDS:]))
    finally:
        broker.kill()
        broker.remove()


def through_plugin(directory: Path) -> list[Result]:
    """Both brokers run side by side and take turns. Each partition has one segment of 55 MiB."""
    def cpu_seconds(broker: Any) -> float:
        return float(sum(measure.working_seconds(pid) for pid in (broker.pid, *jvm.children(broker.pid))))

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
        both = [Broker(kind, directory / f"plugin-{kind}", settings, heap="3g", budget="64MiB") for kind in ("weir", "kafka-3.9.2")]
        for broker in both:
            running.callback(broker.kill)
            write(Wire(broker.bootstrap))
        wait_until(lambda: all(len(list(it.data.glob(f"{TOPIC}-*/*.log"))) == READERS for it in both), "both have offloaded the topic", 600)
        results: list[Result] = []
        for name, partitions in (("each reader its own partition", READERS), (f"{READERS // SEGMENTS} readers of a partition", SEGMENTS)):
            figures: list[list[float]] = [[], []]
            for _ in range(2 + ROUNDS):
                for broker, own in zip(both, figures, strict=True):
                    with page_supply.supplied(1024 * MIB):
                        before, own_before = cpu_seconds(broker), measure.cpu_seconds(broker.pid)
                        read = records.read_at_once(broker, TOPIC, partitions, end, READERS, end, verify=False)
                        spent = cpu_seconds(broker) - before
                    own.append(read["bytes"] / MIB / spent)
                    print(f"{broker.kind}, {name}: {spent:.1f} CPU-seconds, {measure.cpu_seconds(broker.pid) - own_before:.1f} in the broker's process", flush=True)
            ours, kafka = (statistics.median(own[-ROUNDS:]) for own in figures)
            results.append((f"plug-in, {name}, MiB per CPU-second", ours, kafka, 1, 2))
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


def cold_reader(directory: Path, segment_mib: int, delay_ms: int) -> Result:
    store = stores.Minio(directory / "store")
    port = Proxy(store.port, delay_ms / 1000).port if delay_ms else store.port
    broker = Broker("weir", directory, {**QUICK, **store.properties(port)}, budget="64MiB")
    try:
        end, ours, plain = fill(broker, segment_mib), [], []
        for _ in range(ROUNDS):
            # A restart empties the cache.
            broker.stop()
            broker.start()
            with page_supply.supplied(2 * SEGMENTS * segment_mib * MIB):
                plain.append(plain_download(store, port))
                read = records.read_at_once(broker, TOPIC, 1, end, 1, end, verify=False)
            ours.append(read["bytes"] / MIB / read["seconds"])
        name = f"MinIO + {delay_ms} ms, MiB/s beside a plain download"
        return name, statistics.median(ours), statistics.median(plain), 0.55, 0.8
    finally:
        broker.kill()
        store.stop()
        broker.remove()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--segment-mib", type=int, default=128, help=f"of each of the {SEGMENTS} segments")
    parser.add_argument("--only", choices=("file", "plugin", "minio"))
    options = parser.parse_args()
    results: list[Result] = []
    with tempfile.TemporaryDirectory(prefix="weir-tier-bench-") as scratch:
        if options.only in (None, "file"):
            ours, kafka = (mib_per_cpu_second(kind, Path(scratch, kind), options.segment_mib) for kind in ("weir", "kafka-3.9.2"))
            results.append(("file://, MiB per CPU-second beside Kafka 3.9.2", ours, kafka, 2, 5))
        if options.only in (None, "plugin"):
            results += through_plugin(Path(scratch))
        if options.only in (None, "minio"):
            results += [cold_reader(Path(scratch, f"minio-{delay_ms}"), options.segment_mib, delay_ms) for delay_ms in (0, 30)]
    rows = [["", "weir", "peer", "ratio", "gate", "goal"]]
    for name, ours, peer, *limits in results:
        verdicts = [f"{limit}: {'met' if ours >= limit * peer else 'missed'}" for limit in limits]
        rows.append([name, f"{ours:.0f}", f"{peer:.0f}", f"{ours / peer:.2f}", *verdicts])
    measure.print_table(rows)
    return int(options.check and any(ours < gate * peer for _, ours, peer, gate, _ in results))


if __name__ == "__main__":
    sys.exit(main())
