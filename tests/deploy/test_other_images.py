"""The images in place of Confluent's and Bitnami's: their volumes, commands and variables."""

import pytest

from deploy.test_kafka_image import SINGLE_NODE, mount, start_single
from install.program import contains
from weirtest import frames, jvm
from weirtest.certificates import PASSWORD, Authority
from weirtest.kit import check, equal
from weirtest.podman import Podman, Published, image
from weirtest.weir import fill, read_all, topic_of

pytestmark = [pytest.mark.root, pytest.mark.jvm, pytest.mark.timeout(1800)]
FULL = pytest.mark.full


def bitnami(variables):
    return {name.replace("KAFKA_", "KAFKA_CFG_", 1): value for name, value in variables.items()}


@pytest.mark.parametrize(("target", "point"), [
    (None, "/bitnami"), *(pytest.param("jvm", it, marks=FULL) for it in ("/var/lib/kafka/data", "/var/lib/kafka", "/bitnami/kafka"))])
def test_a_volume_at_the_directory_of_another_image_keeps_the_records(test, target, point):
    with Podman(test) as podman:
        podman.enter()
        server, volumes = Published(9092), [f"--volume=data:{point}", "--volume=other:/tmp/kafka-logs"]
        unclear = podman.attempt("run", "--rm", "--network=none", *volumes, image(target))
        equal(unclear.returncode, 1, "the exit code with two empty volumes")
        contains(unclear.stderr, point, "/tmp/kafka-logs", "KAFKA_LOG_DIRS")
        podman.wait_healthy(first := podman.start(image(target), "--network=host", volumes[0]))
        written = fill(server, topic := topic_of(test, server), 10)
        podman.stop(first)
        podman.wait_healthy(podman.start(image(target), "--network=host", *volumes))
        equal(read_all(server, topic), written, "the records")
    test.prove(f"a new container finds the records in {point}, also beside an empty volume, and two empty volumes are refused")


@pytest.mark.parametrize("command", [
    "sed -i /ZOOKEEPER/d /etc/confluent/docker/configure && echo : >>/etc/confluent/docker/ensure && exec /etc/confluent/docker/run",
    pytest.param("/opt/bitnami/scripts/kafka/setup.sh && exec /entrypoint.sh /opt/bitnami/scripts/kafka/run.sh", marks=FULL)], ids=["confluent", "bitnami"])
def test_the_commands_of_another_image_work(test, command):
    with Podman(test) as podman:
        node = start_single(podman, variables=SINGLE_NODE, arguments=["bash", "-c", command])
        waits = ["cub kafka-ready -b broker:19092 1 60", "ub kafka-ready 2 0 -b PLAINTEXT://broker:19092", "cub zk-ready a 1"]
        done = [podman.attempt("exec", node, *it.split()) for it in waits]
        equal([it.returncode for it in done], [0, 1, 2], "the exit codes")
        contains(done[1].stderr, "expected 2 brokers, but found 1")
        tool = "/usr/bin/kafka-cluster" if "confluent" in command else "/opt/bitnami/kafka/bin/kafka-cluster.sh"
        contains(podman("exec", node, tool, "cluster-id", "--bootstrap-server", "broker:19092"), "Cluster ID")
        check(podman.inspect(node)["Config"]["Healthcheck"]["StartPeriod"] <= 120e9, "a user's health check inherits a long start period")
        equal(podman.stop(node), 0, "the exit code")
    test.prove("the start script, the tools and the wait for brokers work at that image's paths")


@pytest.mark.parametrize("kind", ["PEM", pytest.param("JKS", marks=FULL)])
def test_the_users_and_certificates_of_bitnami_apply(test, kind):
    authority, password = Authority(test.scratch), 'hunter2"\\${a:b}'
    own = authority.issue("broker")
    files = ({"keystore.pem": own.certificate, "keystore.key": own.key, "truststore.pem": authority.certificate} if kind == "PEM"
             else {"keystore.jks": own.pkcs12(), "truststore.jks": authority.truststore("JKS")})
    certs = mount(test, "/opt/bitnami/kafka/config/certs", {f"kafka.{name}": it.read_bytes() for name, it in files.items()})
    variables = bitnami({
        "KAFKA_LISTENERS": "SASL_SSL://:9092,PLAINTEXT://:9094", "KAFKA_ADVERTISED_LISTENERS": "SASL_SSL://localhost:9092,PLAINTEXT://localhost:9094"})
    variables |= {"KAFKA_TLS_TYPE": kind, "KAFKA_CERTIFICATE_PASSWORD": PASSWORD * (kind == "JKS"), "KAFKA_NODE_ID_COMMAND": "echo $((3 + 4))",
                  "KAFKA_CLIENT_USERS": "bob,alice", "KAFKA_CLIENT_PASSWORDS_FILE": "/given/passwords"}
    with Podman(test) as podman:
        podman.enter()
        node = start_single(podman, "--publish=9094:9094", certs, mount(test, "/given", {"passwords": f"other,{password}\n"}), variables=variables)
        for mechanism in ("PLAIN", "SCRAM-SHA-512"):
            fill(Published(9092), mechanism, 1, **{"ssl.ca.location": str(authority.certificate), "security.protocol": "SASL_SSL",
                                                   "sasl.mechanism": mechanism, "sasl.username": "alice", "sasl.password": password})
        equal(Published(9094).configs("7")["ssl.client.auth"], "required", "Bitnami's default")
        check("hunter2" not in podman.logs(node), "the log has the password")
    test.prove(f"a user of KAFKA_CLIENT_USERS logs in with PLAIN and SCRAM, over TLS with {kind} files")


@FULL
@pytest.mark.parametrize("quorum", [
    {"KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "0@localhost:9093"},
    {"KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "localhost:9093", "KAFKA_INITIAL_CONTROLLERS": "0@localhost:9093:bmWiSb3xQ6eVYHT0Zk3Drw"}],
    ids=["static", "dynamic"])
def test_a_broker_joins_a_controller_with_the_variables_of_bitnami(test, quorum):
    common = quorum | {"KAFKA_KRAFT_CLUSTER_ID": jvm.CLUSTER_ID, "KAFKA_CONTROLLER_PASSWORD": "secret"} | bitnami({
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER", "KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT"})
    with Podman(test) as podman:
        podman.enter()
        controller = podman.start(image("jvm"), "--network=host", "--volume=data:/bitnami/kafka", variables=common | bitnami({
            "KAFKA_NODE_ID": 0, "KAFKA_PROCESS_ROLES": "controller", "KAFKA_LISTENERS": "CONTROLLER://localhost:9093"}))
        podman.wait_healthy(controller)
        podman("restart", controller)
        podman.wait_healthy(controller)
        podman.wait_healthy(podman.start(image("jvm"), "--network=host", variables=common | bitnami({"KAFKA_NODE_ID": 1, "KAFKA_PROCESS_ROLES": "broker"})))
        fill(Published(9092), "orders", 1)
        with pytest.raises(frames.Unanswered):
            Published(9093).configs("0")
        contains(podman("exec", controller, "cat", "/bitnami/kafka/data/meta.properties"), jvm.CLUSTER_ID)
    test.prove("Kafka's controller starts and restarts on Bitnami's volume, requires the login, and a broker joins it")
