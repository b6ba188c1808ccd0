"""/readyz/in-sync, the readiness probe of the Helm chart."""

import os
import signal

import pytest

from operate.monitoring import get, samples, total
from weirtest import wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until

IN_SYNC = (200, "in sync")


def probe(node):
    status, body = get(node.http, "/readyz/in-sync")
    return status, body.partition(":")[0].strip()


def wait_for(node, expected):
    wait_until(lambda: probe(node) == expected, lambda: f"node {node.id} says {expected}, not {probe(node)}")


@pytest.mark.jvm
@pytest.mark.seconds(20)
def test_a_restarted_broker_waits_only_for_the_replicas_that_it_can_and_must_copy(test):
    with Cluster(test, [WEIR] * 3, properties={"replica.fetch.max.bytes": 1024}, short_sessions=True) as cluster:
        node, throttle = cluster[2], "follower.replication.throttled.replicas"
        behind, moved, leaderless = (cluster.create_topic([ids], {throttle: "*"}) for ids in ([1, 2], [1], [3, 2]))
        cluster.alter(2, {"follower.replication.throttled.rate": 1}, kind=4)
        wait_for(node, IN_SYNC)

        node.stop()
        for topic, leader in ((behind, 1), (moved, 1), (leaderless, 3)):
            client = cluster[leader].wire()
            for offset in range(20):
                equal(client.produce(topic, 0, wire.batch([bytes(2000)])), (0, offset), "Produce")
        cluster[3].stop()
        node.start()
        cluster.reassign(moved, 0, [1, 2], wait=False)
        wait_for(node, (503, "replicating"))
        equal(get(node.http, "/readyz")[0], 200, "/readyz of a broker that is catching up")
        cluster.wait_isr(behind, 0, [1])

        cluster.alter(behind, {throttle: None})
        wait_for(node, IN_SYNC)
        cluster.wait_isr(behind, 0, [1, 2])
        cluster.wait_partition(moved, 0, lambda it: 2 in it["replicas"] and it["isr"] == [1], "an unfinished reassignment")
        cluster.wait_partition(leaderless, 0, lambda it: it["leader"] == -1, "no leader")

        cluster[3].start()
        cluster.wait_partition(leaderless, 0, lambda it: it["leader"] == 3 and it["isr"] == [3], "a leader, and a follower that lags")
        equal(probe(node), IN_SYNC, "the probe of a running broker that lags")
        test.prove("it waits for a lagging replica, but neither for a reassignment nor for a partition without a leader, and then stays ready")


@pytest.mark.full
@pytest.mark.jvm
@pytest.mark.seconds(40)
def test_a_combined_node_waits_for_its_controller(test):
    with Cluster(test, [WEIR] * 3, controllers=0, short_sessions=True) as cluster:
        active = cluster.controller()
        node = next(it for it in cluster.brokers.values() if it is not active)
        wait_until(lambda: total(node, "kafka_server_raftmetrics_current_state", current_state="follower"), "the controller's metrics")
        [child] = node.children()
        os.kill(child, signal.SIGSTOP)
        wait_until(lambda: "kafka_controller_kafkacontroller_globaltopiccount" not in samples(node), "the controller is silent")
        wait_for(node, (503, "joining"))
        check(get(node.http, "/readyz")[0] == 200, "/readyz fails without the node's own controller")
        os.kill(child, signal.SIGCONT)
        for it in cluster.brokers.values():
            wait_for(it, IN_SYNC)
        test.prove("a combined node is not in sync until its controller follows or leads the quorum")
