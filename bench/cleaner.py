#!/usr/bin/env python3
"""Measures MiB compacted per broker CPU-second, for weir and for a warm Apache Kafka, on the same records.

Each round fills a topic that is not compacted, switches it to compact and waits for the cleaner's checkpoint. Every key is
written four times in random order. The first rounds warm up, and the time of the JVM's compilers is not counted.
"""

import argparse
import random
import statistics
import sys
import tempfile
import time

from weirtest import measure

GATE, GOAL = 2.0, 3.0
RECORDS_PER_BATCH, VALUE_BYTES, HOUR_MS = 150, 100, 3_600_000
# With the default ratio, a pass that starts before the last segment is synced would leave that one dirty.
TOPIC = {"segment.bytes": 64 << 20, "segment.ms": HOUR_MS, "min.cleanable.dirty.ratio": 0}


def rates(kind: str, loads: dict[str, list[bytes]], warm_up: int, rounds: int) -> dict[str, float]:
    """The median rate for each load."""
    from weirtest import brokers, keyed
    from weirtest.kit import equal, wait_until
    from weirtest.wire import Wire

    with tempfile.TemporaryDirectory(prefix="weir-cleaner-") as directory:
        broker = brokers.Broker(kind, directory, {"log.cleaner.backoff.ms": 100, "log.segment.delete.delay.ms": 0, **brokers.NO_RETENTION})
        client = Wire(broker.bootstrap)

        def cpu_seconds() -> float:
            return float(measure.working_seconds(broker.pid))

        def one_round(topic: str, load: list[bytes]) -> float:
            equal(client.create_topic(topic, 1, TOPIC), 0, "CreateTopics")
            wait_until(lambda: client.offset_for(topic, 0, -1)[0] == 0, "a leader")
            for batch in load:
                equal(client.produce(topic, 0, batch)[0], 0, "Produce")
            _, end = client.produce(topic, 0, keyed.batch([0], b"", int(time.time() * 1000)))
            before = cpu_seconds()
            equal(client.alter(topic, {"cleanup.policy": "compact"})[0], 0, "IncrementalAlterConfigs")
            wait_until(lambda: keyed.cleaned_offset(broker.data, topic) >= end, "the cleaner", 300, 0.01)
            seconds = cpu_seconds() - before
            measure.drop_topic(broker.bootstrap, topic)
            return sum(map(len, load)) / (1 << 20) / seconds

        try:
            return {name: statistics.median([one_round(f"{name}-{n}", load) for n in range(warm_up + rounds)][warm_up:])
                    for name, load in loads.items()}
        finally:
            broker.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help=f"fail below {GATE} times Kafka's rate")
    parser.add_argument("--records", type=int, default=2_000_000, help="records per round")
    parser.add_argument("--warm-up", type=int, default=2, help="rounds that are not counted")
    parser.add_argument("--rounds", type=int, default=3, help="rounds that are counted")
    options = parser.parse_args()
    measure.in_venv()
    from weirtest import keyed

    source, then_ms = random.Random(1), int(time.time() * 1000) - 2 * HOUR_MS
    keys = list(range(options.records // 4)) * 4
    source.shuffle(keys)
    loads = {codec: [keyed.batch(keys[at:at + RECORDS_PER_BATCH], source.randbytes(VALUE_BYTES), then_ms, codec)
                     for at in range(0, len(keys), RECORDS_PER_BATCH)] for codec in ("none", "lz4", "zstd")}
    weir, kafka = (rates(kind, loads, options.warm_up, options.rounds) for kind in ("weir", "kafka-4.4.0"))
    ratios = {codec: weir[codec] / kafka[codec] for codec in loads}
    measure.print_table([["codec", "weir, stored MiB/CPU-s", "Kafka 4.4.0", f"ratio (gate {GATE}, goal {GOAL})"],
                         *([codec, f"{weir[codec]:.1f}", f"{kafka[codec]:.1f}", f"{ratios[codec]:.2f}"] for codec in loads)])
    return int(options.check and min(ratios.values()) < GATE)


if __name__ == "__main__":
    sys.exit(main())
