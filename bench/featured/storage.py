"""Rows for compaction, tiering and startup."""

import contextlib
import functools
import random
from collections.abc import Iterator, Mapping
from pathlib import Path

import page_supply
import tier
from featured import data
from featured.row import Row
from featured.server import HOUR_MS, Server
from paired import Figures, Turn
from weirtest import batches, frames, keyed, measure, tiered
from weirtest.kit import check, equal, wait_until
from weirtest.measure import MIB

RECORDS_PER_BATCH, VALUE_BYTES, WRITES_PER_KEY = 150, 100, 4
# With the default ratio, a pass that starts before the last segment is synced would leave that one dirty.
COMPACTED = {"segment.bytes": 64 * MIB, "segment.ms": HOUR_MS, "min.cleanable.dirty.ratio": 0}
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": 1}
TIERED_BYTES = 130 * MIB
LOCAL_TIERED_STORAGE = measure.INTEROP / "kafka-suite/4.4.0/libs/kafka-storage-4.4.0-test-fixtures.jar"
PARTITIONS_PER_TOPIC = 10


def with_quick_cleaner(kind: str, directory: Path) -> Mapping[str, object]:
    return {"log.cleaner.backoff.ms": 100}


@functools.lru_cache(1)
def keyed_batches(records: int, codec: str) -> list[bytes]:
    source, then_ms = random.Random(1), batches.now_ms() - 2 * HOUR_MS
    keys = list(range(records // WRITES_PER_KEY)) * WRITES_PER_KEY
    source.shuffle(keys)
    return [keyed.batch(keys[at:at + RECORDS_PER_BATCH], source.randbytes(VALUE_BYTES), then_ms, codec)
            for at in range(0, records, RECORDS_PER_BATCH)]


def compaction(server: Server, records: int, codec: str) -> Iterator[Turn]:
    """A turn fills a topic that is not compacted, changes its policy, and waits for the cleaner's checkpoint."""
    def turn() -> Figures:
        def work() -> int:
            equal(server.client.alter(topic, {"cleanup.policy": "compact"})[0], 0, "the error code of IncrementalAlterConfigs")
            wait_until(lambda: keyed.cleaned_offset(server.broker.data, topic) >= records, "the cleaner", pause=0.01)
            return records

        with server.topic(1, COMPACTED) as topic:
            # The time of the last record closes the segment.
            tiered.produce_all(server.client, topic, 0, [*keyed_batches(records, codec), keyed.batch([0], b"", batches.now_ms())])
            figures = server.measure(work)
            check(server.stored_bytes(topic) < 0.8 * sum(map(len, keyed_batches(records, codec))), "the cleaner has removed too little")
        return figures
    yield turn


def with_remote_directory(kind: str, directory: Path) -> Mapping[str, object]:
    return {**tiered.QUICK, **tier.directory_settings(kind, directory, LOCAL_TIERED_STORAGE)}


@contextlib.contextmanager
def local_topic(server: Server, segment_mib: int) -> Iterator[tuple[str, int]]:
    """Yields a topic that is not tiered yet, and the number of its records."""
    with server.topic(1, {"segment.bytes": segment_mib * MIB}) as topic:
        yield topic, data.fill(server, topic, 1, 10_000, 256 << 10, TIERED_BYTES)


def offload(server: Server, topic: str) -> float:
    """Returns the MiB that have left the local disk."""
    before_bytes = server.stored_bytes(topic)
    equal(server.client.alter(topic, TIERED)[0], 0, "the error code of IncrementalAlterConfigs")
    wait_until(lambda: len(server.segments(topic)) == 1, "only the active segment is local", pause=0.01)
    return float((before_bytes - server.stored_bytes(topic)) / MIB)


def tiering(server: Server, segment_mib: int) -> Iterator[Turn]:
    def turn() -> Figures:
        with local_topic(server, segment_mib) as (topic, _), page_supply.supplied(data.TOUCHED_BYTES):
            return server.measure(lambda: offload(server, topic))
    yield turn


def remote_fetch(server: Server, segment_mib: int) -> Iterator[Turn]:
    with local_topic(server, segment_mib) as (topic, records):
        offload(server, topic)
        yield lambda: server.measure(lambda: data.consume(server, topic, 1, records))


def restarted(kind: str, directory: Path) -> Mapping[str, object]:
    """After kill -9, Kafka waits for the end of its earlier session."""
    return {"broker.session.timeout.ms": 2000, "broker.heartbeat.interval.ms": 500}


def startup(server: Server, partitions: int, is_clean: bool) -> Iterator[Turn]:
    """Every partition has a record. The time runs from the start of the process until it has acknowledged another one."""
    def serves() -> bool:
        check(server.broker.process.poll() is None, "the broker has ended:", server.broker.tail())
        with contextlib.suppress(frames.Unanswered):
            error, offset = server.client.produce(topics[-1], PARTITIONS_PER_TOPIC - 1, batch)
            check(error or offset, "the partition has lost its records")
            return not error
        return False

    def turn() -> Figures:
        server.client.close()
        (server.broker.stop if is_clean else server.broker.kill)()
        server.broker.launch()
        wait_until(serves, "the first response", pause=0.02)
        return {"rate": 1 / measure.working_seconds(server.broker.pid)}

    batch = batches.build([b"first"])
    with server.topics(partitions // PARTITIONS_PER_TOPIC, PARTITIONS_PER_TOPIC) as topics:
        server.append(topics, PARTITIONS_PER_TOPIC, batch)
        yield turn


ROWS = [
    *(Row(f"compaction, {name}", "record", "records: {:,}", (50_000, 500_000), functools.partial(compaction, codec=codec),
          settings=with_quick_cleaner) for name, codec in (("uncompressed", "none"), ("lz4", "lz4"), ("zstd", "zstd"))),
    Row("tiering, copying segments", "MiB", "segments of {} MiB", (4, 64), tiering, settings=with_remote_directory),
    Row("tiering, remote fetch", "record", "segments of {} MiB", (4, 64), remote_fetch, settings=with_remote_directory),
    *(Row(f"startup after {name}", "startup", "partitions: {:,}", (10, 1000), functools.partial(startup, is_clean=is_clean), settings=restarted,
          can_warm_up=False) for name, is_clean in (("a clean shutdown", True), ("kill -9", False))),
]
