"""The runbook's procedures that move the controller role off Kafka's combined nodes, so that weir can replace them."""

import contextlib
import shutil
import struct
import subprocess

import pytest

from weirtest import brokers, jvm
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import fill, read_all

pytestmark = pytest.mark.jvm

METADATA = "__cluster_metadata-0"
VOTERS, BOOTSTRAP = "controller.quorum.voters", "controller.quorum.bootstrap.servers"


def tool(cluster, main, *arguments):
    done = subprocess.run([*jvm.command(cluster.version, "128m"), main, *map(str, arguments)], capture_output=True, text=True, check=False)
    check(done.returncode == 0, f"{main} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def format_again(cluster, node, *options):
    shutil.rmtree(node.data)
    node.write_properties()
    tool(cluster, "kafka.tools.StorageTool", "format", "-t", jvm.CLUSTER_ID, "-c", node.file, *options)


@contextlib.contextmanager
def combined(cluster, quorum):
    """Gives the brokers the controller role. At the end they are stopped, and are weir brokers without a metadata log."""
    addresses = {node_id: f"127.0.0.1:{brokers.free_port()}" for node_id in cluster.brokers}
    before = {node: node.properties for node in cluster.brokers.values()}
    for node, properties in before.items():
        listeners = f"{properties['listeners']},CONTROLLER://{addresses[node.id]}"
        node.properties = properties | {"process.roles": "broker,controller", "listeners": listeners, "advertised.listeners": listeners,
                                        quorum: ",".join(f"{n}@{it}" if quorum == VOTERS else it for n, it in addresses.items())}
    yield addresses
    for node, properties in before.items():
        check(not node.running, f"{node} is running")
        shutil.rmtree(node.data / METADATA)
        node.properties, node.kind = properties, WEIR


def write_records(cluster):
    cluster.start(*cluster.brokers)
    equal(cluster[1].wire().create_topic("orders"), 0, "CreateTopics")
    return fill(cluster, "orders", 100)


def last_batch(node):
    """The leader epoch and the base offset of the metadata log's last batch."""
    data, at, last = max((node.data / METADATA).glob("*.log")).read_bytes(), 0, (0, 0)
    while at + 16 <= len(data):
        offset, length, epoch = struct.unpack_from(">qii", data, at)
        at, last = at + 12 + length, (epoch, offset)
    return last


@pytest.mark.full
@pytest.mark.seconds(90)
def test_runbook_combined_nodes_with_a_static_quorum(test):
    records = []

    def follow_runbook(cluster):
        with combined(cluster, VOTERS):
            for node in cluster.brokers.values():
                format_again(cluster, node)
            records.extend(write_records(cluster))
            for node in cluster.brokers.values():
                node.kill()
            newest = max(cluster.brokers.values(), key=last_batch)
            shutil.copytree(newest.data / METADATA, cluster[101].data / METADATA, ignore=shutil.ignore_patterns("quorum-state"))

    with Cluster(test, [JVM] * 3, KAFKA_3, prepare=follow_runbook, short_sessions=True) as cluster:
        cluster.wait_serving("orders")
        equal(read_all(cluster, "orders"), records, "records")
        test.prove("weir brokers serve the records of three combined nodes under a new controller")


@pytest.mark.full
@pytest.mark.seconds(90)
def test_runbook_combined_nodes_with_a_dynamic_quorum(test):
    records = []

    def follow_runbook(cluster):
        old, new = cluster[1], cluster[101]
        with combined(cluster, BOOTSTRAP) as addresses:
            format_again(cluster, old, "--standalone")
            old.properties[BOOTSTRAP] = new.properties[BOOTSTRAP] = f"{addresses[1]},{new.addresses['CONTROLLER']}"
            records.extend(write_records(cluster))
            format_again(cluster, new, "--no-initial-controllers")
            new.launch()

            def quorum(*arguments):
                return tool(cluster, "org.apache.kafka.tools.MetadataQuorumCommand", "--bootstrap-server", old.bootstrap, *arguments)

            def replicas():
                return {words[0]: words[1] for words in map(str.split, quorum("describe", "--replication").splitlines()) if len(words) > 1}
            wait_until(lambda: "101" in replicas(), "the new controller is an observer")
            quorum("--command-config", new.file, "add-controller")
            quorum("remove-controller", "--controller-id", 1, "--controller-directory-id", replicas()["1"])
            old.stop()
            # The kit starts it again.
            new.stop()

    with Cluster(test, [JVM], KAFKA_4, dynamic_quorum=True, prepare=follow_runbook, short_sessions=True) as cluster:
        cluster.wait_serving("orders")
        equal(read_all(cluster, "orders"), records, "records")
        test.prove("a weir broker serves the records of a combined node after a new controller has replaced its voter")
