"""Loading `__consumer_offsets`: memory, corruption and the batch limit."""

from weirtest import wire
from weirtest.kit import check, equal, wait_until
from weirtest.session import PROPERTIES, ask
from weirtest.weir import Weir, topic_of

NOT_AVAILABLE, INVALID_COMMIT_OFFSET_SIZE = 15, 28


def connect(server):
    client = wire.Wire(server.bootstrap)
    wait_until(lambda: client.find_coordinator("g") == 0 and client.committed("g", "t", 0)[0] == 0, "a coordinator")
    return client


def commit(client, group, topic, partitions, metadata):
    """The error codes."""
    offsets = [{"index": index, "offset": 1, "leader_epoch": -1, "metadata": metadata} for index in range(partitions)]
    response = client.call("OffsetCommit", group=group, generation=-1, member="", topics=[{"name": topic, "partitions": offsets}])
    return {partition["error"] for partition in response["topics"][0]["partitions"]}


def test_state_that_fitted_fits_again(test):
    server = Weir(test, overrides={"offsets.topic.num.partitions": 2}, budget="32MiB")
    topic, client = topic_of(test, server, partitions=8), connect(server)
    wait_until(lambda: client.committed("h", topic, 0)[0] == 0, "the other partition")

    def fill(parity):
        """Creates groups in one partition until the next is refused. A hash's parity is that of the sum of its characters."""
        groups = []
        for name in (f"g{n}" for n in range(100_000) if sum(f"g{n}".encode()) % 2 == parity):
            errors = commit(client, name, topic, 8, "m" * 4000)
            if errors != {0}:
                check(NOT_AVAILABLE in errors and len(groups) > 100, errors, len(groups))
                return groups, name
            groups.append(name)
        raise AssertionError("memory did not run out")
    for keeps_half in (False, True):
        # Each partition's history alone is as large as all that fits.
        for parity in (0, 1):
            groups, last = fill(parity)
            half = len(groups) // 2 if keeps_half else 0
            client.call("DeleteGroups", groups=[*groups[half:], last])
    before = server.metric("kafka_coordinator_group_groupmetadatamanager_numoffsets")
    equal(server.stop(), 0, "the exit code")
    server.start()

    def is_loaded():
        metrics = server.metrics()
        return (metrics['kafka_server_group_coordinator_metrics_num_partitions{state="active"}'] == "2"
                and float(metrics["kafka_coordinator_group_groupmetadatamanager_numoffsets"]) == before)
    wait_until(is_loaded, f"both partitions are loaded, with {before:.0f} offsets")
    test.prove(f"{before:.0f} offsets load although each partition's deleted groups once filled the memory")


def test_past_a_corrupt_batch(test):
    test.expect_errors("is unavailable", "is corrupt")
    server = Weir(test, overrides=PROPERTIES)
    topic, client = topic_of(test, server), connect(server)
    for group, offset in (("before", 1), ("lost", 2), ("after", 3)):
        equal(client.commit(group, topic, 0, offset), 0, "a commit")
    equal(server.stop(), 0, "the exit code")
    segment = server.segments("__consumer_offsets")[0]
    segment.write_bytes(segment.read_bytes().replace(b"lost", b"LOST"))
    server.start()
    server.said_soon("is unavailable", "skip.corrupt.coordinator.batches=true")
    server.stop()
    server = Weir(test, "skipping", server.data, {**PROPERTIES, "skip.corrupt.coordinator.batches": "true"})
    client = connect(server)
    equal([client.committed(group, topic, 0) for group in ("before", "lost", "after")], [(0, 1), (0, -1), (0, 3)], "offsets")
    server.said_soon("skipped corrupt batches")
    test.prove("the error names skip.corrupt.coordinator.batches, with which only the corrupt commit is lost")


def test_a_small_message_max_bytes(test):
    server = Weir(test, overrides={**PROPERTIES, "message.max.bytes": 16_000})
    topic, client = topic_of(test, server, partitions=8), connect(server)
    equal(commit(client, "g", topic, 8, ""), {0}, "a small commit")
    equal(commit(client, "g", topic, 8, "m" * 4000), {INVALID_COMMIT_OFFSET_SIZE}, "a large commit")
    equal(ask(server, lambda it: it.alter("__consumer_offsets", {"max.message.bytes": 100_000}))[0], 0, "the change")
    equal(commit(client, "g", topic, 8, "m" * 4000), {0}, "a large commit under the topic's limit")
    test.prove("commits follow the offsets topic's current max.message.bytes")
