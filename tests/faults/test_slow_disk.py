"""A slow, frozen or hung disk stalls only the requests that need it. bench/slow_disk.py has the latencies."""

import contextlib
import json
import select
import urllib.request

import pytest

from weirtest import frames, wire
from weirtest.kit import equal, wait_until
from weirtest.messages import kafka
from weirtest.slow_disk import Volume
from weirtest.weir import Mount, Weir, preloaded

pytestmark = [pytest.mark.root, pytest.mark.external]

MIB = 1 << 20
# More than the server has threads.
CLIENTS = 60
# Clients retry after this error without dropping their coordinator.
COORDINATOR_LOAD_IN_PROGRESS = 14
SMALL, MEDIUM, SPOOLED = (wire.batch([bytes(size)]) for size in (100, 200_000, 3 * MIB))
REPORTS_64_CPUS = r"""
#include <string.h>
int sched_getaffinity(int pid, size_t size, void *set) { memset(set, 0, size); memset(set, 255, 8); return 0; }
"""


@contextlib.contextmanager
def two_directories(test, read_ms=0, prefix=(), overrides=None):
    """A server whose topic `slow` and offsets are on the volume, and whose topic `fast` and metadata are not."""
    # In memory, so that the writes of other tests make no directory seem hung.
    home = test.scratch / "memory"
    with Mount(home, "-t", "tmpfs", "tmpfs"), Volume(home / "volume", read_ms=read_ms) as volume, contextlib.ExitStack() as cleanup:
        slow = volume.path / "logs"
        server = Weir(test, prefix=prefix, overrides={
            "log.dirs": f"{slow},{home / 'fast'}", "metadata.log.dir": home / "metadata", "log.dir.hang.timeout.ms": 8000,
            "offsets.topic.num.partitions": 1, "message.max.bytes": 4 * MIB, "scrub.bytes.per.second": 0,
            "log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 200, **(overrides or {})})
        cleanup.callback(server.kill)
        client = server.wire()
        equal([client.create_topic("slow"), client.create_topic("fast")], [0, 0], "CreateTopics")
        wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "slow", 0, 1) == 0, "the first commit")
        equal(sorted(it.name for it in slow.glob("*-0")), ["__consumer_offsets-0", "slow-0"], "the partitions on the volume")
        yield server, volume


def sent(server, api, partition, **fields):
    client = server.wire()
    client.send(api, topics=[{"name": "slow", "partitions": [{"index": 0, **partition}]}], **fields)
    return client


def result(client, api):
    return client.receive(api)["topics"][0]["partitions"][0]


def fetch_request(max_bytes):
    return {"replica": -1, "max_wait_ms": 0, "min_bytes": 0, "max_bytes": max_bytes, "isolation": 0, "session": 0, "epoch": -1,
            "forgotten": [], "rack": ""}


def wanted(offset, max_bytes=MIB):
    return {"leader_epoch": -1, "offset": offset, "log_start": -1, "max_bytes": max_bytes}


def problems(server):
    with urllib.request.urlopen(f"http://{server.http}/health", timeout=60) as page:
        return json.load(page)["problems"]


def join(client, group, session_ms):
    joined = client.call("JoinGroup", group=group, session_ms=session_ms, rebalance_ms=60_000, member="", type="consumer",
                         protocols=[{"name": "range", "metadata": b""}])
    member = {"group": group, "generation": joined["generation"], "member": joined["member"]}
    equal(client.call("SyncGroup", assignments=[], **member)["error"], 0, "SyncGroup")
    return member


def use_the_other_directory(server):
    client = server.wire()
    for batch in (SMALL, MEDIUM, SPOOLED):
        error, offset = client.produce("fast", 0, batch)
        equal((error, len(client.fetch("fast", 0, offset)[4])), (0, len(batch)), "a batch in the other directory")
    urllib.request.urlopen(f"http://{server.http}/livez", timeout=60).close()


