"""Fetch and ListOffsets below the local start offset, with a healthy store and with a broken one."""

import pytest

from tier.partition import (
    await_offset,
    check_history,
    first_result,
    health,
    list_offset,
    object_path,
    offset_of,
    on_files,
    small_topic,
    total,
    value,
    write,
)
from weirtest import frames
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST_LOCAL, await_offloaded, tiered_topic
from weirtest.weir import fill, read_all
from weirtest.wire import CORRUPT, OUT_OF_RANGE, STORAGE, TIME, batches

MIB = 1 << 20


def fetch_all(client, offsets, max_bytes=MIB, max_wait_ms=500):
    """One fetch of {(topic, partition): offset}."""
    topics = [{"name": topic, "partitions": [{"index": index, "leader_epoch": -1, "offset": offset, "log_start": -1, "max_bytes": MIB}]}
              for (topic, index), offset in offsets.items()]
    response = client.call("Fetch", replica=-1, max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=max_bytes, isolation=0, session=0, epoch=-1,
                           forgotten=[], rack="", topics=topics)
    return {(topic["name"], p["index"]): p for topic in response["topics"] for p in topic["partitions"]}


@pytest.mark.seconds(4)
def test_every_offset_and_timestamp_before_and_after_restarts(test):
    with on_files(test, {"remote.log.reader.threads": "200"}) as server:
        client = server.wire()
        small_topic(client, "t")
        equal([offset_of(client, "t", time) for time in (-3, -4, -5, -6)], [-1, 0, -1, 0], "ListOffsets of an empty topic")
        write(client, "t", 0, 120)
        # The largest timestamp stays in the remote part.
        write(client, "t", 120, 129, first_ms=TIME - 1000)
        await_offset(client, "t", EARLIEST_LOCAL, 120)
        equal(total(server, "copybytes_total"), total(server, "logsizebytes"), "bytes copied")
        for restart in (lambda: None, lambda: (server.stop(), server.start()), server.crash):
            restart()
            client = server.wire()
            check_history(client, "t", 0, 129)
            equal([offset_of(client, "t", time) for time in (-3, -4, -5, -6)], [119, 120, 119, 120], "ListOffsets -3 to -6")
            equal([offset_of(client, "t", TIME + n) for n in range(-1, 121)], [0, *range(120), -1], "offsets by time")
            for offset in range(119, -1, -1):
                base = offset - offset % 3
                records = frames.values_of(first_result(client, "t", offset, max_bytes=1)["records"])
                equal(records, [(n, value(n)) for n in range(base, base + 3)], f"the one batch at {offset}")
        equal((total(server, "logmetadatacount"), total(server, "copylagbytes"), total(server, "fetcherrors_total")), (4, 0, 0), "metrics")
        check(total(server, "fetchbytes_total") > 120_000 and server.metric("weir_remote_cache_hits_total") > 0, "fetch metrics")
        equal(client.delete_records("t", 0, 40), (0, 40), "DeleteRecords")
        equal((first_result(client, "t", 39)["error"], offset_of(client, "t", 0)), (OUT_OF_RANGE, 40), "below the log start")
        test.prove("120 remote offsets by offset and by time, ListOffsets -2 to -6; the same after a shutdown and after kill -9")


@pytest.mark.seconds(3)
def test_many_remote_partitions_in_one_fetch_and_librdkafka(test):
    with on_files(test) as server:
        client = server.wire()
        small_topic(client, "t", 12)
        for index in range(12):
            write(client, "t", 0, 63, index)
        tiered_topic(client, "rd")
        written = fill(server, "rd", 400, 10_000, **{"compression.type": "none", "batch.size": 50_000})
        check(await_offloaded(server, "rd") > 0, "a remote part")
        equal(read_all(server, "rd"), written, "records read by librdkafka")
        for index in range(12):
            await_offset(client, "t", EARLIEST_LOCAL, 60, index)
        for max_bytes in (MIB, 10_000):
            offsets, most = {("t", index): 0 for index in range(12)}, 0
            while offsets:
                response = fetch_all(client, offsets, max_bytes)
                check(sum(len(p["records"]) for p in response.values()) <= max_bytes, "a response exceeds max_bytes")
                most = max(most, sum(bool(p["records"]) and offsets[name] < 60 for name, p in response.items()))
                for name, p in response.items():
                    records = frames.values_of(p["records"])
                    equal((p["error"], records), (0, [(n, value(n)) for n in range(offsets[name], offsets[name] + len(records))]), "records")
                    offsets[name] += len(records)
                offsets = {name: offset for name, offset in offsets.items() if offset < 63}
            check(most > 1 or max_bytes < MIB, "no response had remote records of several partitions")
        test.prove("12 remote partitions share responses within max_bytes; librdkafka reads across the local start")


