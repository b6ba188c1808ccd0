"""Log compaction: many keys, large batches, kill -9, failures, the offsets topic, and logs that Kafka cleans too.

WEIR_COMPACTION_KEYS=10000000 runs the first case at full size, with the key map that a budget of 64 MiB allows.
"""

import contextlib
import itertools
import json
import os
import random
import struct
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest import brokers, frames, jvm, keyed, wire
from weirtest.batches import MIB, now_ms
from weirtest.budgeted import Server, await_coordinator, check_committed, commit, create
from weirtest.kit import CODECS, check, equal, wait_until
from weirtest.weir import SLOW_DISK, Weir, preloaded

HOUR = 3_600_000
EAGER = {"log.cleaner.backoff.ms": 50}
# Records are written two hours old, so that one with the present time rolls the segment.
COMPACT = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "segment.bytes": MIB, "segment.ms": HOUR}
FILLER = 1 << 60


def put(client, topic, keys, value, codec="none", age_ms=2 * HOUR):
    error, offset = client.produce(topic, 0, keyed.batch(keys, value, now_ms() - age_ms, codec))
    equal(error, 0, "error of Produce")
    return offset


def seal(client, topic):
    """Rolls the segment and returns the base offset of the new one."""
    put(client, topic, [FILLER], b"")
    return put(client, topic, [FILLER], b"", age_ms=0)


def await_clean(data, topic, offset, timeout=300):
    wait_until(lambda: keyed.cleaned_offset(data, topic) >= offset, f"{topic} is compacted up to {offset}", timeout)


def consume(server, topic):
    """Yields (key, value) of the committed records, read by librdkafka with CRC checks."""
    from confluent_kafka import Consumer, KafkaError, TopicPartition
    consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "none", "enable.auto.commit": False, "check.crcs": True,
                         "enable.partition.eof": True, "receive.message.max.bytes": 400 << 20, "fetch.queue.backoff.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])
    with contextlib.closing(consumer):
        while True:
            messages = wait_until(lambda: consumer.consume(10_000, 0.1), f"records of {topic}")
            for message in messages:
                if message.error():
                    return equal(message.error().code(), KafkaError._PARTITION_EOF, "error of the consumer")
                if (key := int.from_bytes(message.key())) != FILLER:
                    yield key, message.value()


def read_continuously(server, topic, stop):
    """Fetches the log over and over and checks each batch. Returns the number of batches."""
    client, offset, count = frames.Client(server.bootstrap), 0, 0
    while not stop.wait(0.01):
        try:
            error, _, end, data = client.fetch(topic, 0, offset)
        except (OSError, frames.Unanswered):
            client.close()  # The server was killed.
            continue
        check(error == 0 and (data or offset == end), f"fetch at {offset} of {end}: error {error}, {len(data)} bytes")
        for at, _, last, size in wire.batches(data):
            check(last >= offset and struct.unpack_from(">I", data, at + 17)[0] == frames.crc32c(data[at + 21:at + size]),
                  f"the batch that ends at {last} is corrupt or out of order")
            offset, count = last + 1, count + 1
        offset = 0 if offset >= end else offset
    return count


