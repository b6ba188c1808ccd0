"""The image for Strimzi's operator. The short forms install the scripts of packaging/strimzi in a container of the JVM image.
--full builds the image, and runs it in pods with Strimzi's real config provider and a real API server."""

import http.client
import json
import socket
import subprocess

import pytest

from deploy.strimzi_pods import LOG4J, Nodes, base_image, host, with_weir
from deploy.test_broker_state import ask, state
from install.program import Container
from weirtest import brokers, frames, wire
from weirtest.cluster import KAFKA_3, KAFKA_4
from weirtest.kit import WAIT, Failed, check, equal, wait_until
from weirtest.podman import Podman, image
from weirtest.pods import Pods

pytestmark = pytest.mark.timeout(1800)
MIB = 1 << 20
SCRIPTS = brokers.ROOT / "packaging/strimzi"


def programs(pod):
    return set(pod.exec("ps", "-e", "-o", "comm=").stdout.split()) & {"weir", "java"}


def broker_state(nodes, node_id):
    connection = http.client.HTTPSConnection(host(node_id), 8443, timeout=WAIT, context=nodes.operator_tls())
    connection.request("GET", "/v1/broker-state/")
    return json.load(connection.getresponse())


def logs_a_broken_request(pod):
    """Whether the broker's log has the DEBUG line for a connection that ends inside a request."""
    with socket.create_connection((pod.address, 9092), WAIT) as connection:
        connection.sendall(b"\0")
    return any(" DEBUG " in line and "connection closed" in line for line in pod.logs().splitlines())


def append(node_id, earlier):
    """Adds a record to both partitions of the topic t, and checks that it follows the `earlier` ones. Returns them all."""
    client, records = wire.Wire(f"{host(node_id)}:9092"), [*earlier, (len(earlier), b"record %d" % len(earlier))]
    if not earlier:
        equal(client.create_topic("t", partitions=2), 0, "CreateTopics")
    for partition in (0, 1):
        wait_until(lambda it=partition: client.fetch("t", it, 0)[0] == 0, "a leader")
        equal(client.produce("t", partition, wire.batch([records[-1][1]])), (0, len(earlier)), "Produce")
        equal(frames.values_of(client.fetch("t", partition, 0)[4]), records, "the records")
    return records


@pytest.mark.full
@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.seconds(60)
def test_brokers_run_weir_and_controllers_kafka(test):
    swapped = with_weir(base_image())
    with Podman(test) as podman, Pods(test, podman) as pods:
        nodes = Nodes(test, pods, ["controller", "broker"])
        starting = [nodes.launch(0, swapped), nodes.launch(1, swapped, "928Mi", KAFKA_JMX_EXPORTER_ENABLED="true")]
        controller, broker = (ready() for ready in starting)
        pods.enter()
        equal((programs(controller), programs(broker)), ({"java"}, {"weir"}), "the programs")
        probes = [pod.exec(f"/opt/kafka/kafka_{kind}.sh").stdout for pod in (controller, broker) for kind in ("liveness", "readiness")]
        equal(probes, ["the probe of the base image\n"] * 2 + ["live\n", "ready\n"], "the probes")
        equal(broker_state(nodes, 1), {"brokerState": 3}, "the state")
        check("\nweir_ready 1\n" in broker.get(9404, "/metrics")[1], "the metrics are not served")
        equal(json.loads(broker.get(9404, "/memory")[1])["limit"], 320 * MIB, "the budget that fits beside the provider's JVM")

        append(1, [])
        disks = broker.exec("sh", "-c", "ls -d /var/lib/kafka/*/*/t-?").stdout.split()
        equal([it.split("/")[4] for it in disks], ["data-0", "data-1"], "the disks of the partitions")
        client = frames.Client(f"{host(1)}:9094")
        equal(client.call("Metadata", topics=[], create=False, authorized=False)["brokers"],
              [{"id": 1, "host": "node.example", "port": 31094, "rack": "zone-b"}], "the node port listener and the rack")
        asked = {"type": 4, "name": "1", "keys": ["num.partitions"]}
        described = client.call("DescribeConfigs", resources=[asked], synonyms=False)["resources"][0]["configs"]
        equal([(it["value"], it["source"]) for it in described], [("1", 5)], "the default, in spite of KAFKA_NUM_PARTITIONS")

        check(" DEBUG " not in broker.logs(), broker.logs()[-2000:])
        nodes.set_log_level(1, "DEBUG")
        wait_until(lambda: logs_a_broken_request(broker), "the new log level", pause=0.5)
        pods.api.call("DELETE", broker.path)
        equal(pods.wait_exit(broker.namespace, broker.name).exit_code, 0, "the exit code")
        check(" stopped" in broker.logs(), broker.logs()[-2000:])
    test.prove("with Secrets, two disks and 5 MiB of /tmp, the broker's pod runs weir and meets the operator's probes; the controller's runs Kafka")


