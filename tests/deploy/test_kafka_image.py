"""The JVM image in place of apache/kafka: Testcontainers, and the set-ups of Compose files."""

import pytest
from confluent_kafka.admin import NewTopic

from install.program import contains
from weirtest import brokers, jvm, server_log
from weirtest.certificates import PASSWORD, Authority
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.podman import Podman, Published, image
from weirtest.weir import admin, fill, read_all, topic_of

pytestmark = [pytest.mark.root, pytest.mark.jvm, pytest.mark.timeout(1800)]
DEFAULT_CLUSTER_ID = "5L6g3nShT-eMCtK--X86sw"
READ_ONLY = ["--user=54321:54321", "--read-only", "--read-only-tmpfs=false"]
SINGLE_NODE = {
    "KAFKA_NODE_ID": 1, "KAFKA_PROCESS_ROLES": "broker,controller", "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@broker:29093",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER", "KAFKA_LISTENERS": "CONTROLLER://:29093,HOST://:9092,PLAINTEXT://:19092",
    "KAFKA_ADVERTISED_LISTENERS": "HOST://localhost:9092,PLAINTEXT://broker:19092", "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT", "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": 1}


def mount(test, target, files):
    """The option that mounts a directory with these files, {name: bytes or text}, read-only."""
    directory = test.scratch / test.name("mount")
    directory.mkdir()
    for name, content in files.items():
        (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)
        (directory / name).chmod(0o644)
    directory.chmod(0o755)
    return f"--volume={directory}:{target}:ro"


def start_single(podman, *options, **more):
    node = podman.start(image("jvm"), "--hostname=broker", "--publish=9092:9092", *options, **more)
    podman.wait_healthy(node)
    return node


def programs(podman, node):
    """Which of weir and java run in a container."""
    return sorted(podman("exec", node, "pgrep", "--list-name", "^(weir|java)$").split()[1::2])


def cluster_id(server):
    return admin(server).list_topics(timeout=WAIT).cluster_id


@pytest.mark.seconds(40)
def test_testcontainers_needs_only_the_name_of_the_image(test):
    libs = jvm.libs("4.4.0")
    # Kafka's release of SLF4J comes first, so that one logging library serves both.
    classpath = f"{libs}/*:{brokers.INTEROP}/testcontainers/libs/*"
    with Podman(test) as podman:
        podman.enter()
        name = image("jvm")
        variables = {"DOCKER_HOST": podman.serve(), "TESTCONTAINERS_RYUK_DISABLED": "true", "TESTCONTAINERS_CHECKS_DISABLE": "true",
                     "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1"}
        # A home of its own keeps Testcontainers from reading or writing the user's settings.
        output = test.run("java", *brokers.QUICK, "-Xmx256m", f"-Duser.home={test.scratch}", "-cp", classpath,
                          brokers.ROOT / "tests/deploy/WithTestcontainers.java", name, env=variables, timeout=5 * WAIT)
    equal(server_log.problems(output), [], "the broker's ERROR lines")
    proved = [line.removeprefix("proved: ") for line in output.splitlines() if line.startswith("proved: ")]
    equal(len(proved), 3, "the steps of the Java program")
    test.prove("; ".join(proved))


@pytest.mark.seconds(20)
def test_the_usual_health_checks_pass_with_the_variables_of_a_compose_file(test):
    with Podman(test) as podman:
        podman.enter()
        variables = SINGLE_NODE | {"CLUSTER_ID": jvm.CLUSTER_ID, "KAFKA_LOG_DIRS": "/var/lib/kafka/data", "KAFKA_HEAP_OPTS": "-Xmx256m"}
        node = start_single(podman, "--user=appuser:appuser", "--volume=data:/var/lib/kafka/data", variables=variables)
        topic = topic_of(test, Published(9092))
        checks = {"nc -z localhost 9092 && ! nc -z localhost 9 && echo -e 'open\\x21'": "open!",
                  "netstat -an | grep :9092 && wget -q --spider http://127.0.0.1:9404/readyz && touch /home/appuser/ready": "LISTEN",
                  "./opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:9092": "Produce(0)",
                  "kafka-cluster.sh cluster-id --bootstrap-server broker:19092": jvm.CLUSTER_ID}
        for command, expected in checks.items():
            contains(podman("exec", node, "sh", "-c", command), expected)
        if test.full:
            contains(podman("run", "--rm", f"--network=container:{node}", image("jvm"), "/opt/kafka/bin/kafka-topics.sh",
                            "--bootstrap-server", "localhost:9092", "--list"), topic)
        equal(programs(podman, node), ["weir"], "the programs")
        podman("exec", node, "test", "-d", f"/var/lib/kafka/data/{topic}-0")
        contains(podman.logs(node), "Kafka Server started")
        equal(podman.stop(node), 0, "the exit code")
    test.prove("nc and Kafka's tools pass as health checks, and the node has the cluster id and the directory of its variables")


