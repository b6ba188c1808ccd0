"""A Java RemoteStorageManager in weir's child process. bench/replay.py shares one on HDFS with Kafka."""

import contextlib
import json
import os
import random
import signal
import time
from pathlib import Path

import pytest

from install.program import contains, run
from tier.partition import await_offset, check_history, first_result, health, list_offset, offset_of, small_topic, total, write
from tier.test_committed import interleaved
from weirtest import frames, jvm, measure, network, plugins, records
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST_LOCAL, Tiered, await_offloaded, tiered_topic
from weirtest.wire import TIME

pytestmark = pytest.mark.jvm

MIB = 1 << 20
REQUEST_TIMED_OUT = 7
HEAP = "remote.log.storage.plugin.heap.bytes"


def hosting(test, properties=None, version="3.9.2"):
    return Tiered(test, plugins.Faulty(test.scratch / "store", version), properties)


def with_history(server, topic, end=93):
    client = server.wire()
    small_topic(client, topic)
    write(client, topic, 0, end)
    await_offloaded(server, topic)
    return client


def files_below(pid, directory):
    return [it for it in network.open_files(pid) if it.startswith(f"{directory.resolve()}/")]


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
    with hosting(test, {HEAP: 64 * MIB} if "leak" in fault else {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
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


@pytest.mark.seconds(4)
def test_a_changed_timeout_ends_list_offsets_in_a_hung_store(test):
    name = "remote.list.offsets.request.timeout.ms"
    with hosting(test, {name: 600_000}) as server:
        client = with_history(server, "t", 33)
        server.store.set_fault("hang")
        for configured_ms, requested_ms, least_s in ((100, 0, 0.1), (1500, 0, 1.5), (600_000, 100, 0.1)):
            equal(client.alter("", {name: configured_ms}, kind=4)[0], 0, "the change")
            began = time.monotonic()
            equal(list_offset(client, "t", TIME, timeout_ms=requested_ms)["error"], REQUEST_TIMED_OUT, "ListOffsets")
            # The default is 30 s.
            check(least_s <= (took := time.monotonic() - began) < 25, f"{took:.1f} s with {configured_ms} ms")
        test.prove("the dynamic config applies unless the request has its own timeout")


def test_too_much_custom_metadata_stops_copying(test):
    with hosting(test, {"remote.log.metadata.custom.metadata.max.bytes": 3}) as server:
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 63)
        wait_until(lambda: total(server, "copyerrors_total") > 3, "several rounds of the copy task")
        contains(json.dumps(health(server)), "remote.log.metadata.custom.metadata.max.bytes", "the limit is 3")
        equal((total(server, "copyrequests_total"), server.store.objects(), len(server.segments("t"))), (1, {}, 3), "copies, objects, segments")
        test.prove("the copy is deleted and not repeated, and the local segments stay")


def test_streams_begin_only_at_positions_from_the_offset_index(test):
    # The smallest cache downloads chunks of 256 KiB.
    with hosting(test, {"remote.log.cache.bytes": 4 * MIB}) as server:
        client = server.wire()
        tiered_topic(client, "t")
        write(client, "t", 0, 1200)
        check(await_offloaded(server, "t") > 900, "the segment is too small")
        equal(offset_of(client, "t", TIME + 700), 700, "the offset of a remote timestamp")
        check_history(client, "t", 0, 1200)
        equal((total(server, "copyrequests_total"), total(server, "fetcherrors_total")), (1, 0), "copies and failed reads")
        test.prove("a plug-in that refuses other positions serves the check of a copy, batch headers and chunks")


@pytest.mark.seconds(6)
def test_readers_that_share_nothing_need_few_streams_and_leave_none_open(test):
    readers, batches, batch_bytes, chunk_bytes = 16, 24, 256 << 10, 256 << 10
    trace = test.scratch / "streams"
    trace.touch()

    def streams():
        return [tuple(map(int, line.split())) for line in trace.read_text().splitlines()]

    with hosting(test, {"remote.log.cache.bytes": 16 * MIB, "rsm.config.trace": trace}) as server:
        (child,) = jvm.children(server.pid)
        end = records.offload(server, "t", readers, 1, batches, batch_bytes)
        trace.write_text("")
        served = records.read_at_once(server, "t", readers, end, readers, end)["bytes"]
        # This reader leaves in the middle of a segment.
        records.await_fetch(server.wire(), "t", 0, 0)
        wait_until(lambda: not files_below(child, server.store.dir), "every stream is closed")
        opened, asked, at_once = len(streams()), sum(it for it, _ in streams()), max(it for _, it in streams())
        shown = f"{opened} streams for {served // chunk_bytes} chunks, {at_once} at once, and {asked / served:.2f} bytes for each byte served"
        check(opened < 0.7 * served / chunk_bytes and at_once <= 8 and asked < 1.6 * served, shown)
        equal((total(server, "fetcherrors_total"), server.metric("weir_child_restarts_total")), (0, 0), "failed reads and restarts")
        test.prove(shown)


@pytest.mark.seconds(4)
def test_a_read_whose_kept_stream_breaks_gets_a_new_one(test):
    trace = test.scratch / "streams"
    trace.touch()
    with hosting(test, {"remote.log.cache.bytes": 16 * MIB, "rsm.config.trace": trace}) as server:
        end = records.offload(server, "t", 12, 1, 96, 32 << 10)
        server.store.set_fault("reset")
        records.read_at_once(server, "t", 12, end, 12, end)
        resets = sum(line.startswith("-1 ") for line in trace.read_text().splitlines())
        check(resets, "no stream was kept for long enough")
        equal(total(server, "fetcherrors_total"), 0, "failed reads")
        test.prove(f"{resets} kept streams broke, and no read failed")


def test_a_copy_that_cannot_be_read_back_is_checked_again_and_not_repeated(test):
    with hosting(test) as server:
        server.store.set_fault("unreadable")
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 33)
        wait_until(lambda: total(server, "copyerrors_total") > 5, "several rounds of the copy task")
        shown = json.dumps(health(server))
        contains(shown, "reads are refused", "of t-0 at offset 0")
        check("kafka-tiered-storage" not in shown, f"a key that the plug-in does not have is named: {shown}")
        equal(len(server.segments("t")), 2, "the local segments")
        server.store.set_fault("")
        await_offloaded(server, "t")
        check_history(client, "t", 0, 33)
        equal((total(server, "copyrequests_total"), server.store.base_offsets("t")), (1, [0]), "copies and stored segments")
        test.prove("the plug-in gets the segment once, and the copy counts as soon as it can be read")


