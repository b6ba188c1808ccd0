"""Rows for produce and fetch."""

import functools
import os
from collections.abc import Iterator
from typing import Any

import page_supply
from client import json_values
from featured.row import SENDFILE_GATE, Row
from featured.server import TURN_SECONDS, Server
from paired import COMPILING, Figures, Turn
from weirtest import batches, measure
from weirtest.kit import CODECS, check, equal
from weirtest.measure import MIB

PARTITIONS = 8
TOUCHED_BYTES = 512 * MIB
RECORDS = "records of {:,} B"
values_of = functools.cache(json_values)


def rdload(server: Server, listener: str, action: str, topic: str, *arguments: object, **properties: object) -> int:
    """Returns the number of records. An underscore in the name of a property stands for a dot."""
    settings = server.listeners.librdkafka(listener) | {name.replace("_", "."): value for name, value in properties.items()}
    result: dict[str, Any] = measure.program("rdload", action, "--bootstrap", settings.pop("bootstrap.servers"), "--topic", topic, *arguments,
                                             *(word for name, value in settings.items() for word in ("--set", f"{name}={value}")))
    check(result["records"] and result["complete"] and not result["failed"], result)
    return int(result["records"])


def produce(server: Server, size: int, codec: str = "none", listener: str = "PLAINTEXT", stored_codec: str | None = None) -> Iterator[Turn]:
    def turn() -> Figures:
        def work() -> int:
            # The small queue ends the turn on time.
            sent.append(rdload(server, listener, "produce", topic, "--seconds", TURN_SECONDS, "--producers", 2, "--size", size, "--acks", "all",
                               "--codec", codec, "--payload", "json", queue_buffering_max_kbytes=8192))
            return sent[0]

        sent: list[int] = []
        with server.topic(PARTITIONS, {"compression.type": stored_codec or "producer"}) as topic:
            with page_supply.supplied(TOUCHED_BYTES):
                figures = server.measure(work)
            server.check_count(topic, PARTITIONS, sent[0])
            check(codec == "none" or server.stored_bytes(topic) < 0.8 * sent[0] * size, "nothing is compressed")
            if stored_codec:
                with max(server.segments(topic), key=os.path.getsize).open("rb") as segment:
                    equal(CODECS[segment.read(23)[22] & 7], stored_codec, "the stored codec")
        return figures
    yield turn


def fill(server: Server, topic: str, partitions: int, size: int, batch_bytes: int, total_bytes: int, codec: str = "none") -> int:
    """Writes JSON records of `size` bytes, the same to every broker, and returns their number. The sizes are those before compression."""
    values, times = values_of(size)[:batch_bytes // size], total_bytes // (batch_bytes * partitions)
    server.append([topic], partitions, batches.build(values, codec=codec), times)
    return len(values) * partitions * times


def consume(server: Server, topic: str, partitions: int, records: int, listener: str = "PLAINTEXT") -> int:
    # The client's queue holds the topic, because a full queue would pause the fetches.
    equal(rdload(server, listener, "consume", topic, "--partitions", partitions, fetch_wait_max_ms=20, queued_min_messages=10_000_000,
                 queued_max_messages_kbytes=1 << 20), records, "the consumed records")
    return records


def fetch(server: Server, size: int, codec: str = "none", listener: str = "PLAINTEXT") -> Iterator[Turn]:
    batch_bytes, total_bytes = (16 << 10, 48 * MIB) if size < 1000 else (256 << 10, 192 * MIB)
    with server.topic(PARTITIONS) as topic:
        records = fill(server, topic, PARTITIONS, size, batch_bytes, total_bytes, codec)
        yield lambda: server.measure(lambda: consume(server, topic, PARTITIONS, records, listener))


def backlog(server: Server, fetch_kib: int, is_cached: bool) -> Iterator[Turn]:
    """The reader of fetch.c keeps the broker busy, which librdkafka cannot. It reads from the disk at most once."""
    def read() -> float:
        result = measure.program("fetch", "kafka", "--address", server.address, "--topic", topic, "--partitions", PARTITIONS, "--seconds",
                                 TURN_SECONDS, "--partition-bytes", fetch_kib << 10, *([] if is_cached else ["--passes", 1]))
        return float(result["bytes"] / MIB)

    def turn() -> Figures:
        page_supply.set_cached(server.segments(topic), is_cached)
        with page_supply.supplied(0 if is_cached else TOUCHED_BYTES):
            return server.measure(read)

    with server.topic(PARTITIONS) as topic:
        fill(server, topic, PARTITIONS, 1000, fetch_kib << 8, 256 * MIB)
        for path in server.segments(topic):
            with path.open("rb") as segment:
                os.fsync(segment)
        yield turn


def small_requests(server: Server) -> Figures:
    """Warms up a JVM, whose compilers count calls and are therefore idle under a few large requests. Returns their highest share."""
    def exchange(listener: str) -> Figures:
        def work() -> int:
            sent = rdload(server, listener, "produce", topic, "--seconds", 1, "--producers", 2, "--size", 100, "--acks", "all", "--rate", 10_000,
                          linger_ms=0, batch_num_messages=2, queue_buffering_max_messages=100, socket_nagle_disable="true")
            return sent + rdload(server, listener, "consume", topic, "--partitions", PARTITIONS, max_partition_fetch_bytes=300,
                                 fetch_wait_max_ms=0, socket_nagle_disable="true")

        with server.topic(PARTITIONS) as topic:
            return server.measure(work)
    return max(map(exchange, ("PLAINTEXT", "SSL")), key=lambda it: it[COMPILING])


ROWS = [
    Row("produce, uncompressed", "record", RECORDS, (100, 10_000), produce),
    *(Row(f"produce, {it}", "record", RECORDS, (100, 1000), functools.partial(produce, codec=it)) for it in CODECS[1:]),
    Row("produce over TLS", "record", RECORDS, (100, 10_000), functools.partial(produce, listener="SSL")),
    Row("recompressing lz4 as zstd", "record", RECORDS, (100, 1000), functools.partial(produce, codec="lz4", stored_codec="zstd")),
    Row("fetch, uncompressed", "record", RECORDS, (100, 10_000), fetch, SENDFILE_GATE),
    *(Row(f"fetch, {it}", "record", RECORDS, (100, 10_000), functools.partial(fetch, codec=it), SENDFILE_GATE) for it in CODECS[1:]),
    Row("fetch over TLS", "record", RECORDS, (100, 10_000), functools.partial(fetch, listener="SSL")),
    *(Row(f"fetch of a backlog from the {source}", "MiB", "{:,} KiB per partition", (64, 1024), functools.partial(backlog, is_cached=is_cached),
          SENDFILE_GATE) for source, is_cached in (("page cache", True), ("disk", False))),
]
