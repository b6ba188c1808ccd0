"""The agent in Apache Kafka's brokers."""

import json
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from weirtest import agent, batches, brokers, jvm, plugins, tiered
from weirtest.certificates import PASSWORD
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, Cluster
from weirtest.encrypted import Listeners
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.wire import Wire

pytestmark = pytest.mark.jvm
PROTOCOLS = {"SASL": "SASL_PLAINTEXT", "TLS": "SSL", "BOTH": "SASL_SSL"}
CLIENT_ID, ESCAPED_ID = "a\n${env:HOME} <b>", "a%0A%24%7Benv:HOME%7D%20%3Cb%3E"


def read(settings, topic, count):
    consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    values = [it.value() for it in consumer.consume(count, WAIT)]
    consumer.close()
    return values


def exercise(test, listeners, pid, log):
    """Sends and reads a large record on each listener, in the topic `large`."""
    values = []
    for name in listeners.protocols:
        values.append(random.randbytes((5 + len(values)) * MIB))
        producer = Producer({**listeners.librdkafka(name), "client.id": CLIENT_ID + name, "message.max.bytes": 16 * MIB})
        producer.produce("large", values[-1], partition=0)
        equal(producer.flush(WAIT), 0, "unsent records")
        check(read(listeners.librdkafka(name) | {"client.id": "reader"}, "large", len(values)) == values, f"wrong records on {name}")
    status = agent.run("status", pid)
    agent.check_two_windows(status)
    rows = [it for it in agent.rows(status, "request") if it["api"] == "PRODUCE"]
    equal([(int(it["bytes"]) // MIB, it["client"], it["principal"], it["address"], it["topics"]) for it in reversed(rows)],
          [(size, ESCAPED_ID + name, "User:alice" if "SASL" in protocol else "User:ANONYMOUS", "127.0.0.1", "large")
           for size, (name, protocol) in enumerate(listeners.protocols.items(), 5)], "the large requests")
    wait_until(lambda: f"api=PRODUCE client={ESCAPED_ID}" in log.read_text(), "the log line")
    test.prove("large records pass with SASL and TLS within two windows for each thread, and the table names their senders")


@pytest.mark.seconds(30)
@pytest.mark.parametrize("version", [KAFKA_3, pytest.param(KAFKA_4, marks=pytest.mark.full)])
def test_a_broker_names_large_requests_and_remote_reads(test, version):
    listeners = Listeners(test.scratch, **PROTOCOLS)
    properties = {**listeners.properties(), **tiered.QUICK, **plugins.Faulty(test.scratch / "store", version).properties(),
                  "remote.log.metadata.manager.listener.name": "PLAINTEXT", "rlmm.config.remote.log.metadata.topic.min.isr": 1,
                  "remote.fetch.max.wait.ms": 1000 * WAIT, "message.max.bytes": 16 * MIB, "offsets.topic.num.partitions": 1}
    with brokers.shared(f"kafka-{version}", properties, test.scratch / "broker", ports=listeners.ports, heap="512m",
                        java_options=[*jvm.quick(version), agent.flag("window=256KiB")]) as broker:
        tiered.tiered_topic(Wire(broker.bootstrap), "large", segment_bytes=9 * MIB)
        exercise(test, listeners, broker.pid, broker.log)
        wait_until(lambda: len(list(broker.data.glob("large-0/*.log"))) == 1, lambda: f"the topic is offloaded:\n{broker.tail()}")
        equal(len(read(listeners.librdkafka("SASL") | {"client.id": "backfill"}, "large", 3)), 3, "the remote records")
        if version == KAFKA_4:
            # This client names the topic only by its id.
            test.tool(version, "ProducerPerformance", "--topic", "large", "--num-records", 1, "--record-size", 2 * MIB, "--throughput", -1,
                      "--bootstrap-server", broker.bootstrap, "--command-property", f"max.request.size={4 * MIB}", "client.id=java")
        status = agent.run("status", broker.pid)
        agent.check_two_windows(status)
        rows = {it["client"]: (it["api"], int(it["bytes"]) // MIB, it["principal"], it["topics"]) for it in agent.rows(status, "request")}
        equal(rows["backfill"], ("REMOTE_READ", 7, "User:alice", "large"), "the remote read")
        check(version == KAFKA_3 or rows["java"] == ("PRODUCE", 2, "User:ANONYMOUS", "large"), status)
        test.prove("the table names the consumer of a remote read")
        check_doctor(test, broker)


def check_doctor(test, broker):
    evidence = test.scratch / "evidence"
    test.run(brokers.BINARY, "doctor", "capture", "--pid", broker.pid, "-o", evidence, *[] if test.full else ["--no-dump"])
    status = (evidence / "weir-agent.txt").read_text()
    check("client=backfill principal=User:alice" in status, status)
    plan = json.loads(test.run(brokers.BINARY, "plan", "--jvm", evidence, "--format", "json"))
    check(f"window: {plan['window_bytes']} bytes" in status and int(agent.rows(status, "cached")[0]["bytes"]) < plan["peak_bytes"] < 64 * MIB, plan)
    checks = json.loads(test.run(brokers.BINARY, "doctor", "--verify", evidence, "--format", "json", ok=False))["checks"]
    held = {it["id"] for it in checks if it["outcome"] == "passes"}
    check(held >= {"cached-buffer-setting", "kept-fits-limit", *["thread-buffer-size"] * test.full}, checks)
    report = test.run(brokers.BINARY, "doctor", "--verbose", evidence)
    check(not any(it in report for it in ("plan-over-limit", "not recognized", "attach PID")), report)
    test.prove("the capture has the agent's status, and the plan, the checks and the report account for the window")


@pytest.mark.full
def test_kafka_2_8_on_java_8_with_zookeeper(test):
    listeners, log, file = Listeners(test.scratch, **PROTOCOLS), test.scratch / "broker.log", test.scratch / "server.properties"
    del listeners.addresses["CONTROLLER"]
    port = brokers.free_port()
    (test.scratch / "zoo.cfg").write_text(f"clientPortAddress=127.0.0.1\nclientPort={port}\ndataDir=zookeeper\nadmin.enableServer=false\n")
    properties = {**listeners.properties(), "ssl.keystore.type": "JKS", "ssl.keystore.location": listeners.identity.jks(),
                  "ssl.keystore.password": PASSWORD, "zookeeper.connect": f"127.0.0.1:{port}", "zookeeper.connection.timeout.ms": 1000 * WAIT,
                  "log.dirs": "data", "message.max.bytes": 16 * MIB, "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1}
    file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    java = [agent.java(8), *agent.QUICK, "-Xmx512m", f"-Dlog4j.configuration=file:{brokers.JAVA}/log4j.properties", "-cp", f"{jvm.libs('2.8.2')}/*"]
    test.spawn(*java, "org.apache.zookeeper.server.ZooKeeperServerMain", "zoo.cfg")
    broker = subprocess.Popen([*brokers.DIE_WITH_PARENT, *java, agent.flag(), "kafka.Kafka", file], cwd=test.scratch, stderr=log.open("w"))
    wait_until(lambda: brokers.is_ready(listeners.addresses["PLAINTEXT"]), log.read_text)
    exercise(test, listeners, broker.pid, log)


@pytest.mark.full
@pytest.mark.alone
def test_twenty_attaches_and_detaches_lose_no_record_and_shrink_no_isr(test):
    defaults = {"broker.session.timeout.ms": None, "broker.heartbeat.interval.ms": None}
    with Cluster(test, [JVM, JVM], KAFKA_3, security="SASL_PLAINTEXT", controller_properties=defaults) as cluster, ThreadPoolExecutor() as pool:
        # Broker 1 leads one partition and follows the other.
        topic = cluster.create_topic([[1, 2], [2, 1]], {"min.insync.replicas": 2, "max.message.bytes": 4 * MIB})
        cluster.wait_in_sync(topic)
        done, counts = threading.Event(), [0, 0]
        sent = [batches.build([random.randbytes(size)]) for size in (100, 3 * MIB, 5000, 300_000, 20)]

        def produce(partition):
            client = cluster[partition + 1].wire()
            while not done.wait(0.05):
                equal(client.produce(topic, partition, sent[counts[partition] % len(sent)]), (0, counts[partition]), "(error, offset)")
                counts[partition] += 1

        def wait_for_each_size(before):
            wait_until(lambda: any(it.done() for it in loads) or all(now >= then + len(sent) for now, then in zip(counts, before)), "progress")
        loads = [pool.submit(produce, partition) for partition in (0, 1)]
        try:
            for command in ["attach", "detach"] * 20:
                check(f"{command}ed" in agent.run(command, cluster[1].pid))
                wait_for_each_size(list(counts))
        finally:
            done.set()
        for partition, load in enumerate(loads):
            load.result()
            client = cluster[partition + 1].wire()
            for offset in range(counts[partition]):
                check(batches.same(client.fetch(topic, partition, offset, 1)[-1], sent[offset % len(sent)]), f"offset {offset} differs")
        equal(cluster.compare_replicas(topic), sum(counts), "identical batches")
        metadata = test.tool(KAFKA_3, "kafka.tools.DumpLogSegments", "--cluster-metadata-decoder", "--files",
                             ",".join(map(str, cluster[101].data.glob("__cluster_metadata-0/*.log"))))
        equal([metadata.count(f'"{it}"') for it in ("PARTITION_RECORD", "PARTITION_CHANGE_RECORD")], [2, 0], "partitions, and their changes")
        test.prove(f"{sum(counts)} batches are intact after 20 attaches and detaches, and no ISR or leader has changed")
