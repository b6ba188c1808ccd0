"""The agent in a JVM with several copies of Kafka, or with a broker that an application embeds."""

import re

import pytest

from agent.test_window import Host
from weirtest import agent, jvm
from weirtest.cluster import KAFKA_3, KAFKA_4
from weirtest.kit import check, equal, wait_until

pytestmark = pytest.mark.jvm
FETCHER = "org.apache.kafka.clients.consumer.internals.Fetcher"


def load(host, version, name):
    """Loads a class of that release in a class loader of its own."""
    equal(host("load", f"{jvm.libs(version)},{name}"), name, "the loaded class")


def test_an_unknown_client_switches_off_nothing_else(test):
    host = Host(test, 17, agent.flag("memory=8MiB"))
    load(host, "2.1.1", FETCHER)
    status = agent.run("status", host.pid, code=1)
    check("consumers: failed, and changes nothing: unrecognized class" in status and "producers: sharing" in status, status)
    for version in KAFKA_3, KAFKA_4:
        load(host, version, FETCHER)
    status = agent.run("status", host.pid)
    consumers = re.search(r"^consumers: soft limit of 8388608 bytes\n(?: .*\n)*", status, re.MULTILINE)[0]
    equal({kind: {it["jar"] for it in agent.rows(consumers, kind)} for kind in ("patched", "skipped")},
          {"patched": {f"kafka-clients-{it}.jar" for it in (KAFKA_3, KAFKA_4)}, "skipped": {"kafka-clients-2.1.1.jar"}}, "the copies")
    [line] = wait_until(lambda: host.errors.read_text().splitlines(), "the agent's line")
    check("this affects only the client with package=org.apache.kafka jar=kafka-clients-2.1.1.jar" in line, line)
    test.prove("an old client costs one line, and the status says which copies of kafka-clients are patched")


def test_a_broker_is_recognized_whatever_the_main_class_is(test):
    host = Host(test, 17, agent.flag("memory=8MiB"))
    load(host, KAFKA_3, "kafka.server.KafkaConfig")
    status = agent.run("status", host.pid)
    check("no Kafka broker runs in this JVM" in status and "consumers: off" not in status, status)
    load(host, KAFKA_3, "kafka.network.Processor")
    status = wait_until(lambda: "consumers: off" in (it := agent.run("status", host.pid)) and it, "the limit of the consumers is off")
    check(all(it in status for it in ("which on a broker sets heap", "consumers: off", "producers: off", "sizes: checking")), status)
    check("no Kafka broker" not in status, status)
    test.prove("the broker's files on the class path change nothing, and its network threads make memory a broker's limit")
