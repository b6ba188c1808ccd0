"""A running cluster is upgraded through every metadata.version that weir supports."""

import pytest

from weirtest import wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.weir import features, read_all

pytestmark = pytest.mark.jvm

LEVELS = range(21, 34)
# Each feature is enabled at the first level that allows it.
FEATURES = {22: "group.version=1", 23: "eligible.leader.replicas.version=1", 24: "transaction.version=2"}
# A restart then loads a snapshot that was written at the current level.
SNAPSHOTS = {"metadata.log.max.record.bytes.between.snapshots": 300}


@pytest.mark.full
@pytest.mark.seconds(90)
def test_every_metadata_version(test):
    with Cluster(test, [WEIR, WEIR], features={"metadata.version": LEVELS[0]}, properties=SNAPSHOTS, short_sessions=True) as cluster:
        written = {}
        for level in LEVELS:
            node, other = cluster[1 + level % 2], cluster[2 - level % 2]
            if level != LEVELS[0]:
                features(node, "--upgrade", "--feature", f"metadata.version={level}")
            if level in FEATURES:
                features(node, "--upgrade", "--feature", FEATURES[level])
            topic = cluster.create_topic([[node.id, other.id]], {"min.insync.replicas": 2})
            written[topic] = [(0, b"%d" % level)]
            equal(node.wire().produce(topic, 0, wire.batch([b"%d" % level])), (0, 0), f"acks=all at level {level}")
            # Registrations, fencing and partition changes have records whose versions follow the level.
            node.swap(WEIR)
            cluster.wait_in_sync()
            cluster.wait_leader(topic, among=[other.id])
            wait_until(lambda it=other, name=topic: it.wire().offset_for(name, 0, -1) == (0, 1), "the new leader's high watermark")
            equal(read_all(cluster, topic), written[topic], f"the former follower's records at level {level}")
            equal([features(it, "--describe")["metadata.version"] for it in (node, other)], [level] * 2, "metadata.version")
        equal({topic: read_all(cluster, topic) for topic in written}, written, "the records of all levels")
        equal(cluster.compare_replicas(), len(LEVELS), "identical batches")
        test.prove(f"at each level from {LEVELS[0]} to {LEVELS[-1]}, a topic was created, replicated and read, and its leader restarted")
