"""The topic ids of committed offsets, while their coordinator is down and after a rollback to Kafka 3.9."""

import pytest

from cluster.test_coordinators import OFFSETS, ONE_PARTITION, settled
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.session import ask

pytestmark = pytest.mark.jvm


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
