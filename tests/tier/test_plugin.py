"""A Java RemoteStorageManager in weir's child process. bench/replay.py shares one on HDFS with Kafka."""

import json
import os
import random
import signal
from pathlib import Path

import pytest

from install.program import contains, run
from tier.partition import await_offset, check_history, first_result, health, offset_of, small_topic, total, write
from tier.test_committed import interleaved
from weirtest import jvm, measure, plugins, records
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST_LOCAL, Tiered, await_offloaded
from weirtest.wire import TIME

pytestmark = pytest.mark.jvm

MIB = 1 << 20


def hosting(test, properties=None, version="3.9.2"):
    return Tiered(test, plugins.Faulty(test.scratch / "store", version), properties)


def with_history(server, topic, end=93):
    client = server.wire()
    small_topic(client, topic)
    write(client, topic, 0, end)
    await_offloaded(server, topic)
    return client


def await_stored(server, topic, bases):
    wait_until(lambda: server.store.base_offsets(topic) == bases, lambda: f"the segments {bases}, not {server.store.base_offsets(topic)}")


@pytest.mark.parametrize("version", ["3.9.2", "4.4.0"])
def test_segments_are_copied_read_and_deleted_through_a_plugin(test, version):
    with hosting(test, version=version) as server:
        with_history(server, "t")
        (child,) = jvm.children(server.pid)
        for name in ("cmdline", "environ"):
            check(server.store.secret.encode() not in Path(f"/proc/{child}/{name}").read_bytes(), f"the secret is in the child's {name}")
        leftover = server.data / ".weir-download-1-abcdef"
        leftover.touch()
        # A stopped child cannot notice the end of its socket.
        os.kill(child, signal.SIGSTOP)
        client = server.crash()
        jvm.wait_gone([child])
        check(not leftover.exists(), "a download from before the crash is left")
        check_history(client, "t", 0, 93)
        equal(offset_of(client, "t", TIME + 41), 41, "the offset of a remote timestamp")
        client.delete_records("t", 0, 60)
        await_stored(server, "t", [60])
        client.call("DeleteTopics", names=["t"], timeout_ms=60_000)
        await_stored(server, "t", [])
        test.prove(f"on the jars of {version}: custom metadata survives kill -9, which also ends the child")


def test_a_plugin_serves_transaction_indexes(test):
    log, aborted = interleaved(random.Random(16), 130)
    with hosting(test) as server:
        small_topic(server.wire(), "t")
        server.kill()
        for base in range(0, len(log), 20):
            (server.partition("t") / f"{base:020}.log").write_bytes(b"".join(log[base:base + 20]))
        server.start()
        client = server.wire()
        await_offset(client, "t", EARLIEST_LOCAL, 120)
        fetched = wait_until(lambda: (it := client.fetched("t", 0, 20, MIB, committed=True))["records"] and it, "remote records")
        expected = {(producer, first) for producer, first, marker in aborted if first < 40 and marker >= 20}
        equal({tuple(it.values()) for it in fetched["aborted"]}, expected, "the aborted transactions")
        test.prove(f"a remote fetch lists its {len(expected)} aborted transactions")


@pytest.mark.parametrize("fault, reason", [
    ("hang", "hung in a"), ("crash", "exit status: 42"), ("short", "calls in a row"), ("throw", "calls in a row"), ("leak heap", "ran out of memory"),
    ("leak native", "MiB of memory"), pytest.param("leak direct", "ran out of memory", marks=pytest.mark.full)])
def test_a_faulty_plugin_costs_only_remote_reads_and_copies(test, fault, reason):
    with hosting(test, {} if "leak" in fault else {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
        client = with_history(server, "t", 33)
        server.store.set_fault(fault)
        write(client, "t", 33, 93)

        def is_reported():
            fetched = client.fetched("t", 0, 0, MIB)
            check(fetched["error"] == 0 and not fetched["records"], "a remote fetch gets", fetched)
            return reason in health(server)["problems"].get("storage_plugin", "")
        wait_until(is_reported, lambda: f"/health names the fault: {health(server)}")
        equal([int(it.stem) for it in server.segments("t")], [30, 60, 90], "the local segments")
        write(client, "t", 93, 96)
        check(first_result(client, "t", 30)["records"], "local records are not served")
        shown = json.dumps(health(server))
        server.store.set_fault("")
        equal(await_offloaded(server, "t"), 90, "the local log start")
        check_history(client, "t", 0, 96)
        await_stored(server, "t", [0, 30, 60])
        check(server.store.secret not in shown + server.log.read_text(), "the secret is shown")
        check(server.metric("weir_child_restarts_total") > 0, "no restart is counted")
        test.prove(json.loads(shown)["problems"]["storage_plugin"])


def test_too_much_custom_metadata_stops_copying(test):
    with hosting(test, {"remote.log.metadata.custom.metadata.max.bytes": 3}) as server:
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 63)
        wait_until(lambda: total(server, "copyerrors_total") > 3, "several rounds of the copy task")
        contains(json.dumps(health(server)), "remote.log.metadata.custom.metadata.max.bytes", "the limit is 3")
        equal((total(server, "copyrequests_total"), server.store.objects(), len(server.segments("t"))), (1, {}, 3), "copies, objects, segments")
        test.prove("the copy is deleted and not repeated, and the local segments stay")


def test_the_plan_lists_and_tries_the_plugin(test):
    with hosting(test) as server:
        with_history(server, "t")
        file = server.dir / "server.properties"
        plan = json.loads(run(test, "plan", file, "--format", "json").stdout)
        (child,) = plan["children"]
        equal(plan["container_bytes"], plan["limit_bytes"] + plan["socket_buffer_bytes"] + child["bytes"], "the container limit")
        contains(run(test, "plan", "--takeover", file).stdout, "--try-plugin")
        contains(run(test, "plan", "--takeover", "--try-plugin", file).stdout, "read offsets 60 to 89 of t-0")
        for override, words in (("remote.log.storage.manager.class.name=a.Typo", "ClassNotFoundException: a.Typo"),
                                (f"rsm.config.root={test.scratch}", "NoSuchFileException"), (f"kafka.libs={test.scratch}", "no kafka-storage-api jar")):
            contains(run(test, "plan", "--takeover", "--try-plugin", file, "--override", override, code=3).stdout, words)
    server.stop()
    contains(run(test, "server", file, "--override", "remote.log.storage.manager.class.name=a.Typo", code=1).stderr, "a.Typo", "Tiered topics: t")
    test.prove("the takeover check reads a segment, and names a wrong class, store or directory of jars; a wrong class refuses startup")


@pytest.mark.seconds(10)
def test_200_readers_do_not_enlarge_the_child(test):
    with hosting(test, {"remote.log.cache.bytes": 64 * MIB}) as server, measure.Peak(*jvm.children(server.pid)) as child:
        end = records.offload(server, "t", 2, 1, 64, MIB)
        read = records.read_at_once(server, "t", 2, end, 200, 55 if test.full else 2)
        check(child.peak < 160 * MIB and not server.metric("weir_child_restarts_total"), child.peak)
        test.prove(f"200 readers with a fetch size of 55 MiB got {read['bytes'] // MIB} MiB; the child's peak is {child.peak // MIB} MiB")