@pytest.mark.full
@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.seconds(150)
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
def test_a_node_with_both_roles_is_checked_swapped_and_restored(test, version):
    base = base_image(version)
    swapped = with_weir(base)
    with Podman(test) as podman, Pods(test, podman) as pods:
        nodes = Nodes(test, pods, ["broker,controller"], version)
        pod = nodes.launch(0, swapped, "2Gi", WEIR_ENABLED="false")()
        pods.enter()
        equal(programs(pod), {"java"}, "the programs with WEIR_ENABLED=false")
        records = append(0, [])
        checked = pod.exec("/opt/weir/check.sh")
        equal(checked.returncode, 0, f"the exit code of the check:\n{checked.stdout}{checked.stderr}")

        pod = nodes.launch(0, swapped, "2Gi")()
        equal(programs(pod), {"weir", "java"}, "the programs of a combined node")
        equal(broker_state(nodes, 0), {"brokerState": 3}, "the state")
        equal(pod.get(9404, "/metrics")[0], None, "the metrics, which the pod does not ask for")
        records = append(0, records)

        pod = nodes.launch(0, base, "2Gi")()
        equal(programs(pod), {"java"}, "the programs after the rollback")
        append(0, records)
    test.prove("the only node of a cluster passes the check, runs weir with Kafka's controller, and returns to Kafka with all records")


OAUTH = "listener.name.a-9093.oauthbearer.sasl.server.callback.handler.class=io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler"
# Each case has more properties, variables, the exit code, and texts that the output must have. A text with "!" must be absent.
STARTS = [
    ("", {"KAFKA_HEAP_OPTS": "-Xms1g -Xmx2G"}, 0, [f"--default-budget {2048 * MIB} ", "http.listener=127.0.0.1:9404", "!kafka.controller"]),
    # The container has 2 GiB, which this JVM does not see.
    ("process.roles=broker,controller", {"KAFKA_HEAP_OPTS": "-Xms128M", "KAFKA_JVM_PERFORMANCE_OPTS": "-XX:+UseG1GC -XX:MaxRAMPercentage=75",
                                         "JAVA_TOOL_OPTIONS": "-XX:-UseContainerSupport"}, 0,
     [f"--default-budget {1536 * MIB} ", f"heap.bytes={384 * MIB}"]),
    ("process.roles=controller", {}, 0, ["Kafka starts with /tmp/strimzi.properties", "!--override"]),
    ("", {"WEIR_ENABLED": "false"}, 0, ["Kafka starts with /tmp/strimzi.properties", "!--override"]),
    ("", {"KAFKA_HEAP_OPTS": "-Xmx2x"}, 1, ["java refuses the heap size", "!server"]),
    ("process.roles=broker,controller", {"KAFKA_HEAP_OPTS": "-Xmx4g"}, 0, ["kafka.controller.enable=true", f"heap.bytes={1024 * MIB}"]),
    ("process.roles=broker,controller\nkafka.controller.heap.bytes=1", {"KAFKA_HEAP_OPTS": "-Xmx4g"}, 0, ["!--override kafka.controller.heap"]),
    ("", {"KAFKA_METRICS_ENABLED": "true"}, 0, ["http.listener=:9404"]),
    ("process.roles=", {}, 0, ["uses ZooKeeper", "Kafka starts with"]),
    ("prometheus.metrics.reporter.listener.enable=true", {}, 0, ["http.listener=:9404"]),
    ("http.listener=:1\nlogging.level=trace", {"STRIMZI_JMX_ENABLED": "true"}, 0, ["http.listener is ignored", "has no JMX", "!level=warn"]),
    ("authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", {}, 0, ["logging.level=warn", "--log-format json"]),
    (f"client.quota.callback.class=a.B\nauthorizer.class.name=c.D\n{OAUTH}", {}, 1,
     ["spec.kafka.quotas", "authorizer c.D; set spec.kafka.authorization", "spec.kafka.listeners", "restore the image", "!--override"]),
    ("", {"WEIR_ENABLED": "no"}, 1, ["WEIR_ENABLED is 'no'"]),
]


