"""Kafka's controller enforces policy classes on the requests that weir brokers forward."""

import subprocess
from pathlib import Path

import pytest

from weirtest import brokers, jvm
from weirtest.cluster import KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import check, equal

pytestmark = pytest.mark.jvm

POLICY_VIOLATION = 44
POLICIES = {"create.topic.policy.class.name": "Rules", "alter.config.policy.class.name": "Rules"}


@pytest.mark.seconds(12)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_policies_apply_through_a_combined_node_and_through_a_broker(test, version):
    classes = test.scratch / "classes"
    subprocess.run([*brokers.JAVAC, "-cp", f"{jvm.libs(version)}/*", "-d", classes, Path(__file__).with_name("Rules.java")], check=True)

    def prepare(cluster):
        cluster[1].prefix = ["env", f"CLASSPATH={classes}"]
        cluster.add_broker(WEIR)
    with Cluster(test, [WEIR], version, 0, properties=POLICIES, overrides={1: {"kafka.controller.enable": "true"}}, prepare=prepare) as cluster:
        topic = cluster.create_topic([[1]])
        for node in cluster.brokers.values():
            client = node.wire()
            equal([client.create_topic(f"{name}-{node.id}") for name in ("bad", "good")], [POLICY_VIOLATION, 0], "CreateTopics")
            equal(client.alter(topic, {"retention.ms": -1}), (POLICY_VIOLATION, "retention must be limited"), "a refused config")
            equal(client.alter(topic, {"retention.ms": 1000})[0], 0, "an allowed config")
            check("cannot enforce" not in node.log.read_text(), f"{node} warns of a policy that is enforced")
        test.prove("the controller refuses a topic and a config, and its message reaches the client")