def test_a_script_in_place_of_run_starts_weir_through_the_steps_of_kafka(test):
    script = test.scratch / "run"
    script.write_text("#!/bin/bash\nexport KAFKA_NUM_PARTITIONS=4\n"
                      + "".join(f". /etc/kafka/docker/{it}\n" for it in ("bash-config", "configureDefaults", "configure", "launch")))
    script.chmod(0o755)
    with Podman(test) as podman:
        podman.enter()
        node = start_single(podman, f"--volume={script}:/etc/kafka/docker/run:ro", "--entrypoint=/__cacert_entrypoint.sh",
                            variables=SINGLE_NODE, arguments=["/etc/kafka/docker/run"])
        equal((programs(podman, node), Published(9092).configs()["num.partitions"]), (["weir"], "4"), "the programs and the script's property")
        equal(podman.stop(node), 0, "the exit code")
    test.prove("apache/kafka's entry point and the four steps of its run script start weir, which gets the signal to stop")


def test_a_container_without_a_node_is_healthy_unless_it_configures_one(test):
    with Podman(test) as podman:
        containers = [podman.start(image("jvm"), variables=it, arguments=["sleep", "infinity"]) for it in ({}, SINGLE_NODE)]
        equal([podman.attempt("healthcheck", "run", it).returncode for it in containers], [0, 1], "the health checks' exit codes")
    test.prove("a container for Kafka's tools does not keep Compose waiting, and a node that is not running is not healthy")


def test_variables_take_precedence_over_the_mounted_file(test):
    file = mount(test, "/mnt/shared/config", {"server.properties": (
        "process.roles=broker\nnode.id=7\nnum.partitions=2\nlog.retention.hours=5\nnum.io.threads=3\nlisteners=OLD://:1\n"
        "# http.listener=:1\\\nhttp.listener = 127.0.0.1:\\\r\n  9500\r\nbroker.rack=last-line")})
    variables = SINGLE_NODE | {"KAFKA_NUM_PARTITIONS": 4, "KAFKA_LOG_RETENTION_MS": 7_200_000, "KAFKA_NUM_IO_THREADS": 5}
    with Podman(test) as podman:
        podman.enter()
        node = start_single(podman, file, *READ_ONLY, variables=variables, arguments=["--override", "num.io.threads=6"])
        expected = {"node.id": "1", "num.partitions": "4", "log.retention.ms": "7200000", "num.io.threads": "6", "broker.rack": "last-line"}
        configs = Published(9092).configs()
        equal({name: configs[name] for name in expected}, expected, "the properties")
        equal(cluster_id(Published(9092)), DEFAULT_CLUSTER_ID, "the cluster id")
        check("is not applied" not in podman.logs(node), podman.logs(node))
    test.prove("--override comes before the variables and those before the file, under a read-only root; the health check reads the file")