@pytest.mark.seconds(15)
def test_more_keys_than_the_map_holds_beside_reads_writes_and_kill_9(test):
    rng = random.Random(test.seed)
    count = int(os.environ.get("WEIR_COMPACTION_KEYS", "200000"))
    small_map = {"log.cleaner.dedupe.buffer.size": count * 3} if count < 5_000_000 else {}
    hold = test.scratch / "hold"
    prefix = preloaded(test, SLOW_DISK.replace('".log"', '".log.cleaned"'), HOLD=hold, HELD=test.scratch / "held")
    with Server(test, 64, EAGER | small_map, prefix=prefix) as server, ThreadPoolExecutor(1) as pool:
        client, stop, kills = server.wire(), threading.Event(), 0
        # Paused until every key is written once, so that the dirty section holds all of them.
        equal(client.alter("1", {"log.cleaner.threads": 0}, kind=4)[0], 0, "pausing the cleaner")
        create(client, "t", config=COMPACT | {"segment.bytes": max(MIB, 3 * count)})
        reader = pool.submit(read_continuously, server, "t", stop)
        try:
            for first in range(0, count, 1000):
                put(client, "t", range(first, first + 1000), b"old")
            equal(client.alter("1", {"log.cleaner.threads": 1}, kind=4)[0], 0, "resuming the cleaner")
            # Strided, so that the old batches lose their records a few at a time.
            for first in range(count // 1000):
                put(client, "t", range(first, count, count // 1000), b"new", CODECS[first % 5])
            hold.touch()  # No rewrite ends before the first kill.
            end = seal(client, "t")
            while kills < 5 and keyed.cleaned_offset(server.data, "t") < end:
                if any(name.endswith(".log.cleaned") for name in os.listdir(server.partition("t"))):
                    time.sleep(rng.random() * 0.02)
                    client, kills = server.crash(), kills + 1
                    hold.unlink(missing_ok=True)
                    # Each key was written with this value once.
                    equal(sum(value == b"new" for _, value in consume(server, "t")), count, "latest values after kill -9")
                time.sleep(0.001)
            await_clean(server.data, "t", end, 500)
        finally:
            stop.set()
        check(reader.result() > 0 and kills > 0, f"{kills} kills, {reader.result()} batches read")
        seen = bytearray(count)
        for key, value in consume(server, "t"):
            check(value == b"new" and not seen[key], f"key {key} still has a superseded record")
            seen[key] = 1
        equal(seen.count(1), count, "keys")
        test.prove(f"{count} keys, {kills} kills during a rewrite, {reader.result()} batches read meanwhile")


@pytest.mark.parametrize("codec", [
    pytest.param("none", id="batches_of_79_mib", marks=pytest.mark.seconds(10)),
    pytest.param("zstd", id="zstd_batches_of_79_mib", marks=pytest.mark.seconds(10)),
])
def test_large_batches(test, codec):
    with Server(test, 64, EAGER | {"message.max.bytes": 100 * MIB}) as server:
        client, value = server.wire(), random.randbytes(79 * MIB // 4)
        create(client, "t", config=COMPACT | {"segment.bytes": 1 << 30})
        put(client, "t", range(4), value, codec)
        put(client, "t", [1], b"new")
        await_clean(server.data, "t", seal(client, "t"))
        check(list(consume(server, "t")) == [(0, value), (2, value), (3, value), (1, b"new")], "the records differ")


def test_a_corrupt_partition_is_reported_and_does_not_stop_the_others(test):
    def health():
        with urllib.request.urlopen(f"http://{server.http}/health", timeout=60) as page:
            return json.load(page)

    def flip():
        with open(server.segments("bad")[0], "r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, 70)[0] ^ 1]), 70)

    test.expect_errors("cannot compact the log")
    with Server(test, 64, EAGER | {"scrub.bytes.per.second": 0}) as server:
        client = server.wire()
        for topic in ("bad", "good"):
            create(client, topic, config=COMPACT)
            put(client, topic, [1, 1], b"value")
        flip()
        end = seal(client, "bad")
        wait_until(lambda: server.metric("kafka_log_logcleanermanager_uncleanable_partitions_count") == 1, "the metric")
        first = wait_until(lambda: (it := health())["status"] == "degraded" and it, "/health is degraded")["uncleanable_logs"]["first"][0]
        equal((first["partition"], "CRC" in first["reason"]), ("bad-0", True), "/health")
        await_clean(server.data, "good", seal(client, "good"))
        flip()
        await_clean(server.data, "bad", end)
        wait_until(lambda: health()["status"] == "ok", "/health recovers")


def test_a_throttled_pass_delays_neither_retention_nor_shutdown(test):
    properties = {"log.cleaner.io.max.bytes.per.second": 1, "log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0}
    with Server(test, 64, EAGER | properties) as server:
        client = server.wire()
        create(client, "t", config=COMPACT)
        put(client, "t", [1, 1], bytes(100_000))
        end = seal(client, "t")
        wait_until(lambda: server.metric("weir_cleaner_io_bytes_total") > 0, "the pass begins")
        create(client, "expiring", config=COMPACT | {"cleanup.policy": "compact,delete", "retention.ms": HOUR})
        put(client, "expiring", [1], b"value")
        wait_until(lambda: client.offset_for("expiring", 0, -2) == (0, 1), "retention deletes")
        equal((server.metric("weir_cleaner_passes_total"), server.stop()), (0, 0), "passes and exit code")
        server.start()
        equal(server.wire().alter("1", {"log.cleaner.io.max.bytes.per.second": 1e9}, kind=4)[0], 0, "lifting the limit")
        await_clean(server.data, "t", end)


@pytest.mark.slow
@pytest.mark.seconds(5)
def test_the_offsets_topic_stays_small(test):
    with Server(test, 64, EAGER | {"offsets.topic.num.partitions": 1, "offsets.topic.segment.bytes": MIB}) as server:
        client = server.wire()
        create(client, "t", 200)
        await_coordinator(client)
        commit(client, "idle", ["t"], 200, 7)
        for offset in range(1, 601):
            commit(client, "busy", ["t"], 200, offset)
            if offset % 200 == 0:
                client = server.crash()
                await_coordinator(client)
                check_committed(client, "busy", ["t"], 200, offset)

        def active_base():
            return max(int(path.stem) for path in server.segments("__consumer_offsets"))

        def roll():
            base = active_base()
            while active_base() == base:
                commit(client, "busy", ["t"], 200, 600)

        # If the kill came between a pass and its checkpoint, too little is dirty to repeat that pass.
        roll()
        await_clean(server.data, "__consumer_offsets", active_base(), 120)
        # A pass groups segments by their size before it, so only the next one merges those that it has shrunk.
        roll()
        wait_until(lambda: len(server.segments("__consumer_offsets")) <= 3 and server.metric("kafka_log_log_size") < 0.2 * MIB,
                   "6 MiB of commits shrink to the live offsets and the newest segments")
        client = server.crash()
        await_coordinator(client)
        check_committed(client, "idle", ["t"], 200, 7)
        check_committed(client, "busy", ["t"], 200, 600)


def with_kafka(test, kafka):
    from confluent_kafka import Producer
    data, expected = test.scratch / "data", {}
    properties = EAGER | {"log.dirs": str(data), "log.cleaner.dedupe.buffer.size": 4 * MIB, "transaction.state.log.num.partitions": 1}
    for turn, kind in enumerate(["weir", kafka, "weir", kafka]):
        if kind == "weir":
            server = Weir(test, f"{turn}-weir", data, properties)
        else:
            server = brokers.Broker(kind, test.scratch / f"{turn}-{kind}", properties, heap="256m", java_options=jvm.quick(kind))
        client = wire.Wire(server.bootstrap)
        if turn == 0:
            create(client, "t", config=COMPACT | {"delete.retention.ms": 0})
        else:
            equal({key: value for key, value in dict(consume(server, "t")).items() if value}, expected, f"records on {kind}")
        for number, codec in enumerate(CODECS * 2):
            keys, value = random.sample(range(300), 40), None if number % 3 == 0 else b"%d-%d" % (turn, number)
            put(client, "t", keys, value, codec)
            expected = {key: value for key, value in (expected | dict.fromkeys(keys, value)).items() if value}
        if turn == 1:
            # Kafka's cleaner leaves their markers and index entries to the next turn.
            producer = Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "id"})
            producer.init_transactions(120)
            for key, commits in itertools.product(range(3), (True, False)):
                producer.begin_transaction()
                producer.produce("t", str(commits), key.to_bytes(8), 0)
                producer.flush(120)
                (producer.commit_transaction if commits else producer.abort_transaction)(120)
                expected[key] = b"True"
            del producer
            wait_until(lambda client=client: len(set(client.fetch("t", 0, 0)[1:3])) == 1, "the markers are written")
        equal(client.alter("t", {"segment.ms": 1})[0], 0, "shortening segment.ms")
        put(client, "t", [FILLER], b"", age_ms=-1000)
        await_clean(data, "t", put(client, "t", [FILLER], b"", age_ms=-2000))
        equal(sorted(record for record in consume(server, "t") if record[1]), sorted(expected.items()), f"records cleaned by {kind}")
        check(server.stop() in (0, 143), f"clean shutdown of {kind}")
    test.prove("five codecs, tombstones with horizons, committed and aborted transactions, and the checkpoint pass both ways")


@pytest.mark.seconds(30)
@pytest.mark.jvm
def test_weir_and_kafka_4_4_0_clean_each_others_log(test):
    with_kafka(test, kafka="kafka-4.4.0")


def test_a_fetch_in_a_sealed_segment_does_not_wait_for_fetch_min_bytes(test):
    with Server(test, 64) as server:
        client = wire.Wire(server.bootstrap, timeout=60)
        create(client, "t", config={"segment.ms": HOUR})
        seal(client, "t")
        check(client.fetched("t", 0, 0, max_wait_ms=HOUR, min_bytes=MIB)["records"], "the response has no records")
