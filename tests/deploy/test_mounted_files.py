"""A configuration file at a path of Apache's, Bitnami's or Confluent's image is read, or the container exits and names it."""

import pytest

from install.program import contains
from weirtest import frames, jvm
from weirtest.kit import check, equal
from weirtest.podman import Podman, Published, image
from weirtest.weir import fill

pytestmark = [pytest.mark.root, pytest.mark.external, pytest.mark.timeout(1800)]

SHARED, DEFAULT, BITNAMI = READ = [f"{it}/server.properties" for it in ("/mnt/shared/config", "/etc/kafka/docker", "/bitnami/kafka/config")]
JAAS_FILES = ["/bitnami/kafka/config/kafka_jaas.conf", "/opt/bitnami/kafka/config/kafka_jaas.conf"]
NEVER_READ = [
    "/bitnami/kafka/config/kraft/server.properties", "/opt/bitnami/kafka/config/server.properties", "/opt/bitnami/kafka/conf/server.properties",
    "/opt/bitnami/kafka/config/server.properties.original", "/opt/bitnami/scripts/kafka-env.sh", "/etc/confluent/docker/kafka.properties.template",
    "/etc/kafka/kafka.properties", "/etc/kafka/server.properties", "/etc/kafka/kraft/server.properties"]
LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
QUORUM = "node.id=1\ncontroller.quorum.voters=1@localhost:9093\ncontroller.listener.names=CONTROLLER\n"
WITHOUT_USERS = QUORUM + """process.roles=broker,controller
listeners=CLIENT://:9092,CONTROLLER://:9093,ADMIN://:9094
advertised.listeners=CLIENT://localhost:9092,ADMIN://localhost:9094
listener.security.protocol.map=CLIENT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT,ADMIN:PLAINTEXT
inter.broker.listener.name=ADMIN
sasl.enabled.mechanisms=PLAIN
http.listener=127.0.0.1:9500
"""
SECURED = f"{WITHOUT_USERS}listener.name.client.plain.sasl.jaas.config={LOGIN}\n"
OPEN = "PLAINTEXT://:9092"


def mounts(test, files):
    for target, text in files.items():
        file = test.scratch / test.name("file")
        file.write_text(text)
        file.chmod(0o644)
        yield f"--volume={file}:{target}:ro"


@pytest.mark.parametrize(("path", "files", "variables"), [
    pytest.param(DEFAULT, {DEFAULT: SECURED, SHARED: "\n"}, {"KAFKA_HEAP_OPTS": "-Xmx1g"}, id="apache"),
    pytest.param(BITNAMI, {BITNAMI: WITHOUT_USERS, JAAS_FILES[0]: f"KafkaServer {{ {LOGIN} }};"}, {
        "KAFKA_LISTENERS": OPEN, "KAFKA_CFG_NUM_PARTITIONS": 7, "KAFKA_CFG_PROCESS_ROLES": "controller", "KAFKA_CFG_A-B": 1,
        "KAFKA_CFG_SASL_ENABLED_MECHANISMS": "PLAIN"}, id="bitnami"),
    pytest.param(SHARED, {SHARED: SECURED, DEFAULT: "num.partitions=7"}, {}, id="both-of-apache", marks=pytest.mark.full),
    pytest.param("/given/server.properties", {"/given/server.properties": WITHOUT_USERS, JAAS_FILES[1]: f"KafkaServer {{ {LOGIN} }};"},
                 {"KAFKA_MOUNTED_CONF_DIR": "/given"}, id="moved", marks=pytest.mark.full)])
