#!/usr/bin/env python3
"""Measures MiB compacted per broker CPU-second, for weir and for a warm Apache Kafka, on the same records.

Each turn fills a topic that is not compacted, switches it to compact and waits for the cleaner's checkpoint. Every key is
written four times in random order. The time of the JVM's compilers is not counted.
"""

import argparse
import contextlib
import functools
import random
import sys
import time

from weirtest import measure

measure.in_venv()

import paired
from weirtest import brokers, keyed
from weirtest.kit import equal, wait_until
from weirtest.wire import Wire

GATE, KAFKA = paired.Gate(2, goal=3), "kafka-4.4.0"
PROPERTIES = {"log.cleaner.backoff.ms": 100, "log.segment.delete.delay.ms": 0, **brokers.NO_RETENTION, **brokers.NO_SYNCS}
RECORDS_PER_BATCH, VALUE_BYTES, HOUR_MS = 150, 100, 3_600_000
# With the default ratio, a pass that starts before the last segment is synced would leave that one dirty.
TOPIC = {"segment.bytes": 64 << 20, "segment.ms": HOUR_MS, "min.cleanable.dirty.ratio": 0}


def turn(broker: brokers.Broker, load: list[bytes]) -> paired.Figures:
    topic = f"keyed-{time.time_ns()}"
    with contextlib.closing(Wire(broker.bootstrap)) as client:
        equal(client.create_topic(topic, 1, TOPIC), 0, "CreateTopics")
        wait_until(lambda: client.offset_for(topic, 0, -1)[0] == 0, "a leader")
        for batch in load:
            equal(client.produce(topic, 0, batch)[0], 0, "Produce")
        _, end = client.produce(topic, 0, keyed.batch([0], b"", int(time.time() * 1000)))
        with measure.CpuTime(broker.pid) as cpu:
            equal(client.alter(topic, {"cleanup.policy": "compact"})[0], 0, "IncrementalAlterConfigs")
            wait_until(lambda: keyed.cleaned_offset(broker.data, topic) >= end, "the cleaner", 300, 0.01)
    measure.drop_topic(broker.bootstrap, topic)
    return {"rate": sum(map(len, load)) / measure.MIB / cpu.working, paired.COMPILING: cpu.compiling}


def compare(running: dict[str, brokers.Broker], codec: str, load: list[bytes], options: argparse.Namespace) -> paired.Results:
    turns = {name: functools.partial(turn, broker, load) for name, broker in running.items()}
    for _ in range(options.warm_up):
        turns[KAFKA]()
    return paired.take(turns, paired.limits_of(options), warm_share=paired.WARM_SHARE,
                       compare=lambda it: it.compare_rates(codec, GATE))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    paired.add_flags(parser, "--rounds")
    parser.add_argument("--records", type=int, default=2_000_000, help="records per turn")
    parser.add_argument("--warm-up", type=int, default=0, help="turns of Kafka before the warm-up that ends by itself")
    options = parser.parse_args()
    source, then_ms = random.Random(1), int(time.time() * 1000) - 2 * HOUR_MS
    keys = list(range(options.records // 4)) * 4
    source.shuffle(keys)
    loads = {codec: [keyed.batch(keys[at:at + RECORDS_PER_BATCH], source.randbytes(VALUE_BYTES), then_ms, codec)
                     for at in range(0, len(keys), RECORDS_PER_BATCH)] for codec in ("none", "lz4", "zstd")}
    with contextlib.ExitStack() as stack:
        running = {kind: stack.enter_context(brokers.shared(kind, PROPERTIES)) for kind in (KAFKA, "weir")}
        results = {codec: compare(running, codec, load, options) for codec, load in loads.items()}
    measure.print_table([["stored MiB per CPU-second", *running],
                         *([codec, *(f"{it.median(kind, 'rate'):.1f}" for kind in it.turns)] for codec, it in results.items())])
    verdicts = paired.report([each for it in results.values() for each in it.comparisons])
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
