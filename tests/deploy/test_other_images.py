"""The images in place of Confluent's and Bitnami's: their volumes, commands and variables."""

import pytest

from deploy.test_kafka_image import SINGLE_NODE, mount, start_single
from install.program import contains
from weirtest import frames, jvm
from weirtest.certificates import PASSWORD, Authority
from weirtest.kit import check, equal, wait_until
from weirtest.podman import Podman, Published, image
from weirtest.weir import fill, read_all, topic_of
from weirtest.wire import Wire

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


def test_two_containers_share_a_network(test):
    with Podman(test) as podman:
        podman.enter()
        podman.wait_healthy(first := podman.start(image(None), "--network=host"))
        second = podman.start(image(None), "--network=host", variables={"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9192"})
        fill(Published(9192), "orders", 1)
        podman.stop(first)
        podman("exec", second, "healthcheck.sh")
    test.prove("the second starts although the HTTP port is taken, and its health check asks its own server")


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
    certs = mount(test, "/opt" * (kind == "PEM") + "/bitnami/kafka/config/certs", {f"kafka.{name}": it.read_bytes() for name, it in files.items()})
    variables = bitnami({
        "KAFKA_LISTENERS": "SASL_SSL://:9092,PLAINTEXT://:9094", "KAFKA_ADVERTISED_LISTENERS": "SASL_SSL://localhost:9092,PLAINTEXT://localhost:9094"})
    variables |= {"KAFKA_TLS_TYPE": kind, "KAFKA_CERTIFICATE_PASSWORD": PASSWORD * (kind == "JKS"), "KAFKA_NODE_ID_COMMAND": "echo $((3 + 4))",
                  "KAFKA_CLIENT_USERS": "bob,alice", "KAFKA_CLIENT_PASSWORDS_FILE": "/given/passwords"}
    # Older images wrote this file.
    variables["KAFKA_OPTS"] = "-Djava.security.auth.login.config=/opt/bitnami/kafka/config/kafka_jaas.conf"
    if kind == "JKS":
        variables["KAFKA_CFG_SSL_KEYSTORE_LOCATION"] = "/opt/bitnami/kafka/config/certs/kafka.keystore.jks"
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
        wait_until(lambda: Wire(Published(9092).bootstrap).find_coordinator("group") == 0, "a group coordinator on the only broker")
        with pytest.raises(frames.Unanswered):
            Published(9093).configs("0")
        contains(podman("exec", controller, "cat", "/bitnami/kafka/data/meta.properties"), jvm.CLUSTER_ID)
    test.prove("Kafka's controller starts and restarts on Bitnami's volume, requires the login, and a broker joins it")


def test_what_cannot_be_applied_is_named(test):
    sasl = "export KAFKA_CFG_LISTENERS=A://:9092 KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=A:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT"
    member = f"{sasl} KAFKA_CFG_PROCESS_ROLES=broker KAFKA_CLIENT_PASSWORDS=a"
    init = "/docker-entrypoint-initdb.d"
    # The files of a case stay, so each later one must fail at an earlier step.
    cases = [
        (f"mkdir {init}; echo false >{init}/a.sh; export KAFKA_CFG_NODE_ID=1", f"{init}/a.sh has failed"),
        ("cd /bitnami/kafka/data; touch meta.properties; install -d -o 1001 __cluster_metadata-0", 'user: "1001"'),
        ("export KAFKA_LOG_DIR=/tmp/other", "/bitnami/kafka/data holds a node's data"),
        (sasl, "set KAFKA_CLIENT_PASSWORDS"),
        (f"{sasl} KAFKA_CFG_SASL_ENABLED_MECHANISMS=SCRAM-SHA-256 KAFKA_CLIENT_USERS=bob", "set KAFKA_CLIENT_PASSWORDS"),
        (member, "set KAFKA_CONTROLLER_PASSWORD"),
        (f"{member} KAFKA_CFG_INTER_BROKER_LISTENER_NAME=A KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL=PLAIN", "set KAFKA_INTER_BROKER_PASSWORD"),
        ("echo kafka-storage format --add-scram x >>/etc/confluent/docker/ensure", "weir_user_NAME"),
        ("echo export KAFKA_SSL_CLIENT_AUTH=required >>/etc/confluent/docker/configure", "does not run /etc/confluent/docker/configure")]
    script = "".join(f"({code}; timeout 60 setpriv --reuid 1000 --regid 1000 --clear-groups entrypoint.sh 2>&1; echo \"exit $?\")\n" for code, _ in cases)
    with Podman(test) as podman:
        *errors, rest = podman("run", "--rm", "--network=none", "--user=0", image("jvm"), "bash", "-c", script).split("exit 1\n")
    equal((len(errors), rest), (len(cases), ""), "the refusals")
    for said, (_, words) in zip(errors, cases, strict=True):
        contains(said, words)
    test.prove("a failed init script, another user's data, a default password and an edited step each stop the container")


def test_init_scripts_run_once_for_a_volume_and_a_jaas_file_keeps_the_scram_users(test):
    record = "echo {} >>/bitnami/kafka/ran\n".format
    scripts = mount(test, "/docker-entrypoint-initdb.d", {"2.sh": record("second"), "1.sh": record("first"), "3.txt": record("text")})
    jaas = mount(test, "/bitnami/kafka/config", {
        "kafka_jaas.conf": 'KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_user="from-file"; };'})
    variables = {"KAFKA_CLIENT_PASSWORDS": "from-variable"} | bitnami(
        SINGLE_NODE | {"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:SASL_PLAINTEXT"})
    with Podman(test) as podman:
        podman.enter()
        for mechanism, password in {"PLAIN": "from-file", "SCRAM-SHA-256": "from-variable"}.items():
            node = start_single(podman, "--user=1001", "--volume=data:/bitnami", scripts, jaas, variables=variables)
            fill(Published(9092), mechanism, 1, **{"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.username": "user",
                                                   "sasl.password": password})
            equal(podman("exec", node, "cat", "/bitnami/kafka/ran").split(), ["first", "second"], "the scripts that have run")
            podman.stop(node)
    test.prove("as user 1001, the scripts run in order and only in the first container, and both logins work")