@pytest.mark.full
@pytest.mark.seconds(10)
def test_a_batch_of_79_mib_at_a_budget_of_64_mib(test):
    with on_files(test, {"message.max.bytes": str(100 * MIB)}) as server:
        client = server.wire()
        tiered_topic(client, "t", segment_bytes=80 * MIB)
        batch = frames.batch([bytes([n]) * MIB for n in range(79)], TIME, step_ms=1)
        equal([client.produce("t", 0, batch) for _ in range(2)], [(0, 0), (0, 79)], "Produce")
        await_offset(client, "t", EARLIEST_LOCAL, 79)
        check(first_result(client, "t", 5)["records"][16:] == batch[16:], "the batch differs")
        equal(offset_of(client, "t", TIME + 70), 70, "offset by time within the batch")
        test.prove("the batch arrives whole although the fetch asks for 1 MiB")


@pytest.mark.seconds(6)
def test_a_missing_or_corrupt_object_fails_only_its_partition(test):
    test.expect_errors("cannot read from remote storage")

    def flip(at):
        return lambda data: data[:at] + bytes([data[at] ^ 0x40]) + data[at + 1:]
    harms = [
        ("log", None, STORAGE), ("index", None, STORAGE), ("log", lambda data: data[:-9], CORRUPT),
        ("log", lambda data: bytes(len(data)), CORRUPT), ("log", lambda data: flip(batches(data)[5][0] + 500)(data), CORRUPT),
        ("log", lambda data: flip(batches(data)[5][0] + 2)(data), CORRUPT), ("index", lambda data: data[:-3], CORRUPT),
        ("index", lambda data: b"".join(flip(7)(data[at:at + 8]) for at in range(0, len(data), 8)), CORRUPT),
        ("timeindex", lambda data: b"".join(flip(11)(data[at:at + 12]) for at in range(0, len(data), 12)), CORRUPT)]
    with on_files(test) as server:
        client = server.wire()
        small_topic(client, "t", 2)
        end = 30 * len(harms)
        for index in range(2):
            write(client, "t", 0, end + 3, index)
            await_offset(client, "t", EARLIEST_LOCAL, end, index)
        for number, (suffix, harm, code) in enumerate(harms):
            path, offset = object_path(server.store, "t", 30 * number, suffix), 30 * number + 16
            good = path.read_bytes()
            path.unlink()
            if harm:
                path.write_bytes(harm(good))

            def is_reported(path=path, offset=offset, suffix=suffix, code=code):
                result = list_offset(client, "t", TIME + offset) if suffix == "timeindex" else first_result(client, "t", offset)
                equal((result["error"], result.get("records") or b""), (code, b""), f"result for a harmed {path.name}")
                return server.said("ERROR", path.name)
            wait_until(is_reported, f"a log line that names {path.name}", pause=0.2)
            equal(first_result(client, "t", offset, 1)["error"], 0, "error of the other partition")
            path.write_bytes(good)
            wait_until(lambda offset=offset: first_result(client, "t", offset)["error"] == 0, "the repaired object is read")
        check_history(client, "t", 0, end + 3)
        test.prove(f"{len(harms)} kinds of harm give an error code and the key in the log, never bytes; a repair needs no restart")


