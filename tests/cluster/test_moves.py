"""Moves between log directories in a cluster, and across a swap with Apache Kafka."""

import pytest

from weirtest import log_dirs
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.load import MIN_ISR, Load
from weirtest.weir import fill, read_all

pytestmark = pytest.mark.jvm


@pytest.mark.seconds(12)
def test_leaders_followers_and_coordinators_move_under_load(test):
    with Cluster(test, properties=MIN_ISR, controller_properties=MIN_ISR, witness=True, log_dirs=2) as cluster:
        load = Load(cluster)
        epochs, count = {key: it["epoch"] for key, it in cluster.wait_in_sync().items()}, 0
        for node in cluster.brokers.values():
            count += log_dirs.move_all(node, node.log_dirs)
        load.wait_for_progress("after the moves")
        equal({key: it["epoch"] for key, it in cluster.wait_in_sync().items()}, epochs, "the leader epochs")
        test.prove(f"{count} replicas moved without an election; {load.verify()}")


@pytest.mark.full
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
def test_each_implementation_completes_the_move_of_the_other(test, version):
    with Cluster(test, [WEIR], version, log_dirs=2, short_sessions=True) as cluster:
        node, topic = cluster[1], cluster.create_topic([[1]])
        written = fill(cluster, topic, 5000, 1000)
        for successor in (JVM, WEIR):
            cluster.alter(1, {log_dirs.THROTTLE: 1}, kind=4)
            # The broker has the throttle once it knows of a later change.
            cluster.create_topic([[1]])
            (target,) = set(node.log_dirs) - {log_dirs.places(node)[topic, 0]}
            equal(log_dirs.alter(node, target, topic), 0, "the error")
            wait_until(lambda it=target: any(path.stat().st_size for path in it.glob(f"{topic}-0.*/**/*.log")), "a part is copied")
            node.stop()
            equal(len(list(target.glob("*-future"))), 1, "future replicas")
            cluster.alter(1, {log_dirs.THROTTLE: None}, kind=4)
            node.swap(successor)
            wait_until(lambda it=target: log_dirs.places(node)[topic, 0] == it, f"{node} completes the move")
            equal(read_all(cluster, topic), written, "the records")
        test.prove(f"Kafka {version} completes a move that weir began, and weir one that Kafka began")
