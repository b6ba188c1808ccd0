"""The Rust tests in client/tests/real on Kafka 2.1, the oldest broker that the client supports. It needs ZooKeeper and JDK 8."""

import subprocess

import pytest

from client.shared import KAFKA_PROPERTIES
from client.test_library import run_real_tests
from weirtest import brokers, kit

JAVA = brokers.INTEROP / "jdk8" / "bin" / "java"
# The tests that need a newer broker.
UNSUPPORTED = [
    "kip848::",
    # Static members and IncrementalAlterConfigs: 2.3.
    "groups::static_restart", "groups::a_second_instance", "admin::broker_configs", "admin::changing_a_topic_config",
    # OffsetDelete: 2.4. Topic ids: 2.8.
    "admin::a_groups_offsets", "admin::an_active_classic_group", "admin::a_topic_is_created",
    # Fencing of transactional offsets by the group generation: 2.5.
    "transactions::consume_transform_produce",
    # ZooKeeper's controller accepts replicas on unknown brokers.
    "admin::a_rejected_or_validated_topic",
]


def launch(t, main, *arguments):
    command = [*brokers.DIE_WITH_PARENT, JAVA, "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Dlog4j.configuration=file:{brokers.JAVA}/log4j.properties",
               "-cp", f"{brokers.INTEROP}/kafka-2.1.1/libs/*", main, *arguments]
    with open(t.scratch / f"{main}.log", "wb") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def write_properties(file, properties):
    file.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return file


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.seconds(60)
@pytest.mark.usefixtures("programs")
def test_library(t):
    if not JAVA.exists():
        raise kit.Skipped("JDK 8 is missing: run tests/doctor/setup.sh")
    zookeeper_port, bootstrap = brokers.free_port(), f"127.0.0.1:{brokers.free_port()}"
    launch(t, "org.apache.zookeeper.server.ZooKeeperServerMain", write_properties(t.scratch / "zookeeper.properties", {
        "dataDir": t.scratch / "zookeeper", "clientPortAddress": "127.0.0.1", "clientPort": zookeeper_port, "maxSessionTimeout": 60000}))
    kafka = launch(t, "kafka.Kafka", write_properties(t.scratch / "server.properties", {
        **KAFKA_PROPERTIES,
        "broker.id": 1,
        "listeners": f"PLAINTEXT://{bootstrap}",
        "log.dirs": t.scratch / "data",
        "zookeeper.connect": f"127.0.0.1:{zookeeper_port}",
        "zookeeper.session.timeout.ms": 60000,
        "num.partitions": 4,
        "offsets.topic.replication.factor": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
        "group.initial.rebalance.delay.ms": 0,
    }))
    kit.wait_until(lambda: kafka.poll() is not None or brokers.is_ready(bootstrap), "Kafka 2.1 to start")
    kit.check(kafka.poll() is None, "Kafka 2.1 ended at startup:\n", (t.scratch / "kafka.Kafka.log").read_text()[-3000:])
    run_real_tests(t, bootstrap, UNSUPPORTED)