@pytest.mark.seconds(7)
def test_the_check_of_a_copy_with_a_sparse_index_may_outlast_the_timeout(test):
    with hosting(test, {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
        server.store.set_fault("slow")
        client = server.wire()
        tiered_topic(client, "t", config={"internal.segment.bytes": 3 * MIB, "index.interval.bytes": 1 << 30})
        for _ in range(4):
            equal(client.produce("t", 0, frames.batch([bytes(1_000_000)], TIME))[0], 0, "Produce")
        await_offloaded(server, "t")
        equal(server.metric("weir_child_restarts_total"), 0, "restarts")
        test.prove("a plug-in that needs more than 4 s to reach a segment's last byte does not count as hung")


def test_a_broken_copy_is_replaced_although_it_cannot_be_deleted(test):
    with hosting(test, {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
        server.store.set_fault("short")
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 33)
        wait_until(lambda: total(server, "copyerrors_total") > 0, "the failed check of an empty copy")
        server.store.set_fault("undeletable")
        await_offloaded(server, "t")
        check_history(client, "t", 0, 33)
        server.store.set_fault("")
        await_stored(server, "t", [0])
        test.prove("a partition is tiered while every deletion fails")


def test_undeletable_segments_do_not_stop_the_deletion_of_later_ones(test):
    with hosting(test) as server:
        client = with_history(server, "t", 1113)
        server.store.set_fault("undeletable below 1000")
        client.delete_records("t", 0, 1080)
        await_stored(server, "t", [*range(0, 1000, 30), 1080])
        server.store.set_fault("")
        await_stored(server, "t", [1080])
        test.prove("34 undeletable segments, which are more than one round of deletions takes, are skipped and tried again")


def test_a_failed_upload_leaves_nothing_if_the_store_recovers_after_its_deletion_has_failed(test):
    with hosting(test) as server:
        server.store.set_fault("throw until a deletion")
        client = with_history(server, "t", 33)
        check_history(client, "t", 0, 33)
        await_stored(server, "t", [0])
        test.prove("the failed deletion of a partial upload is repeated")


# After 17 failures, the retries slow down.
@pytest.mark.parametrize("failures", [1, 20])
def test_a_failed_upload_is_replaced_while_every_deletion_fails(test, failures):
    with hosting(test) as server:
        server.store.set_fault("throw")
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 33)
        wait_until(lambda: total(server, "copyerrors_total") >= failures, "failed uploads")
        server.store.set_fault("undeletable")
        await_offloaded(server, "t")
        check_history(client, "t", 0, 33)
        equal(sum(it.stat().st_size > 0 for it in server.store.dir.glob("*/t-0/*")), 1, "the complete copies")
        server.store.set_fault("")
        await_stored(server, "t", [0])
        test.prove("the first complete upload counts, although the partial ones cannot be deleted")


@pytest.mark.seconds(10)
@pytest.mark.alone
def test_a_hung_deletion_restarts_the_plugin_only_after_the_running_copy(test):
    # A copy of 3 MB gets 11 s more than the deletion.
    with hosting(test, {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
        client = with_history(server, "t", 33)
        tiered_topic(client, "slow", config={"internal.segment.bytes": 3 * MIB})
        server.store.set_fault("slow copies and hung deletions")
        for _ in range(4):
            equal(client.produce("slow", 0, frames.batch([bytes(1_000_000)], TIME))[0], 0, "Produce")
        wait_until(lambda: server.store.base_offsets("slow"), "the copy has begun")
        client.delete_records("t", 0, 30)
        await_offloaded(server, "slow")
        equal(total(server, "copyrequests_total"), 2, "the uploads of both topics")
        wait_until(lambda: "hung in a deletion" in health(server)["problems"].get("storage_plugin", ""), "the restart")
        server.store.set_fault("")
        await_stored(server, "t", [])
        test.prove("a copy that outlasts the timeout of a hung deletion finishes, and the restart follows")


@contextlib.contextmanager
def overlapping_copies(test, fault):
    """Each copy takes 5 s, and the second partition's begin in the middle of the first one's. The topic t is in the store."""
    with hosting(test, {"remote.log.storage.plugin.timeout.ms": 2000}) as server:
        client = with_history(server, "t", 33)
        server.store.set_fault(f"slow copies and {fault}")
        for topic in ("first", "second"):
            tiered_topic(client, topic, config={"internal.segment.bytes": 3 * MIB})
            for _ in range(3 * 8 + 1):
                equal(client.produce(topic, 0, frames.batch([bytes(1_000_000)], TIME))[0], 0, "Produce")
            wait_until(lambda topic=topic: server.store.base_offsets(topic), "the copy has begun")
            time.sleep(2.5)
        yield server, client
        server.store.set_fault("")
        await_offloaded(server, "second")


@pytest.mark.seconds(20)
@pytest.mark.alone
def test_overlapping_copies_do_not_postpone_the_restart_for_a_read(test):
    with overlapping_copies(test, "hung reads of t") as (server, client):
        equal(list_offset(client, "t", TIME, timeout_ms=100)["error"], REQUEST_TIMED_OUT, "ListOffsets")
        wait_until(lambda: "hung in a read" in health(server)["problems"].get("storage_plugin", ""), "the restart")
        check(len(server.segments("first")) > 1, "the restart has waited for the whole backlog")
    test.prove("new copies wait for the restart of a plug-in that hangs in a read")


@pytest.mark.seconds(20)
@pytest.mark.alone
def test_a_hung_deletion_holds_no_copy_back(test):
    with overlapping_copies(test, "hung deletions") as (server, client):
        client.delete_records("t", 0, 30)
        wait_until(lambda: "hung in a deletion" in server.log.read_text(), "the warning")
        begun = len(server.store.base_offsets("first"))
        wait_until(lambda: len(server.store.base_offsets("first")) > begun, "another copy")
        check("storage_plugin" not in health(server)["problems"], "the copy has waited for a restart")
    test.prove("new copies begin beside a hung deletion")


@pytest.mark.seconds(10)
@pytest.mark.parametrize("heap", [None, 64 * MIB])
def test_four_partitions_are_copied_through_upload_buffers_of_25_mib(test, heap):
    with hosting(test, {HEAP: heap} if heap else {}) as server:
        server.store.set_fault("throw")
        client = server.wire()
        small_topic(client, "t", 4)
        for partition in range(4):
            write(client, "t", 0, 33, partition)
        server.store.set_fault("buffers")
        for partition in range(4):
            await_offloaded(server, "t", partition)
        restarts = server.metric("weir_child_restarts_total")
        check(restarts in ((1, 2) if heap else (0,)), f"{restarts} restarts")
        equal(server.said("its concurrent copies are limited"), bool(heap), "whether fewer copies are announced")
        test.prove(f"with {'a heap that is too small' if heap else 'the default heap'}, the child is restarted {restarts:.0f} times")


def test_the_default_heap_grows_with_the_plugins_buffers_and_memory_cache(test):
    def heap_mib(**settings):
        properties = {"remote.log.storage.system.enable": "true", **plugins.Faulty(test.scratch / "store").properties(), **settings}
        overrides = [part for name, value in properties.items() for part in ("--override", f"{name}={value}")]
        return json.loads(run(test, "plan", *overrides, "--format", "json").stdout)["children"][0]["heap_bytes"] // MIB

    def cache(kind):
        return {"rsm.config.fetch.chunk.cache.class": f"io.aiven.kafka.tieredstorage.fetch.cache.{kind}ChunkCache",
                "rsm.config.fetch.chunk.cache.size": 128 * MIB}
    equal([heap_mib(), heap_mib(**cache("Disk")), heap_mib(**cache("Memory")), heap_mib(**cache("Memory"), **{HEAP: 100 * MIB}),
           heap_mib(**{"rsm.config.storage.s3.multipart.upload.part.size": 50 * MIB})], [424, 424, 616, 100, 624], "the heaps in MiB")
    test.prove("a memory cache and larger upload buffers raise the heap, unless the property is set")


def test_a_child_gets_one_collector_both_compilers_and_sorted_jars(test):
    os.environ |= {"JAVA_TOOL_OPTIONS": "-XX:+UseG1GC -Dkept='a b'", "JDK_JAVA_OPTIONS": "-XX:+UseZGC", "_JAVA_OPTIONS": "-Xms64g"}
    with hosting(test, {"kafka.jvm.options": "-XX:+UseParallelGC"}) as server:
        (child,) = jvm.children(server.pid)
        command, variables = (Path(f"/proc/{child}/{name}").read_text().split("\0") for name in ("cmdline", "environ"))
        equal([it for it in command if it.endswith("GC") or "Tiered" in it], ["-XX:+UseParallelGC"], "the options for collector and compilers")
        equal([it for it in variables if it.split("=")[0].endswith(("JAVA_OPTIONS", "JAVA_TOOL_OPTIONS"))], ["JAVA_TOOL_OPTIONS=-Dkept='a b'"],
              "the JVM's variables")
        jars = [it for it in command[command.index("-cp") + 1].split(":") if it.startswith(str(jvm.libs("3.9.2"))) and "-test" not in it]
        check(len(jars) > 20 and jars == sorted(jars), jars)
        test.prove("collectors and sizes in the environment do not keep the child from starting")


def test_options_in_files_are_filtered_and_stay_off_the_command_line(test):
    broker, own, log = (test.scratch / name for name in ("broker.options", "own.options", "the gc.log"))
    broker.write_text("# Each of these would keep the child from starting.\n-Xms64g -XX:+UseG1GC -javaagent:/missing.jar\n-Da.hidden=in-a-file\n")
    own.write_text(f'-XX:+UseParallelGC -XshowSettings:properties "-Xlog:gc:file={log}"')
    sizes = test.scratch / "sizes.options"
    sizes.write_text("-Xms64g -XX:+UseZGC \"-Da.kept=it's\"")
    os.environ |= {"KAFKA_OPTS": f"@{broker}", "JDK_JAVA_OPTIONS": f"@{sizes}", "_JAVA_OPTIONS": f"-XX:VMOptionsFile={sizes}"}
    with hosting(test, {"kafka.jvm.options": f"@{own}"}) as server:
        (child,) = jvm.children(server.pid)
        check("in-a-file" not in Path(f"/proc/{child}/cmdline").read_text(), "an option from a file is on the command line")
        for shown in ("a.hidden = in-a-file", "a.kept = it's"):
            server.said_soon(shown)
        check("Using Parallel" in log.read_text(), log.read_text())
        test.prove("a child starts with the collector of kafka.jvm.options, whatever the broker's files say")


def test_the_plan_lists_and_tries_the_plugin(test):
    cache, spare = test.scratch / "cache", test.scratch / "spare"
    cache.mkdir()
    spare.mkdir()
    with hosting(test, {"rsm.config.cache": cache}) as server:
        with_history(server, "t")
        file = server.dir / "server.properties"
        plan = json.loads(run(test, "plan", file, "--format", "json").stdout)
        (child,) = plan["children"]
        equal(plan["container_bytes"], plan["limit_bytes"] + plan["socket_buffer_bytes"] + child["bytes"], "the container limit")
        contains(run(test, "plan", "--takeover", file).stdout, "--try-plugin")
        (cache / "chunk").touch()
        contains(run(test, "plan", "--takeover", "--try-plugin", file).stdout, "was not tried", "--while-running", "rsm.config.cache")
        contains(run(test, "plan", "--takeover", "--try-plugin", "--while-running", file, "--override", f"rsm.config.cache={spare}").stdout,
                 "read offsets 60 to 89 of t-0")
        check((cache / "chunk").exists(), "the running node's cache was emptied")
    server.stop()
    for override, words in (("remote.log.storage.manager.class.name=a.Typo", "ClassNotFoundException: a.Typo"),
                            (f"rsm.config.root={test.scratch}", "NoSuchFileException"), (f"kafka.libs={test.scratch}", "no kafka-storage-api jar")):
        contains(run(test, "plan", "--takeover", "--try-plugin", file, "--override", override, code=3).stdout, words)
    contains(run(test, "server", file, "--override", "remote.log.storage.manager.class.name=a.Typo", code=1).stderr, "a.Typo", "Tiered topics: t")
    test.prove("the takeover check spares a running node's cache, reads a segment, and names a wrong class, store or directory of jars; a wrong class refuses startup")


@pytest.mark.seconds(10)
def test_200_readers_do_not_enlarge_the_child(test):
    with hosting(test, {"remote.log.cache.bytes": 64 * MIB}) as server, measure.Peak(*jvm.children(server.pid)) as child:
        end = records.offload(server, "t", 2, 1, 64, MIB)
        read = records.read_at_once(server, "t", 2, end, 200, 55 if test.full else 2)
        check(child.peak < 160 * MIB and not server.metric("weir_child_restarts_total"), child.peak)
        test.prove(f"200 readers with a fetch size of 55 MiB got {read['bytes'] // MIB} MiB; the child's peak is {child.peak // MIB} MiB")