# Does to a container what the Dockerfile does to an image. The script of Kafka only says that it was called.
INSTALL = """set -e; cd /opt/kafka
cp /stand-ins/kafka_run.sh . && cp /stand-ins/probe.sh kafka_liveness.sh && cp /stand-ins/probe.sh kafka_readiness.sh
rm bin/kafka-server-start.sh && printf '#!/bin/sh\\necho "Kafka starts with $*"\\n' >bin/kafka-server-start.sh && chmod +x bin/kafka-server-start.sh
/opt/weir/install.sh
"""


def start_with_scripts(podman, config, script, *options, **more):
    """Runs `script` in a container that has weir's scripts, and the directory `config` as the operator's files."""
    return podman.start(image("jvm"), "--user=0", f"--volume={SCRIPTS}:/opt/weir:ro", f"--volume={config}:/opt/kafka/custom-config:ro",
                        f"--volume={brokers.ROOT}/tests/deploy/strimzi:/stand-ins:ro", *options, arguments=["bash", "-c", INSTALL + script], **more)


def probe(kind, address="127.0.0.1:9404"):
    """Runs the probe of a pod that runs weir. It runs outside the container, because the JVM image has no curl."""
    script = f'mount -t tmpfs none /tmp && touch /tmp/weir.properties && exec bash -c "$0" kafka_{kind}.sh'
    text = (SCRIPTS / "probe.sh").read_text().replace("127.0.0.1:9404", address)
    return subprocess.run(["unshare", "--mount", "sh", "-c", script, text], capture_output=True, text=True, check=False)


@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.seconds(10)
def test_the_scripts_run_weir_in_place_of_kafka(test):
    config = test.scratch / "config"
    config.mkdir()
    (config / "log4j2.properties").write_text(LOG4J.format(level="INFO"))
    (config / "server.config").write_text("process.roles=broker\nnode.id=1\ncontroller.listener.names=C\ncontroller.quorum.voters=0@127.0.0.1:9090\n"
                                          "listeners=PLAINTEXT://127.0.0.1:9092\nlog.dirs=/var/lib/kafka/data\n"
                                          "initial.broker.registration.timeout.ms=600000\n")
    start = "cp custom-config/server.config /tmp/strimzi.properties; exec bin/kafka-server-start.sh /tmp/strimzi.properties"
    with Podman(test) as podman:
        podman.enter()
        equal(probe("liveness").returncode, 0, "the liveness probe before weir has opened its port")
        name = start_with_scripts(podman, config, start, "--network=host", "--memory=640m",
                                  variables={"KAFKA_HEAP_OPTS": "-Xmx384m", "KAFKA_NUM_PARTITIONS": "invalid"})
        wait_until(lambda: ask(8443) == state(1), lambda: podman.logs(name))
        live, ready = probe("liveness"), probe("readiness")
        equal((live.returncode, live.stdout, ready.returncode), (0, "live\n", 22), "the probes of a broker that waits for its controllers")
        check("so the budget is 320 MiB" in podman.logs(name) and " DEBUG " not in podman.logs(name), podman.logs(name))

        def logs_debug_lines():
            with socket.create_connection(("127.0.0.1", 8443), WAIT) as connection:
                connection.sendall(b"\0")
            return " DEBUG " in podman.logs(name)
        (config / "log4j2.properties").write_text(LOG4J.format(level="DEBUG"))
        wait_until(logs_debug_lines, "the new log level", pause=0.5)
        equal(podman.stop(name), 0, "the exit code")
    test.prove("the installed scripts start weir with a budget that fits, serve the probes and the state, and follow Log4j's file")


@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.seconds(15)
def test_the_start_script_translates_or_refuses_each_setting(test):
    stub, config = test.scratch / "weir", test.scratch / "config"
    stub.write_text('#!/bin/sh\n[ "$1" = server ] || exec /usr/local/bin/weir "$@"\necho "$@" && cat "$2"\n')
    stub.chmod(0o755)
    config.mkdir()
    (config / "log4j2.properties").write_text("rootLogger.level=WARN\nappender.a.layout.type=JsonTemplateLayout\n")
    start = "cat >/tmp/strimzi.properties && /opt/kafka/bin/kafka-server-start.sh /tmp/strimzi.properties"
    with Podman(test) as podman:
        name = start_with_scripts(podman, config, "echo installed; exec sleep infinity", "--network=none", "--memory=2g", "--stop-timeout=0",
                                  f"--volume={stub}:/usr/local/sbin/weir")
        wait_until(lambda: "installed" in podman.logs(name), lambda: podman.logs(name), pause=0.5)
        for properties, variables, code, texts in STARTS:
            options = [f"--env={key}={value}" for key, value in variables.items()]
            done = podman.attempt("exec", "--interactive", *options, name, "sh", "-c", start, stdin=f"process.roles=broker\n{properties}\n")
            output = done.stdout + done.stderr
            wrong = [text for text in texts if (text.removeprefix("!") in output) == text.startswith("!")]
            equal((done.returncode, wrong), (code, []), f"{properties} {variables}:\n{output}")
        (config / "log4j.properties").write_text("log4j.rootLogger=ERROR, CONSOLE\n")
        for removed, level in (("log4j2.properties", "error"), ("log4j.properties", "info")):
            (config / removed).unlink()
            said = podman("exec", "--interactive", name, "sh", "-c", start, stdin="process.roles=broker\n")
            check(f"logging.level={level}" in said, said)
        equal(podman.attempt("exec", "--env=WEIR_ENABLED=no", name, "/opt/weir/check.sh").returncode, 3, "the check of a pod that cannot start")
    test.prove(f"{len(STARTS)} settings of heap, roles, metrics, logging and plug-ins")


