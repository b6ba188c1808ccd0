"""What startup refuses, what it hides, and how many remote segments it loads."""

import base64
import os
import struct
import subprocess

import pytest

from tier.partition import METADATA, await_offset, check_history, first_result, offset_of, on_files, small_topic, total, value, write
from weirtest import frames
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST_LOCAL
from weirtest.weir import files_of
from weirtest.wire import TIME

SEGMENT_ID = (("partition", (("name", "str"), ("id", "uuid"), ("index", "i32"))), ("id", "uuid"))
ADDED = (("segment", SEGMENT_ID), ("start", "i64"), ("end", "i64"), ("broker", "i32"), ("max_timestamp", "i64"), ("time", "i64"),
         ("epochs", [(("epoch", "i32"), ("offset", "i64"))]), ("size", "i32"), ("custom", "bytes"), ("state", "i8"))
UPDATED = (("segment", SEGMENT_ID), ("broker", "i32"), ("time", "i64"), ("custom", "bytes"), ("state", "i8"))


def copied(topic, topic_id, offset, size, custom=None):
    """The two records of a segment with one offset, as Kafka 3.9 writes them."""
    fields = {"segment": {"partition": {"name": topic, "id": topic_id, "index": 0}, "id": struct.pack(">qq", 1, offset)}, "broker": 1,
              "start": offset, "end": offset, "max_timestamp": TIME + offset, "time": TIME, "size": size,
              "epochs": [{"epoch": 0, "offset": offset}]}
    return [b"\1\0\0" + frames.encode({**fields, "custom": None, "state": 0}, ADDED, True),
            b"\1\1\0" + frames.encode({**fields, "custom": custom, "state": 1}, UPDATED, True)]


def text_of(uuid):
    return base64.urlsafe_b64encode(uuid).decode().rstrip("=")


def await_metadata_topic(client):
    wait_until(lambda: METADATA in client.topics(), "the metadata topic")


def refused(server, changes, *words):
    """With changed properties, startup fails with these words and leaves every file as it was. Only the KRaft log, which
    must be opened, drops superseded producer snapshots and, after a crash, rebuilds its indexes."""
    derived = (".snapshot",) if (server.data / ".kafka_cleanshutdown").exists() else (".snapshot", "index")

    def files():
        return {name: file for name, file in {**files_of(server.data), **files_of(server.store.dir)}.items()
                if not (name.startswith("__cluster_metadata") and name.endswith(derived))}
    file, before = server.dir / "server.properties", files()
    properties = {**server.properties, **changes}
    file.write_text("".join(f"{name}={setting}\n" for name, setting in properties.items() if setting is not None))
    said = server.start_fails()
    check(all(word in said for word in words), f"expected {words} in:", said[-1500:])
    equal(sorted(files().items() ^ before.items()), [], "files that a refused startup changed")
    file.write_text("".join(f"{name}={setting}\n" for name, setting in server.properties.items()))


@pytest.mark.seconds(3)
def test_a_history_that_cannot_be_read_is_refused_before_any_write(test):
    with on_files(test) as server:
        client = server.wire()
        for topic in ("orders", "clicks"):
            small_topic(client, topic)
        write(client, "orders", 0, 63)
        await_offset(client, "orders", EARLIEST_LOCAL, 60)
        topics = "clicks, orders"
        for stop in (server.stop, server.kill):
            stop()
            refused(server, {"remote.log.storage.system.enable": "false"}, "remote.log.storage.system.enable", topics)
            refused(server, {"remote.log.storage.url": None, "remote.log.storage.manager.class.name": "com.example.Hdfs"}, "com.example.Hdfs", topics)
            refused(server, {"remote.log.metadata.manager.class.name": "com.example.Sql"}, "com.example.Sql", topics)
            server.start()
        server.stop()
        [log] = [path for path in server.data.glob(f"{METADATA}-*/*.log") if path.stat().st_size]
        good = log.read_bytes()
        for harmed in (good[:100] + b"?" + good[101:], b""):
            log.write_bytes(harmed)
            refused(server, {}, METADATA, topics)
        log.write_bytes(good)
        server.start()
        check_history(server.wire(), "orders", 0, 63)
        test.prove("tiering off, another storage plug-in, another metadata manager, corrupt or emptied metadata: the topics are named")