@pytest.mark.seconds(5)
def test_a_store_that_is_gone_also_across_a_restart(test):
    with on_files(test) as server:
        client, store = server.wire(), server.store
        small_topic(client, "t")
        equal(client.create_topic("local"), 0, "CreateTopics")
        write(client, "t", 0, 63)
        write(client, "local", 0, 3)
        await_offset(client, "t", EARLIEST_LOCAL, 60)
        away = store.dir.rename(test.scratch / "away")
        # A file in its place: the directory cannot be created again.
        store.dir.touch()
        write(client, "t", 63, 123)
        wait_until(lambda: total(server, "copyerrors_total") >= 2, "copies fail")
        client = server.crash()
        for _ in range(3):
            response = fetch_all(client, {("t", 0): 0, ("local", 0): 0})
            equal([(p["error"], len(batches(p["records"]))) for p in response.values()], [(0, 0), (0, 1)], "(error, batches)")
        check(list_offset(client, "t", TIME, timeout_ms=300)["error"] in (7, 78), "ListOffsets must be retriable")
        page = wait_until(lambda: (it := health(server))["status"] == "degraded" and it, "/health is degraded")
        equal(page["remote_storage"]["first"][0]["partition"], "t-0", "the partition in /health")
        equal((offset_of(client, "t", -2), offset_of(client, "t", EARLIEST_LOCAL), total(server, "copylagsegments")), (0, 60, 2), "state")
        store.restore(away)
        await_offset(client, "t", EARLIEST_LOCAL, 120)
        check_history(client, "t", 0, 123)
        wait_until(lambda: health(server)["status"] == "ok", "/health recovers")
        equal(sum(client.offsets([("__remote_log_metadata", n) for n in range(3)], -1).values()), 8, "metadata records")
        test.prove("empty responses without an error, local partitions served, nothing deleted, /health degraded; then all recovers, "
                   "and the failed attempts added no record")


@pytest.mark.seconds(3)
def test_copy_and_fetch_quotas(test):
    copy, fetch = (f"remote.log.manager.{what}.max.bytes.per.second" for what in ("copy", "fetch"))
    with on_files(test, {copy: "1", fetch: "1"}) as server:
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 93)
        await_offset(client, "t", EARLIEST_LOCAL, 30)
        equal(len(frames.values_of(first_result(client, "t", 0, max_bytes=1)["records"])), 3, "records of the first fetch")
        for _ in range(2):
            fetched = client.fetched("t", 0, 3, max_wait_ms=500, min_bytes=1)
            equal((fetched["error"], fetched["records"]), (0, b""), "a fetch above the quota")
        check(first_result(client, "t", 30)["records"], "local records are served")
        equal(total(server, "copylagsegments"), 2, "segments held back by the quota")
        equal(client.alter("", {copy: 1 << 30, fetch: 1 << 30}, kind=4)[0], 0, "raising the quotas")
        await_offset(client, "t", EARLIEST_LOCAL, 90)
        check_history(client, "t", 0, 93)
        test.prove("each quota holds back what follows the first use, and follows a dynamic change")


@pytest.mark.seconds(6)
def test_more_reads_than_fit_in_memory_are_postponed_and_all_are_served(test):
    with on_files(test, budget_mib=32) as server:
        client, store = server.wire(), server.store
        small_topic(client, "t", 20)
        for index in range(20):
            write(client, "t", 0, 33, index)
        for index in range(20):
            await_offset(client, "t", EARLIEST_LOCAL, 30, index)
        away = store.dir.rename(test.scratch / "away")
        store.dir.touch()
        readers = [(server.wire(), {("t", index): 0 for index in range(20)}) for _ in range(60)]

        def fetch_once():
            for reader, offsets in readers:
                for name, p in fetch_all(reader, offsets, max_wait_ms=0).items():
                    equal(p["error"], 0, "error of Fetch")
                    if p["records"]:
                        equal(frames.values_of(p["records"])[0], (0, value(0)), "the first record")
                        del offsets[name]
            return not any(offsets for _, offsets in readers)

        def many_are_running():
            fetch_once()
            return (running := server.metric("weir_remote_reads")) > 100 and running
        running = wait_until(many_are_running, "more than 100 reads are running")
        check(running < 1200, f"{running} reads are running")
        server.said_soon("a remote read is postponed")
        store.restore(away)
        wait_until(fetch_once, "records for every reader and partition")
        test.prove(f"{running:.0f} of 1,200 reads waited for a dead store within the budget")
