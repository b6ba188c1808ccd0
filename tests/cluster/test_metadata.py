"""A member's metadata: partition epochs, the repair of its copy, and its place in the controllers' quorum."""

import contextlib
import json
import shutil
import struct
import urllib.error
import urllib.request

import pytest

from weirtest import frames, wire
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster, errors_in
from weirtest.kit import WAIT, check, equal, wait_until

pytestmark = pytest.mark.jvm

METADATA = "__cluster_metadata-0"
STAMP = b"weir-image-1"
REBUILDS = "fetching the metadata again"
SNAPSHOTS = {"metadata.log.max.record.bytes.between.snapshots": 1}


def produce(node, topic):
    with contextlib.closing(node.wire()) as client:
        return client.produce(topic, 0, wire.batch([b"a"]))


def health_page(node):
    try:
        with urllib.request.urlopen(f"http://{node.http}/health", timeout=WAIT) as page:
            return json.load(page)
    except urllib.error.HTTPError as error:
        return json.load(error)


def snapshots(node):
    return sorted((node.data / METADATA).glob("*.checkpoint"))


def misapply(node, topic, stamp):
    """Lowers the partition epoch of a topic's first partition in the snapshots of a stopped broker, and replaces their stamp."""
    for file in snapshots(node):
        data = bytearray(file.read_bytes().replace(STAMP, stamp))
        topic_id = data[data.index(topic.encode()) + len(topic):][:16]
        # A PartitionRecord: index, topic id, four short lists of broker ids, leader, leader epoch, partition epoch.
        at = data.index(bytes(4) + topic_id) + 20
        for _ in range(4):
            at += 1 + 4 * (data[at] - 1)
        struct.pack_into(">i", data, at + 8, struct.unpack_from(">i", data, at + 8)[0] - 1)
        start = 0
        while start < len(data):
            end = start + 12 + struct.unpack_from(">i", data, start + 8)[0]
            struct.pack_into(">I", data, start + 17, frames.crc32c(data[start + 21:end]))
            start = end
        file.write_bytes(data)


@pytest.mark.seconds(25)
def test_partition_epochs(test):
    with Cluster(test, [WEIR, WEIR], properties=SNAPSHOTS, short_sessions=True) as cluster:
        one, two = cluster[1], cluster[2]
        topic = cluster.create_topic([[1, 2]], {"min.insync.replicas": 2})
        equal(produce(one, topic), (0, 0), "Produce")
        two.stop()
        cluster.wait_isr(topic, 0, [1])
        cluster.alter(topic, {"min.insync.replicas": 1})
        two.start()
        cluster.wait_isr(topic, 0, [1, 2])
        test.prove("a follower rejoins after min.insync.replicas was lowered in its absence, which clears the eligible leaders")

        two.stop()
        one.stop()
        check(not two.said(REBUILDS), "a stamped snapshot was doubted")
        misapply(one, topic, stamp=bytes(len(STAMP)))
        cluster.start()
        check(one.said(REBUILDS), one.tail())
        cluster.wait_isr(topic, 0, [1, 2])
        equal(produce(cluster.wait_leader(topic, among=[1]), topic), (0, 1), "Produce after the repair")
        equal(one.dirs("*-stray"), [], "stray directories")
        test.prove("a snapshot with a wrong epoch and without the stamp is replaced at startup, and the records stay")

        if test.full:
            one.swap(JVM)
            cluster.wait_isr(topic, 0, [1, 2])
            test.prove("Kafka starts on the stamped snapshots")


@pytest.mark.full
@pytest.mark.seconds(70)
def test_a_refused_isr_change(test):
    test.expect_errors("the ISR of 1 partitions cannot change")
    with Cluster(test, [WEIR, WEIR], KAFKA_3, properties=SNAPSHOTS, short_sessions=True) as cluster:
        one, two = cluster[1], cluster[2]
        topic = cluster.create_topic([[1, 2]])
        two.stop()
        one.stop()
        misapply(one, topic, stamp=STAMP)
        cluster.start()
        one.said_soon("ERROR", f"{topic}-0", "INVALID_UPDATE_VERSION")
        health = health_page(one)
        equal((health["status"], list(health["problems"])), ("degraded", ["isr_update"]), "/health")
        one.stop()
        shutil.rmtree(one.data / METADATA)
        one.start()
        cluster.wait_isr(topic, 0, [1, 2])
        test.prove("a refusal that no metadata settles is logged and degrades /health, and the remedy in the message works")


@pytest.mark.seconds(30)
def test_a_voters_id(test):
    with Cluster(test, [WEIR], KAFKA_3, 3, start=False, short_sessions=True) as cluster:
        node, leader = cluster[1], cluster.controller()
        followers = [it for it in cluster.controllers.values() if it is not leader]
        node.properties |= {"controller.quorum.voters": None,
                            "controller.quorum.bootstrap.servers": ",".join(it.addresses["CONTROLLER"] for it in cluster.controllers.values())}

        def start_and_unfence(node_id):
            node.id = node.properties["node.id"] = node_id
            node.wipe()
            node.launch()
            wait_until(lambda: node_id in node.unfenced(), lambda: f"broker {node_id} is unfenced:\n{node.tail()}")

        start_and_unfence(1)
        wait_until(lambda: (it := cluster.quorum()) and [observer["replica_id"] for observer in it["observers"]] == [1], "broker 1 is an observer")
        test.prove("a broker whose id no voter has is listed among the observers")

        start_and_unfence(leader.id)
        node.stop()
        node.launch()
        wait_until(lambda: node.id in node.unfenced(), lambda: f"the restart:\n{node.tail()}")
        node.said_soon("a controller also has node.id")
        test.prove("with the id of the active controller, a broker follows the metadata, warns, and can be restarted")

        start_and_unfence(followers[0].id)
        leader = cluster.controller()
        for other in cluster.controllers.values():
            if other is not leader:
                other.kill()
        with contextlib.closing(frames.Client(leader.bootstrap, WAIT)) as client:
            response = client.call("CreateTopics", timeout_ms=10_000, validate=False, topics=[
                {"name": "uncommitted", "partitions": 1, "replication": 1, "assignments": [], "configs": []}])
        check(errors_in(response), "one of three controllers has committed a topic")
        test.prove("with the id of a dead voter, a broker does not complete the majority")
