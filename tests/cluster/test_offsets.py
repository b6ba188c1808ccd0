"""Committed offsets while their coordinator is down, after a rollback to Kafka 3.9, and when a commit cannot wait for replication."""

import pytest

from cluster.test_coordinators import OFFSETS, ONE_PARTITION, settled
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.session import ask

pytestmark = pytest.mark.jvm
LOAD_IN_PROGRESS = 14


def committed(node, topic):
    return wait_until(lambda: (it := ask(node, lambda client: client.committed("g", topic, 0)))[0] == 0 and it, "OffsetFetch")[1]


@pytest.mark.seconds(25)
def test_a_recreated_topic_has_no_offsets_and_kafka_3_9_reads_the_others(test):
    with Cluster(test, [WEIR, WEIR], KAFKA_3, properties=ONE_PARTITION, short_sessions=True) as cluster:
        coordinator = cluster[1]
        cluster.create_topic([[1]], {"cleanup.policy": "compact"}, OFFSETS)
        for topic in ("kept", "recreated"):
            cluster.create_topic([[2]], name=topic)
            equal(settled(lambda topic=topic: ask(coordinator, lambda it: it.commit("g", topic, 0, 5)), "OffsetCommit"), 0, "OffsetCommit")
        coordinator.stop()
        cluster.delete_topic("recreated")
        cluster.create_topic([[2]], name="recreated")
        cluster.start(1)
        equal([committed(coordinator, it) for it in ("recreated", "kept")], [-1, 5], "the offsets on weir")
        # This commit follows the tombstone in the log.
        equal(ask(coordinator, lambda it: it.commit("g", "kept", 0, 6)), 0, "OffsetCommit")
        coordinator.swap(JVM)
        equal([committed(coordinator, it) for it in ("recreated", "kept")], [-1, 6], "the offsets on Kafka 3.9")
        test.prove("the offsets of the deleted topic are gone, and Kafka 3.9 loads those with a topic id")


@pytest.mark.seconds(15)
def test_a_commit_without_memory_to_wait_stores_nothing(test):
    with Cluster(test, [WEIR, WEIR], properties=ONE_PARTITION | {"max.waiting.requests": 1}, budget_mib=64) as cluster:
        coordinator = cluster[1]
        cluster.create_topic([[1, 2]], {"cleanup.policy": "compact"}, OFFSETS)
        cluster.create_topic([[2]], name="t")
        equal(settled(lambda: ask(coordinator, lambda it: it.commit("g", "t", 0, 5)), "OffsetCommit"), 0, "OffsetCommit")
        # The request needs more memory than either budget in which it could wait. Only its first partition exists.
        topics = [{"name": "t", "partitions": [{"index": it, "offset": 9, "leader_epoch": -1, "metadata": ""} for it in range(24_000)]}]
        response = ask(coordinator, lambda it: it.call("OffsetCommit", group="g", generation=-1, member="", topics=topics))
        equal([it["error"] for it in response["topics"][0]["partitions"] if it["index"] == 0], [LOAD_IN_PROGRESS], "the error of the large commit")
        # This commit would follow the large one in the log.
        equal(ask(coordinator, lambda it: it.commit("other", "t", 0, 1)), 0, "OffsetCommit")
        equal(committed(coordinator, "t"), 5, "the offset")
        test.prove("a commit that is refused for lack of memory to wait leaves the offset as it was")