@pytest.mark.seconds(2)
def test_segments_of_another_plug_in_are_refused(test):
    for name, custom, words in (("custom", b"key", "storage plug-in"), ("absent", None, "does not have the remote segments")):
        test.scratch, scratch = test.scratch / name, test.scratch
        server = on_files(test)
        client = server.wire()
        small_topic(client, "t")
        await_metadata_topic(client)
        records = copied("t", client.topics()["t"][0], 0, 100, custom)
        equal(client.produce(METADATA, 0, frames.batch(records, TIME, (*client.new_producer(), 0)))[0], 0, "Produce")
        server.stop()
        refused(server, {}, words, "Tiered topics: t.")
        test.scratch = scratch
    test.prove("also when the plug-in's properties were replaced by remote.log.storage.url")


@pytest.mark.seconds(1)
def test_the_plan_and_secrets(test):
    with on_files(test) as server:
        server.stop()
        file, secret = server.dir / "server.properties", "hunter2-secret"
        file.write_text(file.read_text() + f"remote.log.storage.url=s3://bucket\nrsm.config.s3.endpoint.url=http://127.0.0.1:{server.port}\n"
                        f"rsm.config.aws.access.key.id=id\nrsm.config.aws.secret.access.key={secret}\n")
        server.start()
        response = server.wire().call("DescribeConfigs", resources=[{"type": 4, "name": "1", "keys": None}], synonyms=True)

        def planned(*overrides):
            flags = [word for override in overrides for word in ("--override", override)]
            done = subprocess.run([os.environ.get("WEIR_BIN", server.command[0]), "plan", file, *flags], capture_output=True, text=True, check=True)
            return (done.stdout + done.stderr).splitlines()
        shown = str(response) + server.log.read_text() + str(planned())
        check("rsm.config.aws.secret.access.key" in str(response) and secret not in shown, "the secret is shown")
        rows = ("remote store", "remote cache", "remote logs", "remote reads", "remote io")

        def remote_rows(lines):
            return sum(line.partition("MiB")[2].strip().startswith(rows) for line in lines)
        equal((remote_rows(planned()), remote_rows(planned("remote.log.storage.system.enable=false"))), (5, 0), "rows of the plan")

        def capacities(lines):
            return [line for line in lines if ("; up to" in line and "remote io" not in line) or "Container limit" in line]
        equal(capacities(planned("remote.log.reader.threads=200")), capacities(planned()), "the capacities with 200 reader threads")
        test.prove("five rows only while enabled; 200 reader threads lower no capacity; the secret is in no log, plan or response")


def many_segments(test, budget_mib, step):
    """The metadata of 100,000 segments; every `step`-th one has objects."""
    count = 100_000
    with on_files(test, budget_mib=budget_mib) as server:
        client = server.wire()
        small_topic(client, "t")
        await_metadata_topic(client)
        topic_id, stored = client.topics()["t"][0], range(count - 1, -1, -step)
        size = len(frames.batch([value(0)], TIME))
        for first in range(0, count, 1000):
            records = [record for offset in range(first, first + 1000) for record in copied("t", topic_id, offset, size)]
            equal(client.produce(METADATA, 0, frames.batch(records, TIME))[0], 0, "Produce")
        directory = server.store.dir / "kafka-tiered-storage" / f"t-0-{text_of(topic_id)}"
        directory.mkdir(parents=True)
        for offset in stored:
            stem = f"{offset:020}-{text_of(struct.pack('>qq', 1, offset))}"
            (directory / f"{stem}.log").write_bytes(frames.batch([value(offset)], TIME + offset, base_offset=offset, epoch=0))
            (directory / f"{stem}.timeindex").write_bytes(struct.pack(">qi", TIME + offset, 0))
        client = server.crash()
        equal((total(server, "logmetadatacount"), offset_of(client, "t", -2), offset_of(client, "t", -3)), (count, 0, count - 1), "state")
        for offset in stored:
            equal(frames.values_of(first_result(client, "t", offset)["records"]), [(offset, value(offset))], "records")
        equal([offset_of(client, "t", TIME + offset) for offset in stored[::len(stored) // 20]], list(stored[::len(stored) // 20]), "by time")
        write(client, "t", count, count + 33)
        await_offset(client, "t", EARLIEST_LOCAL, count + 30)
        equal(client.delete_records("t", 0, 500), (0, 500), "DeleteRecords")
        wait_until(lambda: total(server, "logmetadatacount") == count - 499 and total(server, "deletelagsegments") == 0, "deletion")
        test.prove(f"started in {server.start_seconds:.1f} s; {len(stored)} segments read, one more copied, 500 deleted")


@pytest.mark.seconds(8)
def test_100000_remote_segments_at_64_mib(test):
    many_segments(test, 64, 499)


@pytest.mark.full
@pytest.mark.seconds(120)
def test_100000_remote_segments_at_the_default_budget_all_read(test):
    many_segments(test, None, 1)
