"""In the JVM image, the only node with both roles starts Kafka's controller when other brokers need it."""

import socket

import pytest
from confluent_kafka.admin import NewTopic

from deploy.test_kafka_image import READ_ONLY, member, programs
from install.program import Container
from weirtest import brokers, frames
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.podman import Podman, Published, image
from weirtest.weir import admin, fill, read_all


@pytest.mark.full
@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.timeout(1800)
def test_a_broker_joins_a_node_that_began_as_a_standalone_server(test):
    with Podman(test) as podman:
        podman.enter()
        podman("network", "create", "compose")

        def start(node_id, roles):
            node = podman.start(image("jvm"), *READ_ONLY, "--network=compose", f"--hostname=kafka-{node_id}", f"--network-alias=kafka-{node_id}",
                                f"--publish={29090 + node_id}:9092", f"--volume=data-{node_id}:/tmp/kafka-logs",
                                variables=member(node_id, roles, [1]) | {"KAFKA_MIN_INSYNC_REPLICAS": 2})
            podman.wait_healthy(node)
            return node

        server, written = Published(29091), {}
        # The first broker leaves no replica behind, so the node is a standalone server again in the second round.
        for topic in ("first", "second"):
            voter = start(1, "broker,controller")
            equal(programs(podman, voter), ["weir"], "the programs of a node that is alone")
            written[topic] = fill(server, topic, 10)
            joined = start(2, "broker")
            podman.wait_healthy(voter)
            if topic == "second":
                client = admin(server)
                client.create_topics([NewTopic("both", 1, 2)])["both"].result(WAIT)
                written["both"] = fill(server, "both", 10)
                equal({it: read_all(server, it) for it in written}, written, "the records")
                equal(server.configs()["min.insync.replicas"], "2", "min.insync.replicas")
            equal([podman.stop(it) for it in (joined, voter)], [0, 0], "the exit codes")
        equal(programs(podman, start(1, "broker,controller")), ["java", "weir"], "the programs when another broker has replicas")
    test.prove("the node keeps its records when it becomes the controller, and later starts as one")


@pytest.mark.parametrize("change", [
    {}, {"KAFKA_KAFKA_CONTROLLER_ENABLE": "false"}, {"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,C:SASL_PLAINTEXT"},
    {"KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "KAFKA_SUPER_USERS": "User:ANONYMOUS"}],
    ids=["open", "disabled", "login", "authorizer"])
def test_only_an_open_server_listens_and_other_clients_do_not_restart_it(test, change):
    server, port = Container(test, arguments=["--controller-on-demand"]), brokers.free_port()
    server.stop()
    server.variables = {"KAFKA_PROCESS_ROLES": "broker,controller", "KAFKA_NODE_ID": 1, "KAFKA_CONTROLLER_QUORUM_VOTERS": f"1@127.0.0.1:{port}",
                        "KAFKA_CONTROLLER_LISTENER_NAMES": "C", "KAFKA_LISTENERS": f"PLAINTEXT://{server.bootstrap},C://127.0.0.1:{port}", **change}
    server.start()

    def listens():
        with socket.socket() as connection:
            return connection.connect_ex(("127.0.0.1", port)) == 0
    if not change:
        wait_until(listens, "the controller's port")
        with pytest.raises((frames.Unanswered, ConnectionError)):
            Published(port).configs()
    fill(server, "orders", 1)
    equal(listens(), not change, "whether the controller's port is open")
    check(not server.said("a broker has connected"), server.tail())
    test.prove("the server stays a standalone one")
