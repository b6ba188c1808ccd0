"""A node that replaces Kafka 3.9 keeps its defaults and validation; any other has Kafka 4's."""

import json
import time

import pytest

from compat import stored
from install.program import contains, run
from weirtest import brokers, frames, jvm
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir
from weirtest.wire import Wire

HOUR_MS = 3_600_000
INVALID_TIMESTAMP, INVALID_CONFIG = 32, 40
AFTER, DIFFERENCE = "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms"
# Kafka 4 refuses the first two.
OF_3_9 = {"log.segment.bytes": "600000", "remote.log.manager.copier.thread.pool.size": "-1", "num.io.threads": "3"}


def produce(client, topic, ahead_hours):
    return client.produce(topic, 0, frames.batch([b"x"], int(time.time() * 1000) + ahead_hours * HOUR_MS))[0]


def configs(client, topic):
    described = client.call("DescribeConfigs", resources=[{"type": 2, "name": topic, "keys": None}], synonyms=False)
    return {it["name"]: it["value"] for it in described["resources"][0]["configs"]}


def behaviour(client, turn):
    """Error codes, then descriptions. Each `turn` changes values."""
    for topic in ("plain", "limited"):
        wait_until(lambda topic=topic: produce(client, topic, 0) == 0, f"the leader of {topic}")
    return [
        produce(client, "plain", 2), produce(client, "limited", -48), produce(client, "limited", 2), produce(client, "limited", 48),
        client.alter("small", {"retention.ms": 10**12 + turn})[0], client.alter("", {"log.retention.bytes": 10**12 + turn}, kind=4)[0],
        client.alter("small", {"segment.bytes": 100_001 + turn})[0], client.alter("small", {"remote.copy.lag.ms": turn})[0],
    ], {name: value for name, value in configs(client, "limited").items() if name != "retention.bytes"}


def plan(test, file, *arguments):
    return json.loads(run(test, "plan", "--takeover", file, "--format", "json", *arguments).stdout)


@pytest.mark.seconds(15)
@pytest.mark.jvm
def test_after_kafka_3_9_2(test):
    settings = {**brokers.NO_RETENTION, **OF_3_9, "metadata.log.max.record.bytes.between.snapshots": "1000"}
    kafka = brokers.Broker("kafka-3.9.2", test.scratch / "kafka", settings, heap="256m", java_options=jvm.quick("3.9.2"))
    client = Wire(kafka.bootstrap)
    for topic, config in (("plain", {}), ("small", {"segment.bytes": 100_000, "preallocate": "true"}), ("limited", {DIFFERENCE: 24 * HOUR_MS})):
        equal(client.create_topic(topic, config=config), 0, "CreateTopics")
    equal(client.alter("", {"log.segment.bytes": 500_000}, kind=4)[0], 0, "a dynamic default")
    wait_until(lambda: configs(client, "plain").get("segment.bytes") == "500000", "the dynamic default")
    kafkas = behaviour(client, 0)
    equal(kafkas[0], [0, INVALID_TIMESTAMP, 0, INVALID_TIMESTAMP, 0, 0, 0, INVALID_CONFIG], "Kafka's error codes")
    kafka.stop()
    found = plan(test, kafka.dir / "server.properties", "--override", "metric.reporters=com.example.CruiseControl")
    equal(found["node"]["follows_release"], "3.9", "the release")
    warnings = "\n".join(it["text"] for it in found["warnings"])
    contains(warnings, "metric.reporters: Java plug-ins", "num.io.threads", "preallocate of small", "Produce v0-v2, Fetch v0-v3",
             "socket.send.buffer.bytes", "no JMX")
    check("segment.bytes" not in warnings and "timestamp" not in warnings, warnings)

    server = Weir(test, data=kafka.data, overrides=settings)
    equal(behaviour(server.wire(), 1), kafkas, "the behaviour after the takeover")
    server.kill()
    server.start()
    equal(behaviour(server.wire(), 2), kafkas, "the behaviour after a restart")

    run(test, "features", "-b", server.bootstrap, "--upgrade", "--feature", "metadata.version=22")
    server.said_soon("WARN", "Kafka 4's defaults")
    server.said_soon("WARN", "before the next startup", "log.segment.bytes")
    wait_until(lambda: configs(server.wire(), "plain")[AFTER] == str(HOUR_MS), "Kafka 4's default")
    equal(behaviour(server.wire(), 3)[0], [INVALID_TIMESTAMP, 0, INVALID_TIMESTAMP, INVALID_TIMESTAMP, 0, 0, INVALID_CONFIG, 0], "Kafka 4's codes")
    server.stop()
    contains(server.start_fails(), "log.segment.bytes", "at least 1048576")
    found = plan(test, server.dir / "server.properties", "--override", "log.segment.bytes=1MiB", "--override", "remote.log.manager.copier.thread.pool.size=1")
    contains(str(found["warnings"]), "segment.bytes of small: the stored value applies", f"{DIFFERENCE} of limited: has no effect", "log.segment.bytes: the stored")
    test.prove("the same error codes and topic configs as Kafka 3.9.2, also after a restart, until metadata.version is raised")


@pytest.mark.seconds(3)
def test_directories_that_weir_formatted(test):
    for name, options in (("released", {"data": stored.unpack(test, "clean")}), ("new", {"overrides": {"log.dirs.format.release": "3.9"}})):
        server = Weir(test, name, **options)
        client = server.wire()
        equal(client.create_topic("small", config={"segment.bytes": 100_000}), INVALID_CONFIG, "CreateTopics")
        equal(client.create_topic("limited", config={DIFFERENCE: HOUR_MS}), 0, "CreateTopics")
        equal([produce(client, "limited", hours) for hours in (2, -48)], [INVALID_TIMESTAMP, 0], "Produce")
        server.said_soon("WARN", DIFFERENCE, "has no effect")
        server.stop()
        contains(run(test, "plan", server.dir / "server.properties", "--override", "log.segment.bytes=600000", code=1).stderr, "at least 1048576")
    test.prove("they have Kafka 4's defaults and validation at metadata.version 21")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.jvm
def test_a_broker_beside_kafka_3_9_2(test):
    with Cluster(test, [JVM, WEIR], KAFKA_3, properties=OF_3_9, short_sessions=True) as cluster:
        def error_codes(node):
            plain, limited = (cluster.create_topic([[node.id]], config) for config in ({}, {DIFFERENCE: 24 * HOUR_MS}))
            return [produce(node.wire(), plain, 2), produce(node.wire(), limited, -48)]

        for node in (cluster[1], cluster[2]):
            equal(error_codes(node), [0, INVALID_TIMESTAMP], f"Produce to {node}")
        cluster[1].swap(WEIR)
        for node in (cluster[1], cluster[2]):
            equal(error_codes(node), [0, INVALID_TIMESTAMP], f"Produce to {node} without a JVM broker")
        test.prove("a new broker with a file that only 3.9 accepts, and one that replaces the last JVM, validate as Kafka 3.9.2")