def test_the_jvm_image_requires_the_login_of_a_file(test, path, files, variables):
    with Podman(test) as podman:
        podman.enter()
        node = podman.start(image("jvm"), "--network=host", *mounts(test, files), variables=variables | {"KAFKA_MEMORY_BUDGET_BYTES": 80 << 20})
        podman.wait_healthy(node)
        with pytest.raises(frames.Unanswered):
            Published(9092).configs()
        fill(Published(9092), "orders", 1, **{
            "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "secret"})
        configs = Published(9094).configs()
        equal((configs["num.partitions"], configs["memory.budget.bytes"]), ("1", str(80 << 20)), "an ignored property, and the budget")
        contains(podman.logs(node), f"is read from {path}", *(it for it in variables if it.startswith("KAFKA_CFG_")))
    test.prove(f"with {path}, only a client that logs in is served, and the health check finds the file's port")


@pytest.mark.parametrize("target", [None, "jvm"], ids=["default", "jvm"])
def test_a_file_that_would_be_ignored_stops_the_container(test, target):
    # Each case has a file, and shell code that ends by starting the node.
    as_user = "setpriv --reuid 54321 --regid 54321 --clear-groups entrypoint.sh"
    cases = [(it, "start entrypoint.sh") for it in NEVER_READ + ([] if target else READ + JAAS_FILES)]
    cases += [(SHARED, "start entrypoint.sh weir server"), (DEFAULT, f"KAFKA_LISTENERS={OPEN} start entrypoint.sh"),
              (NEVER_READ[0], "KAFKA_PROCESS_ROLES=controller start entrypoint.sh"),
              (SHARED, "rm $file; mkdir $file; start entrypoint.sh"), (SHARED, "ln -sf /missing $file; start entrypoint.sh"),
              (SHARED, f"chmod 600 $file; start {as_user}"), (BITNAMI, f"chmod 700 /bitnami/kafka; start {as_user}")]
    if target:
        cases += [(NEVER_READ[0], "start /etc/kafka/docker/launch"), (BITNAMI, f"cp $file {SHARED}; start entrypoint.sh")]
        cases += [(BITNAMI, f"KAFKA_{it} start entrypoint.sh") for it in (
            "CFG_LISTENERS=SASL_SSL://:9092", "CFG_SSL_CLIENT_AUTH=required", "AUTHORIZER_CLASS_NAME=a", "CFG_LOG_DIRS=/data", "LOG_DIR=/data")]
    script = 'start() { said=$(timeout 60 "$@" 2>&1); echo "$? ${said//$\'\\n\'/ }"; }\n' + "".join(
        f"file={file}; mkdir -p ${{file%/*}}; echo num.partitions=2 >$file; {code}; rm -r $file\n" for file, code in cases)
    generated = "/opt/kafka/config/server.properties"
    with Podman(test) as podman:
        lines = podman("run", "--rm", "--network=none", "--user=0", image(target), "bash", "-c", script).splitlines()
        for (file, code), line in zip(cases, lines, strict=True):
            check(line.startswith("1 error: ") and file in line, f"{file} with `{code}`: {line}")
        refused = podman.attempt("run", "--rm", "--network=none", *mounts(test, {generated: SECURED}), image(target))
        equal(refused.returncode, 1, "the exit code")
        contains(refused.stderr, f'"server {generated}"')
    test.prove(f"in {len(cases) + 1} cases of unread, unreadable and competing files, the container exits and names the file")


def test_the_command_that_the_error_advises_applies_the_file(test):
    with Podman(test) as podman:
        podman.enter()
        podman.wait_healthy(podman.start(image(), "--network=host", *mounts(test, {SHARED: SECURED}), arguments=["server", SHARED],
                                         variables={"KAFKA_HTTP_LISTENER": "127.0.0.1:9500"}))
        with pytest.raises(frames.Unanswered):
            Published(9092).configs()
    test.prove("the image without a JVM starts with the file that its command names, and requires a login")


@pytest.mark.full
@pytest.mark.jvm
@pytest.mark.parametrize(("path", "variable"), [(DEFAULT, "CLUSTER_ID"), (BITNAMI, "KAFKA_KRAFT_CLUSTER_ID")], ids=["apache", "bitnami"])
def test_a_controller_reads_the_file(test, path, variable):
    files = {path: f"{QUORUM}process.roles=controller\nlisteners=CONTROLLER://localhost:9093\nlog.dirs=/bitnami/kafka/data\n"}
    with Podman(test) as podman:
        node = podman.start(image("jvm"), *mounts(test, files), variables={variable: jvm.CLUSTER_ID, "KAFKA_OPTS": "-XX:TieredStopAtLevel=1"})
        podman.wait_healthy(node)
        contains(podman("exec", node, "cat", "/bitnami/kafka/data/meta.properties"), jvm.CLUSTER_ID)
    test.prove(f"Kafka's controller has the listener and the directory of {path}")