@pytest.mark.seconds(10)
@pytest.mark.parametrize("cpus", ["own", "64"])
def test_a_frozen_file_system_stalls_only_its_writes(test, cpus):
    test.expect_errors("the disk does not respond")
    with two_directories(test, prefix=preloaded(test, REPORTS_64_CPUS) if cpus == "64" else ()) as (server, volume):
        client = server.wire()
        equal(client.produce("slow", 0, SMALL), (0, 0), "Produce")
        member = join(client, "members", 300_000)
        with volume.frozen():
            commit = {"offset": 2, "leader_epoch": -1, "metadata": ""}
            commits = [sent(server, "OffsetCommit", commit, group="g", generation=-1, member="") for _ in range(CLIENTS)]
            producers = [sent(server, "Produce", {"records": SMALL}, transactional_id=None, acks=-1, timeout_ms=60_000) for _ in range(CLIENTS)]
            use_the_other_directory(server)
            equal(client.call("Heartbeat", **member)["error"], 0, "a heartbeat to the shard that cannot write")
            equal(client.committed("g", "slow", 0), (0, 1), "the committed offset")
            equal((len(client.fetch("slow", 0, 0)[4]), client.offset_for("slow", 0, -1)), (len(SMALL), (0, 1)), "reads of the frozen log")
            test.prove("heartbeats, cached reads and the other directory work beside 120 blocked requests")

            equal({result(it, "OffsetCommit")["error"] for it in commits}, {COORDINATOR_LOAD_IN_PROGRESS}, "the commits")
            wait_until(lambda: str(volume.path) in problems(server).get("hung_log_dir", ""), "/health names the directory")
            equal(server.metric("weir_storage_hung"), 1, "hung directories")
            equal(client.produce("slow", 0, MEDIUM)[0], wire.STORAGE, "Produce to a hung directory")
            wait_until(lambda: server.metric("weir_storage_waiting_calls") == 0, "no request waits any longer")
            equal(client.alter("fast", {"retention.ms": 1})[0], 0, "IncrementalAlterConfigs")
            wait_until(lambda: client.offset_for("fast", 0, -2) == (0, 3), "retention in the other directory")
            test.prove("the directory is reported, its requests get retriable errors, and retention goes on elsewhere")
        results = [result(it, "Produce") for it in producers]
        equal({it["error"] for it in results}, {0, wire.STORAGE}, "the blocked appends")
        wait_until(lambda: not problems(server), "/health recovers")
        equal(client.produce("slow", 0, SMALL), (0, 1 + sum(it["error"] == 0 for it in results)), "the next append")
        wait_until(lambda: client.commit("g", "slow", 0, 3) == 0, "a commit")
        test.prove("after the thaw, the log has exactly the acknowledged batches")


@pytest.mark.seconds(15)
def test_requests_and_sessions_outlast_a_pause(test):
    with two_directories(test, overrides={"log.dir.hang.timeout.ms": 3_600_000}) as (server, volume):
        client = server.wire()
        equal([client.produce("slow", 0, MEDIUM)[0] for _ in range(2)], [0, 0], "Produce")
        volume.evict("*.log")
        # The session is shorter than the 10 s after which the directory is reported.
        member = join(client, "members", 9000)
        with volume.frozen():
            commit = sent(server, "OffsetCommit", {"offset": 2, "leader_epoch": -1, "metadata": ""}, **member)
            producers = [sent(server, "Produce", {"records": SMALL}, transactional_id=None, acks=-1, timeout_ms=60_000) for _ in range(CLIENTS)]
            wait_until(lambda: server.metric("weir_storage_hung") == 1, "the directory is hung")
            deletion = sent(server, "DeleteRecords", {"offset": 1}, timeout_ms=60_000)
            equal(client.fetch("slow", 0, 1, 1)[4][16:], MEDIUM[16:], "an uncached batch")
            equal([it["error_code"] for it in client.call(kafka("DescribeLogDirs", 4), topics=None)["results"]], [0, 0], "DescribeLogDirs")
            use_the_other_directory(server)
            equal(client.call("Heartbeat", **member)["error"], 0, "a heartbeat after the session timeout")
        equal([result(commit, "OffsetCommit")["error"], result(deletion, "DeleteRecords")["error"]], [0, 0], "the commit and the deletion")
        equal({result(it, "Produce")["error"] for it in producers}, {0}, "the appends")
        test.prove("no request fails, and a member whose commit waits keeps its session")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_requests_stop_waiting_for_a_hung_directory_when_memory_is_short(test):
    test.expect_errors("the disk does not respond")
    with two_directories(test, overrides={"log.dir.hang.timeout.ms": 3_600_000, "max.waiting.requests": 1}) as (server, volume), volume.frozen():
        commits = [sent(server, "OffsetCommit", {"offset": 2, "leader_epoch": -1, "metadata": ""}, group="g", generation=-1, member="")
                   for _ in range(500)]
        equal({result(it, "OffsetCommit")["error"] for it in commits}, {COORDINATOR_LOAD_IN_PROGRESS}, "the commits")
        use_the_other_directory(server)
        test.prove("commits that fill the memory for small requests are refused long before the timeout")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_a_new_partition_waits_for_a_hung_directory(test):
    with Volume(test.scratch / "volume") as volume:
        server = Weir(test, data=volume.path / "logs", overrides={"metadata.log.dir": test.scratch / "metadata"})
        volume.callback(server.kill)
        client = server.wire()
        with volume.frozen():
            wait_until(lambda: server.metric("weir_storage_hung") == 1, "the directory is hung")
            topic = {"name": "t", "partitions": 1, "replication": 1, "assignments": [], "configs": []}
            client.send("CreateTopics", topics=[topic], timeout_ms=60_000, validate=False)
            equal(select.select([client.socket], [], [], 2)[0], [], "a response before the thaw")
        equal((client.receive("CreateTopics")["topics"][0]["error"], client.produce("t", 0, SMALL)), (0, (0, 0)), "the new topic")
        test.prove("a topic is created after the pause, without an error")