@pytest.mark.parametrize("with_file", [True, pytest.param(False, marks=pytest.mark.full)])
def test_key_stores_and_a_jaas_file_come_from_the_secrets_directory(test, with_file):
    authority = Authority(test.scratch)
    client = authority.issue("client")
    secrets = {"broker.p12": authority.issue("broker").pkcs12().read_bytes(), "trust.jks": authority.truststore("JKS").read_bytes(),
               "password": f"{PASSWORD}\n",
               "jaas.conf": 'KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret"; };\n'}
    variables = SINGLE_NODE | {
        "KAFKA_LISTENERS": "CONTROLLER://:29093,SASL_SSL://:9092,PLAINTEXT://:19092,SSL://:9093",
        "KAFKA_ADVERTISED_LISTENERS": "SASL_SSL://localhost:9092,PLAINTEXT://broker:19092,SSL://localhost:9093",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN", "KAFKA_OPTS": "-Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf",
        "KAFKA_SSL_KEYSTORE_FILENAME": "broker.p12", "KAFKA_SSL_KEYSTORE_CREDENTIALS": "password", "KAFKA_SSL_KEY_CREDENTIALS": "password",
        "KAFKA_SSL_TRUSTSTORE_FILENAME": "trust.jks", "KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "password", "KAFKA_SSL_CLIENT_AUTH": "required"}
    mounts = [mount(test, "/etc/kafka/secrets", secrets)]
    if with_file:
        mounts.append(mount(test, "/mnt/shared/config", {"server.properties": "ssl.keystore.location=/missing\nssl.keystore.password=wrong\n"}))
    with Podman(test) as podman:
        podman.enter()
        node = start_single(podman, "--publish=9093:9093", *mounts, variables=variables)
        trust = {"ssl.ca.location": str(authority.certificate)}
        fill(Published(9092), "by-password", 3, **trust, **{
            "security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "secret"})
        fill(Published(9093), "by-certificate", 3, **trust, **{
            "security.protocol": "SSL", "ssl.key.location": str(client.key), "ssl.certificate.location": str(client.certificate)})
        check(PASSWORD not in podman.logs(node), "the log has the password")

        refused = podman.attempt("run", "--rm", *mounts, f"--env=KAFKA_SSL_KEY_CREDENTIALS={PASSWORD}", image("jvm"))
        equal((refused.returncode, PASSWORD in refused.stderr), (1, False), "the exit code, and whether the error has the value")
        contains(refused.stderr, "KAFKA_SSL_KEY_CREDENTIALS", "/etc/kafka/secrets")
    test.prove("clients log in with a certificate and with the JAAS file's password, and a missing file is reported without the value")


@pytest.mark.seconds(20)
def test_a_node_without_variables_takes_over_the_directory_of_kafka(test):
    properties = ("process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\ncontroller.listener.names=CONTROLLER\n"
                  "listeners=PLAINTEXT://:9092,CONTROLLER://:9093\nadvertised.listeners=PLAINTEXT://localhost:9092\n"
                  "log.dirs=/tmp/kraft-combined-logs\noffsets.topic.replication.factor=1\n")
    volume = "--volume=data:/tmp/kraft-combined-logs"
    with Podman(test) as podman:
        podman.enter()
        server = Published(9092)
        if test.full:
            script = (f"cd /opt/kafka/bin; ./kafka-storage.sh format -t {DEFAULT_CLUSTER_ID} -c /given/server.properties"
                      " && exec ./kafka-server-start.sh /given/server.properties")
            first = podman.start(image("jvm"), volume, "--publish=9092:9092", mount(test, "/given", {"server.properties": properties}),
                                 arguments=["sh", "-c", script])
            wait_until(lambda: "Kafka Server started" in podman.logs(first), lambda: podman.logs(first), pause=1)
        else:
            first = start_single(podman, volume)
        topic = topic_of(test, server)
        written = fill(server, topic, 10)
        podman.stop(first)
        second = start_single(podman, volume)
        equal(read_all(server, topic), written, "the records")
        equal(cluster_id(server), DEFAULT_CLUSTER_ID, "the cluster id")
        equal(programs(podman, second), ["weir"], "the programs")
    test.prove(f"a volume at apache/kafka's default directory keeps the records that {'Kafka' if test.full else 'weir'} wrote")


def test_data_in_the_directory_of_the_released_images_stays_in_use(test):
    volumes = ["--volume=own:/var/lib/weir", "--volume=empty:/tmp/kafka-logs"]
    file = mount(test, "/mnt/shared/config", {"server.properties": "log.dirs=/tmp/kraft-combined-logs\n"})
    with Podman(test) as podman:
        podman.enter()
        server = Published(9092)
        # This is the command that those images ran, and they ignored the file.
        node = start_single(podman, *volumes, "--entrypoint=weir", variables=SINGLE_NODE, arguments=["server"])
        topic = topic_of(test, server)
        written = fill(server, topic, 10)
        for more in ([], [file]):
            podman.stop(node)
            node = start_single(podman, *volumes, *more, variables=SINGLE_NODE)
            equal(read_all(server, topic), written, "the records")
        contains(podman.logs(node), "the data stays in /var/lib/weir/weir-data")
    test.prove("neither an empty volume at Kafka's directory nor a mounted file moves a node away from its data")


def member(node_id, roles, voters):
    """The variables of a cluster's node. Like many Compose files, they have no CLUSTER_ID."""
    listeners = {"broker": "PLAINTEXT://:19092,HOST://:9092", "controller": "CONTROLLER://:9093"}
    variables = {
        "KAFKA_NODE_ID": node_id, "KAFKA_PROCESS_ROLES": roles, "KAFKA_LISTENERS": ",".join(listeners[role] for role in roles.split(",")),
        "KAFKA_CONTROLLER_QUORUM_VOTERS": ",".join(f"{it}@kafka-{it}:9093" for it in voters), "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT", "KAFKA_LOG4J_ROOT_LOGLEVEL": "WARN", "KAFKA_OPTS": "-XX:TieredStopAtLevel=1"}
    if "broker" in roles:
        variables |= {"KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://kafka-{node_id}:19092,HOST://localhost:{29090 + node_id}",
                      "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": SINGLE_NODE["KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"]}
    return variables


@pytest.mark.full
@pytest.mark.seconds(120)
@pytest.mark.parametrize("roles", [["broker,controller"] * 3, ["controller", "broker", "broker"]], ids=["combined", "isolated"])
def test_a_cluster_forms_and_survives_the_replacement_of_its_containers(test, roles):
    roles = dict(enumerate(roles, 1))
    voters, members = ([node_id for node_id, it in roles.items() if role in it] for role in ("controller", "broker"))
    with Podman(test) as podman:
        podman.enter()
        podman("network", "create", "compose")

        def start_all():
            nodes = {}
            for it, role in roles.items():
                nodes[it] = podman.start(image("jvm"), *READ_ONLY, "--network=compose", f"--hostname=kafka-{it}", f"--network-alias=kafka-{it}",
                                         f"--publish={29090 + it}:9092", f"--volume=data-{it}:/tmp/kafka-logs", variables=member(it, role, voters))
                # Brokers depend on a healthy controller, as with Compose's depends_on.
                if role == "controller":
                    podman.wait_healthy(nodes[it])
            for node in nodes.values():
                podman.wait_healthy(node)
            return nodes

        nodes, server = start_all(), Published(29090 + members[0])
        expected = {"controller": ["java"], "broker": ["weir"], "broker,controller": ["java", "weir"]}
        equal([programs(podman, node) for node in nodes.values()], [expected[it] for it in roles.values()], "the programs")
        equal(cluster_id(server), DEFAULT_CLUSTER_ID, "the cluster id")
        admin(server).create_topics([NewTopic("orders", 1, len(members), config={"min.insync.replicas": str(len(members))})])["orders"].result(WAIT)
        written = fill(server, "orders", 100)
        # Unlike `podman kill`, this returns only when the ports and names are free again.
        podman("stop", "--time=0", *nodes.values())
        start_all()
        # The high watermark was not checkpointed before the kill, and stands still while the ISR is below its minimum.
        client = admin(server)
        wait_until(lambda: len(client.list_topics("orders", timeout=WAIT).topics["orders"].partitions[0].isrs) == len(members), "a full ISR")
        equal(read_all(server, "orders"), written, "the records")
    test.prove("the nodes run the right programs under a read-only root, and keep replicated records when all containers are replaced")
