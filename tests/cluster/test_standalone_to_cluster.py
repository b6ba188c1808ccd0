"""The runbook's procedure that turns a standalone server into the first broker of a cluster."""

import re
import shutil

import pytest

from weirtest import wire
from weirtest.cluster import Cluster
from weirtest.kit import equal, wait_until
from weirtest.load import stored_commits
from weirtest.weir import Weir, fill, read_all

pytestmark = pytest.mark.jvm

METADATA = "__cluster_metadata-0"


@pytest.mark.seconds(20)
def test_standalone_to_cluster(test):
    server = Weir(test, budget=None, overrides={"offsets.topic.num.partitions": 3})
    client = server.wire()
    equal(client.create_topic("orders", 1, {"retention.ms": 123_456_789}), 0, "CreateTopics")
    records = fill(server, "orders", 100)
    producer = client.new_producer()
    last = wire.batch([b"last"], producer=(*producer, 0))
    equal(client.produce("orders", 0, last), (0, 100), "Produce")
    records.append((100, b"last"))
    wait_until(lambda: client.find_coordinator("billing") == 0 and client.commit("billing", "orders", 0, 42) == 0, "a commit")
    topics = client.topics()
    equal(server.stop(), 0, "exit code")

    def follow_runbook(cluster):
        cluster_id = re.search(r"(?m)^cluster\.id=.*$", (server.data / "meta.properties").read_text())[0]
        for node in cluster.nodes.values():
            file = node.data / "meta.properties"
            file.write_text(re.sub(r"(?m)^cluster\.id=.*$", cluster_id, file.read_text()))
        (server.data / METADATA / "quorum-state").unlink()
        for node in cluster.controllers.values():
            shutil.rmtree(node.data / METADATA, ignore_errors=True)
            shutil.copytree(server.data / METADATA, node.data / METADATA)
        cluster[1].properties["log.dirs"] = server.data

    with Cluster(test, controllers=3 if test.full else 1, prepare=follow_runbook, short_sessions=True) as cluster:
        equal(cluster[2].wire().topics(), topics, "topics, with their ids")
        for topic, index in cluster.wait_in_sync():
            cluster.reassign(topic, index, [1, 2, 3])
        cluster.wait_in_sync()
        cluster.compare_replicas()
        cluster[1].stop()

        client = cluster.wait_leader("orders", among=[2, 3]).wire()
        equal(client.produce("orders", 0, last), (0, 100), "a retry of the last batch")
        equal(wait_until(lambda: (it := client.call("InitProducerId", transactional_id=None, timeout_ms=60_000))["error"] == 0 and it,
                         "a producer id")["id"] > producer[0], True, "the next producer id is new")
        equal(read_all(cluster, "orders"), records, "records")
        equal(stored_commits(cluster, ["billing"], "orders")["billing", 0], 42, "the committed offset")
        described = client.call("DescribeConfigs", resources=[{"type": 2, "name": "orders", "keys": ["retention.ms"]}], synonyms=False)
        equal(described["resources"][0]["configs"][0]["value"], "123456789", "retention.ms")
        test.prove("without the first broker, the others have its topic ids, configs, records, offsets, producer state and commits")
