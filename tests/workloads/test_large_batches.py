"""Batches larger than the budget: every path that writes or reads one, and every way in which one fails to arrive."""

import contextlib
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from weirtest import brokers, measure, wire
from weirtest.batches import COMPRESS, MIB, build, decode, now_ms, produce_prefix, random_values, same
from weirtest.budgeted import Server, create, tmpfs
from weirtest.kit import CODECS, check, equal, wait_until
from weirtest.weir import read_all

LARGE = 79 * MIB
LIMIT = {"message.max.bytes": 100 * MIB}
MESSAGE_TOO_LARGE, INVALID_RECORD = 10, 87


def check_dump(server, records):
    out = server.dir / "dump.json"
    with open(out, "w") as file:
        dump = subprocess.Popen([server.command[0], "log", "dump", "--deep", "--format", "json", *server.segments("t")], stdout=file)
    with measure.Peak(dump.pid) as peak:
        equal(dump.wait(), 0, "exit code of weir log dump")
    equal(sum(json.loads(line)["type"] == "record" for line in out.read_text().splitlines()), records, "dumped records")
    check(peak.peak < server.budget, f"weir log dump used {peak.peak} bytes")


def round_trip(test, codec, target=None, value_bytes=MIB // 16):
    with Server(test, 64, LIMIT) as server:
        client, at, values = server.wire(), now_ms(), random_values(LARGE, value_bytes)
        create(client, "t", 1, {"compression.type": (target or "producer").replace("none", "uncompressed")})
        batch, sought = build(values, at, (*client.new_producer(), 0), codec), len(values) * 9 // 10
        equal(client.produce("t", 0, batch), (0, 0), "Produce")
        client = server.crash()
        stored = client.fetch("t", 0, 0)[-1]
        if target:
            check(decode(stored) == (target, values), "the recompressed records differ")
        else:
            check(same(stored, batch), "the stored batch differs")
            equal(client.produce("t", 0, batch), (0, 0), "retry")
        for timestamp, offset in ((at + sought, sought), (-1, len(values))):
            equal(client.offset_for("t", 0, timestamp), (0, offset), f"offset for timestamp {timestamp}")
        check_dump(server, len(values))
        test.prove("79 MiB survive kill -9, are found by timestamp and are dumped")


@pytest.mark.seconds(5)
@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_one_record(test, codec):
    round_trip(test, codec, value_bytes=LARGE)


@pytest.mark.slow
@pytest.mark.seconds(5)
@pytest.mark.parametrize("codec", CODECS)
def test_codec(test, codec):
    round_trip(test, codec)


@pytest.mark.seconds(6)
@pytest.mark.parametrize("codec, target", list(zip(CODECS, CODECS[1:] + CODECS[:1], strict=True)))
@pytest.mark.slow
def test_recompression(test, codec, target):
    round_trip(test, codec, target)


@pytest.mark.parametrize("budget, properties, config, later, size, codec", [
    pytest.param(64, LIMIT, None, None, LARGE, "none", id="librdkafka_79_mib_in_64_mib", marks=pytest.mark.seconds(3)),
    pytest.param(64, LIMIT, None, None, LARGE, "snappy", id="librdkafka_snappy", marks=pytest.mark.seconds(3)),
    pytest.param(64, LIMIT, None, None, LARGE, "zstd", id="librdkafka_zstd", marks=pytest.mark.seconds(3)),
    pytest.param(None, None, None, ("t", {"max.message.bytes": 100 * MIB}), LARGE, "none", id="limit_raised_on_a_live_topic",
                 marks=pytest.mark.seconds(3)),
    pytest.param(64, None, None, ("", LIMIT, 4), LARGE, "none", id="limit_raised_on_a_live_broker", marks=pytest.mark.seconds(3)),
    pytest.param(64, None, {"max.message.bytes": 10 * MIB}, None, 100, "none", id="topic_limit_of_10_mib"),
    pytest.param(None, {"message.max.bytes": 300 * MIB}, None, None, 100, "none", id="broker_limit_of_300_mib"),
])
def test_librdkafka(test, budget, properties, config, later, size, codec):
    with Server(test, budget, properties) as server:
        # The zeros make compression worthwhile; otherwise librdkafka may send the batch uncompressed.
        client, value, errors = server.wire(), random_values(size, size * 9 // 10)[0].ljust(size, b"\0"), []
        create(client, "t", 1, config)
        if later:
            equal(client.produce("t", 0, build([value]))[0], MESSAGE_TOO_LARGE, "Produce before the change")
            equal(client.alter(*later), (0, None), "IncrementalAlterConfigs")
        producer = Producer({"bootstrap.servers": server.bootstrap, "message.max.bytes": 100 * MIB, "compression.type": codec, "retries": 0})
        producer.produce("t", value, on_delivery=lambda error, _: errors.append(error))
        producer.flush(120)
        equal(errors, [None], "delivery")
        server.crash()
        check(read_all(server, "t") == [(0, value)], "the record differs")


@pytest.mark.parametrize("version, codecs", [
    pytest.param("4.4.0", CODECS, id="java_4_4_0", marks=pytest.mark.seconds(20)),
    pytest.param("3.9.2", ["none"], id="java_3_9_2", marks=pytest.mark.seconds(8)),
])
@pytest.mark.jvm
def test_java(test, version, codecs):
    with Server(test, 64, LIMIT) as server:
        create(server.wire(), "t")
        (value,), file = random_values(LARGE, LARGE), test.scratch / "value"
        file.write_bytes(value)
        subprocess.run([*brokers.java_command(version, "2g"), "SendFile", server.bootstrap, "t", file, *codecs], check=True)
        client = server.crash()
        for offset, codec in enumerate(codecs):
            check(decode(client.fetch("t", 0, offset)[-1]) == (codec, [value]), f"the {codec} record differs")


def send_with_librdkafka(server, value, count):
    producers, errors = [Producer({"bootstrap.servers": server.bootstrap, **LIMIT, "retries": 0}) for _ in range(count)], []
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(lambda n: producers[n].produce("t", value, partition=n, on_delivery=lambda error, _: errors.append(error)), range(count)))
    for producer in producers:
        producer.flush(300)
    equal(errors, [None] * count, "deliveries")


def send_with_java(server, value, count):
    file = server.test.scratch / "value"
    file.write_bytes(value)
    subprocess.run([*brokers.java_command("4.4.0", f"{500 + 130 * count}m"), "SendAtOnce", server.bootstrap, "t", file, str(count)], check=True)


@pytest.mark.parametrize("send", [
    pytest.param(send_with_librdkafka, id="several_librdkafka_producers_at_once", marks=pytest.mark.seconds(8)),
    pytest.param(send_with_java, id="several_java_producers_at_once", marks=[pytest.mark.jvm, pytest.mark.seconds(12)]),
])
def test_at_once(test, send):
    # Each producer takes up to 210 MiB in the client, so the incident's 80 are opt-in.
    count = int(os.environ.get("WEIR_LARGE_PRODUCERS", "8"))
    with Server(test, 64, LIMIT) as server:
        create(server.wire(), "t", count)
        (value,) = random_values(LARGE, LARGE)
        send(server, value, count)
        client = server.crash()
        for partition in range(count):
            equal(client.offset_for("t", partition, -1), (0, 1), f"log end of partition {partition}")
            check(decode(client.fetch("t", partition, 0)[-1]) == ("none", [value]), f"the record of partition {partition} differs")
        test.prove(f"{count} records of 79 MiB are read back identical after kill -9")


@pytest.mark.seconds(8)
def test_scrubber(test):
    with Server(test, 64, {**LIMIT, "scrub.bytes.per.second": 1 << 30, "log.segment.bytes": 100 * MIB, "log.initial.task.delay.ms": 0}) as server:
        client, batch = server.wire(), build(random_values(LARGE))
        create(client, "t")
        for n in range(3):
            equal(client.produce("t", 0, batch), (0, 79 * n), "Produce")
        equal(server.stop(), 0, "exit code")
        with open(server.segments("t")[1], "r+b") as segment:
            segment.seek(LARGE - 100)
            segment.write(b"corrupt")
        test.expect_errors(r"partition=t-0 segment=79\b")
        server.start()
        server.said_soon("ERROR", "partition=t-0 segment=79")
        test.prove("corruption at the end of a 79 MiB batch is reported; the intact batch before it is not")


def check_nothing_left(server):
    wait_until(lambda: not server.spool_bytes(), "the spool files are closed")
    sizes = {}
    for file in filter(os.path.isfile, set(server.data.rglob("*")) - {server.data / "weir-reserve"}):
        with contextlib.suppress(FileNotFoundError):  # The temporary file of a checkpoint.
            sizes[file] = file.stat().st_size
    equal([file for file, size in sizes.items() if size > MIB or "spool" in file.name], [], "files left")
    equal(sum(sizes[file] for file in server.segments("t")), 0, "bytes in the log")
    small = build([b"next"])
    wait_until(lambda: server.wire().produce("t", 0, small) == (0, 0), "the next batch gets offset 0")
    check(same(server.crash().fetch("t", 0, 0)[-1], small), "the log holds more than the next batch")
    server.test.prove("nothing is left in the log or in a spool file")


@pytest.mark.slow
@pytest.mark.seconds(5)
def test_corrupt(test):
    with Server(test, 64, LIMIT) as server:
        client, values = server.wire(), random_values(LARGE)
        create(client, "t")
        flipped = bytearray(build(values))
        flipped[-100] ^= 1
        equal(client.produce("t", 0, flipped)[0], wire.CORRUPT, "wrong CRC")
        for codec in ("none", "lz4", "zstd"):
            truncated = build(values, codec=codec, compress=lambda data, codec=codec: COMPRESS[codec](data)[:-100])
            error = client.produce("t", 0, truncated)[0]
            check(error in (wire.CORRUPT, INVALID_RECORD), f"truncated {codec} records under a valid CRC: error {error}")
        check_nothing_left(server)


@pytest.mark.parametrize("kill", [
    pytest.param(False, id="abandoned"),
    pytest.param(True, id="kill_9_while_receiving"),
])
def test_incomplete(test, kill):
    with Server(test, 64, LIMIT) as server:
        create(server.wire(), "t")
        sender, batch = server.wire(), build(random_values(LARGE))
        sender.socket.sendall(produce_prefix("t", 0, len(batch)) + batch[:-1])
        wait_until(lambda: sum(server.spool_bytes()) > 64 * MIB, "the batch is spooled")
        if kill:
            server.crash()
        sender.close()
        check_nothing_left(server)


def test_kill_9_while_appending(test):
    with Server(test, 64, LIMIT) as server:
        create(server.wire(), "t")
        equal(server.wire().produce("t", 0, build(random_values(LARGE))), (0, 0), "Produce")
        server.kill()
        # The copy is too short to hit reliably; this is the segment that an interrupted one leaves.
        with open(server.segments("t")[0], "r+b") as segment:
            segment.truncate(70 * MIB)
        server.start()
        check_nothing_left(server)


@pytest.mark.parametrize("size", [
    pytest.param("40m", id="disk_fills_while_spooling"),
    pytest.param("120m", id="disk_fills_while_appending"),
])
@pytest.mark.root
def test_full_disk(test, size):
    test.expect_errors("No space left on device")
    with Server(test, 64, LIMIT, data=tmpfs(test, size)) as server:
        create(server.wire(), "t")
        equal(server.wire().produce("t", 0, build(random_values(LARGE)))[0], wire.STORAGE, "Produce")
        check_nothing_left(server)