@pytest.mark.seconds(11)
def test_a_commit_that_a_hung_directory_refuses_keeps_the_client_connected(test):
    test.expect_errors("the disk does not respond")
    with two_directories(test) as (server, volume), volume.frozen():
        producers = [sent(server, "Produce", {"records": SMALL}, transactional_id=None, acks=-1, timeout_ms=60_000) for _ in range(CLIENTS)]
        wait_until(lambda: server.metric("weir_storage_hung") == 1, "the directory is hung")
        equal(server.wire().commit("g", "slow", 0, 2), COORDINATOR_LOAD_IN_PROGRESS, "the commit")
        test.prove(f"a commit after {len(producers)} blocked appends is retried on its connection")


def test_small_batches_that_wait_for_the_disk_do_not_queue_behind_stalled_producers(test):
    patient = {"receive.stall.timeout.ms": 3_600_000, "log.dir.hang.timeout.ms": 3_600_000}
    fields = {"transactional_id": None, "acks": -1, "timeout_ms": 60_000}
    large = frames.request("Produce", 1, topics=[{"name": "fast", "partitions": [{"index": 0, "records": wire.batch([bytes(MIB)])}]}], **fields)
    with two_directories(test, overrides=patient) as (server, volume):
        stalled = [server.wire() for _ in range(CLIENTS)]
        for client in stalled:
            client.connect()
            client.socket.sendall(len(large).to_bytes(4) + large[:500])
        wait_until(lambda: server.metric("weir_spool_files") > 0, "incomplete batches have taken all the memory that they may")
        with volume.frozen():
            # More than may pass a large batch in the queue for memory.
            producers = [sent(server, "Produce", {"records": SMALL}, **fields) for _ in range(2 * CLIENTS)]
            wait_until(lambda: server.metric("weir_storage_waiting_calls") >= CLIENTS, "the small batches wait for the disk")
        equal({result(it, "Produce")["error"] for it in producers}, {0}, "the small batches")
        test.prove("120 small batches are appended after the thaw, while stalled producers hold their part of the memory")


@pytest.mark.seconds(10)
def test_a_hung_device_stalls_only_uncached_reads(test):
    test.expect_errors("the disk does not respond")
    with two_directories(test, read_ms=1) as (server, volume):
        client = server.wire()
        for offset in range(2 * CLIENTS):
            equal(client.produce("slow", 0, MEDIUM), (0, offset), "Produce")
        volume.evict("*.log")
        _, tail = client.produce("slow", 0, SMALL)
        with volume.hung():
            readers = [sent(server, "Fetch", wanted(offset, 1), **fetch_request(MIB)) for offset in range(CLIENTS)]
            use_the_other_directory(server)
            equal(len(client.fetch("slow", 0, tail)[4]), len(SMALL), "the tail of the log")
            server.said_soon("requests no longer wait", "log.dir.hang.timeout.ms")
            equal(client.fetch("slow", 0, CLIENTS)[0], wire.STORAGE, "an uncached read of a hung directory")
        for reader in readers:
            reader.close()
        wait_until(lambda: not problems(server), "/health recovers")
        equal(client.fetch("slow", 0, CLIENTS, 1)[4][16:], MEDIUM[16:], "the batch")
        test.prove("the tail and the other directory are served beside 60 reads of a device that does not respond")


def test_an_uncached_fetch_keeps_its_limits(test):
    with two_directories(test) as (server, volume):
        client = server.wire()
        for offset in range(40):
            equal(client.produce("slow", 0, MEDIUM), (0, offset), "Produce")
        equal(client.produce("fast", 0, SMALL), (0, 0), "Produce")
        for order in (("slow", "fast"), ("fast", "slow")):
            for each, total in ((1000, 2000), (1000, MIB), (MIB, 4 * MIB), (0, 0)):
                topics = [{"name": name, "partitions": [{"index": 0, **wanted(0, each)}]} for name in order]
                volume.evict("*.log")
                uncached, cached = (client.call("Fetch", topics=topics, **fetch_request(total)) for _ in range(2))
                equal(uncached, cached, f"the response for {order} with the limits {each} and {total}")
        test.prove("a fetch has the same response from the disk as from the page cache")