@pytest.mark.full
@pytest.mark.root
@pytest.mark.external
def test_the_build_refuses_an_unsuitable_base(test):
    for base, words in ((image(), "name Strimzi's Kafka image"), (with_weir(base_image()), "it already has weir")):
        with pytest.raises(Failed, match=words):
            with_weir(base)
    test.prove("an image that is not Strimzi's, or that has weir, fails the build with the reason")


@pytest.mark.external
def test_log4j_settings_become_log_levels(test):
    cases = {
        "": "info text 0",
        "a.level=WARN\nlog4j.rootLogger=${a.level}, CONSOLE\nlog4j.logger.kafka=TRACE": "warn text 0",
        "log4j.logger.kafka.authorizer.logger=DEBUG, A\nlog4j.appender.A.layout=a.JSONEventLayoutV1": "info,weir::audit=debug json 0",
        "rootLogger.level = WARN\r\nmonitorInterval=30\r\n": "warn text 30",
        "rootLogger = Debug, console\n#rootLogger.level=OFF\n!appender.a.layout.type=JsonLayout": "debug text 0",
        "rootLogger.level=INFO\n  rootLogger.level : ALL\nappender.a.layout.type JsonTemplateLayout": "trace json 0",
        "property.mine=error\nrootLogger.level=${mine}": "error text 0",
        "rootLogger.level=${env:LEVEL}\nmonitorInterval=soon": "info text 0",
        "logger.a.name=kafka\nlogger.a.level=TRACE\nlogger.b.level=FATAL\nlogger.b.name=kafka.authorizer.logger": "info,weir::audit=off text 0",
        "logger.a.name=weir_storage\nlogger.a=DEBUG\nlogger.b.name=weir x\nlogger.b.level=INFO\nlogger.c.name=weir": "info,weir_storage=debug text 0",
    }
    for text, expected in cases.items():
        done = subprocess.run(["awk", "-f", SCRIPTS / "log4j2.awk"], input=text, capture_output=True, text=True, check=True)
        equal(done.stdout.strip(), expected, repr(text))
    test.prove("levels, the format and the reload interval, in each of Log4j's spellings")


@pytest.mark.parametrize("deployment", ["strimzi", ""])
def test_the_loggers_that_the_operator_sets_on_kafka_3_9_are_listed_up_to_a_bound(test, deployment):
    client = Container(test, {"WEIR_DEPLOYMENT": deployment}).wire()

    def listed():
        described = client.call("DescribeConfigs", resources=[{"type": 8, "name": "1", "keys": None}], synonyms=False)
        return {it["name"]: it["value"] for it in described["resources"][0]["configs"]}

    # The operator sets each logger of its file, and gives the root's level to every other that the broker lists.
    wanted = dict.fromkeys(listed(), "WARN") | {
        "kafka": "INFO", "org.apache.zookeeper": "INFO", "kafka.network.RequestChannel$": "WARN", "kafka.server.KafkaApis": "FATAL",
        "state.change.logger": "TRACE", "kafka.authorizer.logger": "INFO"}
    equal((client.alter("1", wanted, kind=8)[0], listed()), (0, wanted), "the error and the levels")
    equal(client.alter("1", {"my.Plugin": "INFO"}, kind=8)[0], 0 if deployment else 40, "the error for a name that Kafka does not have")
    many = {f"kafka.{it:0194}": "INFO" for it in range(250 - bool(deployment))}
    equal([client.alter("1", it, kind=8)[0] for it in (many, {"kafka.more": "INFO"}, {"kafka." + "a" * 195: "INFO"})], [0, 42, 40], "the errors")
    check(many.items() <= listed().items() and "kafka.more" not in listed(), "the list is wrong at its bound")
    test.prove("a second reconciliation finds nothing to change, and the 257th logger is refused")
