"""What frameworks need beyond the consumer's interface: virtual threads, health checks, reflection and relocated classes."""

import os
import re
import struct
import subprocess
import urllib.error
import urllib.request
import zipfile
from pathlib import Path

import pytest

from java import test_consumer
from java.launcher import ACCEPTANCE, Launcher
from java.test_applications import Deployment
from java.test_consumer import AS_IN_KAFKA, BROKER, JARS, broker, class_path, falls_back, java
from weirtest import batches, brokers, logins
from weirtest.kit import WAIT, check, equal, lines_of, wait_until
from weirtest.session import PROPERTIES, ask

pytestmark = pytest.mark.jvm
classes = test_consumer.classes

SOURCES = Path(__file__).parent / "frameworks"
FLINK_PREFIX = "org/apache/flink/kafka/shaded/"
ONE_CARRIER = ["-Djdk.virtualThreadScheduler.parallelism=1", "-Djdk.virtualThreadScheduler.maxPoolSize=1"]
STOCK_TOO = pytest.mark.parametrize("consumer", ["weir", pytest.param("stock", marks=pytest.mark.full)])


def deploy(test, count=5):
    """A broker with `count` uncompressed records in partition 0."""
    deployment = Deployment(test, overrides=PROPERTIES | {"group.initial.rebalance.delay.ms": 0})
    deployment.values = [f"0 {number}" for number in range(count)]
    deployment.append(0, batches.build([value.encode() for value in deployment.values]))
    return deployment


def compiled(test, command, name):
    """`command`, which ends with a class path, continued to run one of the programs in SOURCES."""
    test.run(*brokers.JAVAC, "-d", "classes", "-cp", command[-1], SOURCES / f"{name}.java")
    return [*command[:-1], f"{command[-1]}:classes", name]


def follows_the_broker(server, is_up, is_down):
    wait_until(is_up, "UP with a broker", 3 * WAIT)
    server.kill()
    wait_until(is_down, "DOWN without a broker")
    server.start()
    wait_until(is_up, "UP once the broker is back")


def accepted(output):
    return sorted(re.findall(r"^accepted (.*)", output, re.MULTILINE))


def test_blocking_calls_park_a_virtual_thread(test, weir_jar, classes):
    deployment = deploy(test)
    command = java(*ONE_CARRIER, f"-javaagent:{weir_jar}", "-cp", class_path(classes, "4.4.0"), "Observed")
    test.driver(*command, "virtualThreads", deployment.file("consumer", {}), deployment.topic, 5, timeout=500)


@pytest.mark.full
def test_spring_listeners_on_virtual_threads(test, weir_jar):
    deployment, launcher = deploy(test), Launcher(test, weir_jar)
    command = compiled(test, launcher.command("3.9.2", options=ONE_CARRIER, jars="spring-3.3.16"), "SpringVirtual")
    out = test.run("java", *command[1:], deployment.server.bootstrap, deployment.topic, 5, timeout=500)
    check("another virtual thread ran; clients 3" in out, out)
    launcher.check_consumer()
    test.prove("three Spring listeners and another task share one carrier")


@STOCK_TOO
@pytest.mark.parametrize("version", ["3.9.2", pytest.param("3.4.0", marks=pytest.mark.full)])
def test_what_health_checks_read(test, weir_jar, classes, consumer, version):
    """Quarkus reads connection-count, and Camel asks the delegate's field `client`. Kafka's consumer notices an outage only in a call."""
    deployment, agent = deploy(test), [f"-javaagent:{weir_jar}"] * (consumer == "weir")
    deployment.server.stop()
    command = java(*agent, "-cp", class_path(classes, version), "Observed", level="off")
    seen = lines_of(test.spawn(*command, "health", deployment.file("consumer", {}), deployment.topic, 0))
    equal(wait_until(lambda: seen[:1], "the first state"), ["member DOWN/DOWN, idle DOWN/DOWN"], "the state before there is a broker")
    deployment.server.start()
    wait_until(lambda: seen[-1] == "member UP/UP, idle UP/UP", lambda: f"both are connected: {seen}")
    down = "member DOWN/DOWN" + ", idle DOWN/DOWN" * len(agent)
    follows_the_broker(deployment.server, lambda: seen[-1].startswith("member UP/UP"), lambda: seen[-1].startswith(down))
    test.prove(f"connection-count and hasReadyNodes follow the broker ({consumer})")


@pytest.mark.full
@pytest.mark.parametrize("consumer", ["weir", "stock"])
def test_spring_health(test, weir_jar, consumer):
    deployment, launcher = deploy(test), Launcher(test, weir_jar if consumer == "weir" else None)
    command = compiled(test, launcher.command("3.9.2", jars="spring-3.3.16"), "SpringHealth")
    seen = lines_of(test.spawn(*command, deployment.server.bootstrap, deployment.topic))
    follows_the_broker(deployment.server, lambda: seen[-1:] == ["running UP"], lambda: seen[-1:] == ["running DOWN"])
    # Spring's logging also writes to standard output.
    equal([line for line in seen if line.startswith(("stopped", "not responsive"))], [], "the container's bad states")
    launcher.check_consumer()
    test.prove(f"a Spring container with {launcher} runs through an outage, which its metrics show")


@pytest.mark.full
@pytest.mark.parametrize("consumer", ["weir", "stock"])
def test_vertx_closes_during_a_commit(test, weir_jar, consumer):
    deployment, launcher, rounds = deploy(test), Launcher(test, weir_jar if consumer == "weir" else None), 100
    command = compiled(test, launcher.command("3.9.2", jars="vertx"), "VertxClose")
    orderly, late = test.run(*command, deployment.server.bootstrap, deployment.topic, rounds, timeout=900).splitlines()[-2:]
    equal(orderly, f"no late commit {{closed={rounds}}}", "the outcomes")
    check(re.fullmatch(r"late commits \{(closed=\d+, )?dropped=\d+}", late), late)
    launcher.check_consumer()
    test.prove(f"with {launcher}, Vert.x's close never completes only if the application commits after it: {late}")


@pytest.mark.full
@pytest.mark.parametrize("consumer", ["weir", "stock"])
def test_camel_health(test, weir_jar, consumer):
    deployment, launcher = deploy(test), Launcher(test, weir_jar if consumer == "weir" else None)
    command = compiled(test, launcher.command("3.9.2", jars="camel"), "CamelHealth")
    seen = lines_of(test.spawn(*command, deployment.server.bootstrap, deployment.topic))
    follows_the_broker(deployment.server, lambda: seen[-1:] == ["UP"], lambda: seen[-1:] == ["DOWN"])
    launcher.check_consumer()
    test.prove(f"Camel's health check follows the broker with {launcher}")


@pytest.mark.full
@pytest.mark.parametrize("consumer", ["weir", "stock"])
def test_quarkus_health(test, weir_jar, consumer):
    deployment, launcher, port = deploy(test), Launcher(test, weir_jar if consumer == "weir" else None), brokers.free_port()
    options = ["-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", f"-Dkafka.bootstrap.servers={deployment.server.bootstrap}",
               "-Dmp.messaging.incoming.input.connector=smallrye-kafka", f"-Dmp.messaging.incoming.input.topic={deployment.topic}"]
    command = launcher.command("3.9.2", options=options)[:-2]
    lines_of(test.spawn(*command, "-jar", ACCEPTANCE / "quarkus/target/quarkus-app/quarkus-run.jar"))

    def status(probe):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/q/health/{probe}", timeout=WAIT) as response:
                return response.status
        except OSError as error:
            return error.code if isinstance(error, urllib.error.HTTPError) else None
    follows_the_broker(deployment.server, lambda: status("ready") == status("started") == 200, lambda: status("ready") == status("started") == 503)
    launcher.check_consumer()
    test.prove(f"Quarkus's readiness and startup probes follow the broker with {launcher}")


@STOCK_TOO
def test_parallel_consumer(test, weir_jar, consumer):
    deployment, launcher = deploy(test), Launcher(test, weir_jar if consumer == "weir" else None)
    command = compiled(test, launcher.command("3.9.2", jars="parallel-consumer"), "ParallelCheck")
    out = test.run(*command, deployment.server.bootstrap, deployment.topic, 5, timeout=500)
    check("refused Consumer auto commit must be disabled" in out, out)
    committed = ask(deployment.server, lambda client: client.committed("parallel", deployment.topic, 0))[1]
    equal((accepted(out), committed), (deployment.values, 5), "the values and the committed offset")
    launcher.check_consumer()
    test.prove(f"the Parallel Consumer reads with {launcher}, and sees whether it commits automatically")


@pytest.mark.full
@pytest.mark.parametrize("consumer", ["weir", "stock"])
def test_parallel_consumer_on_an_old_release_through_an_outage(test, weir_jar, consumer):
    deployment, agent = deploy(test), [f"-javaagent:{weir_jar}", "-Dweir.buffer.memory=16777216"] * (consumer == "weir")
    path = f"{JARS}/kafka-clients-3.4.0.jar:{JARS}/slf4j-api-1.7.36.jar:{ACCEPTANCE}/parallel-consumer/libs/*"
    command = compiled(test, ["java", *brokers.QUICK, *agent, "-cp", path], "ParallelCheck")
    process = test.spawn(*command, deployment.server.bootstrap, deployment.topic, 6)
    seen = lines_of(process)
    wait_until(lambda: ask(deployment.server, lambda client: client.committed("parallel", deployment.topic, 0))[1] == 5, lambda: f"a commit: {seen}")

    def state():
        return [line for line in seen if not line.startswith("accepted")][-1]
    follows_the_broker(deployment.server, lambda: state() == "running UP", lambda: state() == "running DOWN")
    deployment.append(0, batches.build([b"0 5"]))
    equal((process.wait(WAIT), accepted("\n".join(seen))), (0, [*deployment.values, "0 5"]), "the exit code and the values")
    check(seen[0].startswith("refused Consumer auto commit must be disabled") and not any(it.startswith("failed") for it in seen), seen)
    test.prove(f"on kafka-clients 3.4.0, the Parallel Consumer checks for automatic commits and runs through an outage ({consumer})")


def relocate_class(file, prefix, packages):
    """What a shading tool does to a class file: it puts `prefix` before `packages` in all names and strings."""
    sizes = {3: 4, 4: 4, 5: 8, 6: 8, 7: 2, 8: 2, 9: 4, 10: 4, 11: 4, 12: 4, 15: 3, 16: 2, 17: 4, 18: 4, 19: 2, 20: 2}
    parts, at, left = [file[:10]], 10, int.from_bytes(file[8:10], "big") - 1
    while left:
        tag = file[at]
        end = at + 1 + (2 + int.from_bytes(file[at + 1:at + 3], "big") if tag == 1 else sizes[tag])
        if tag == 1:
            text = file[at + 3:end]
            for package in packages:
                for separator in "/.":
                    text = text.replace(package.replace("/", separator).encode(), (prefix + package).replace("/", separator).encode())
            parts.append(struct.pack(">BH", 1, len(text)) + text)
        else:
            parts.append(file[at:end])
        at, left = end, left - 1 - (tag in (5, 6))
    return b"".join([*parts, file[at:]])


def relocated_jar(test, sources, prefix, packages=("org/apache/kafka/",)):
    """One jar with the classes of the directories and jars `sources`. Like Flink's, it lacks Kafka's version file."""
    jar = test.scratch / f"{test.name('relocated')}.jar"
    with zipfile.ZipFile(jar, "w") as target:
        for source in sources:
            if source.is_dir():
                files = {path.name: path.read_bytes() for path in source.glob("*.class")}
            else:
                with zipfile.ZipFile(source) as archive:
                    files = {name: archive.read(name) for name in archive.namelist() if name.endswith(".class")}
            for name, file in files.items():
                target.writestr(prefix * name.startswith(packages) + name, relocate_class(file, prefix, packages))
    return jar


def with_flinks_kafka(test, classes):
    connector, = (ACCEPTANCE / "flink-connector/libs").glob("*.jar")
    return ":".join(map(str, [relocated_jar(test, [classes / "checks"], FLINK_PREFIX), connector, *JARS.glob("slf4j-*.jar")]))


def test_flinks_relocated_kafka(test, weir_jar, classes):
    """Another release is on the class path, with a version file that is not that of the relocated one."""
    path = f"{with_flinks_kafka(test, classes)}:{JARS / 'kafka-clients-4.4.0.jar'}"
    secured = logins.Secured(test)
    secured.weir(BROKER)
    login = logins.jaas("PLAIN", username="alice", password=logins.PASSWORD)
    test.driver(*java(f"-javaagent:{weir_jar}", "-cp", path, "Checks"), "produce,records,callbacks,metrics,limits", f"bootstrap.servers={secured.address}",
                "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", f"sasl.jaas.config={FLINK_PREFIX.replace('/', '.')}{login}", timeout=500)


@pytest.mark.parametrize("parent", ["platform", pytest.param("system", marks=pytest.mark.full)])
def test_a_relocated_kafka_in_a_child_loader_falls_back(test, weir_jar, classes, parent):
    command = java(f"-javaagent:{weir_jar}", "-cp", classes / "launcher", "InChildLoader", parent, with_flinks_kafka(test, classes))
    arguments = ["choice", "security.protocol=SSL", "ssl.engine.factory.class=Checks$Engines"]
    falls_back(test, "ssl.engine.factory.class", *command, *arguments, refusal=FLINK_PREFIX.replace("/", ".") + test_consumer.REFUSAL)


@pytest.mark.full
@pytest.mark.parametrize("version", ["3.3.2", "3.4.0", "3.5.2", "3.6.2", "3.7.0", "3.8.1", "4.0.0", "4.1.0", "4.3.1", "4.4.0"])
def test_each_release_relocated_with_its_logging(test, weir_jar, classes, version):
    sources = [classes / "checks", JARS / f"kafka-clients-{version}.jar", *JARS.glob("slf4j-*.jar")]
    command = java(f"-javaagent:{weir_jar}", "-cp", relocated_jar(test, sources, "app/", ("org/apache/kafka/", "org/slf4j/")), "Checks")
    command = [str(part).replace("-Dorg.slf4j.", "-Dapp.org.slf4j.") for part in command]
    if version == "3.3.2":
        falls_back(test, "kafka-clients before 3.4 is not supported", *command, "choice", refusal="app." + test_consumer.REFUSAL)
    else:
        test.driver(*command, AS_IN_KAFKA + ",clusterListener,limits", broker(test), timeout=500)


@pytest.mark.full
@pytest.mark.seconds(60)
def test_flink_sql(test, weir_jar):
    deployment = deploy(test)
    path = f"{ACCEPTANCE}/flink/libs/*:{ACCEPTANCE}/flink-connector/libs/*"
    command = compiled(test, ["java", *brokers.QUICK, "-Xmx1g", f"-javaagent:{weir_jar}", "-Dweir.buffer.memory=16777216", "-cp", path], "FlinkSql")
    services = test.scratch / "classes/META-INF/services"
    services.mkdir(parents=True)
    (services / "org.apache.flink.metrics.reporter.MetricReporterFactory").write_text("FlinkSql")
    seen = lines_of(test.spawn(*command, deployment.server.bootstrap, deployment.topic, 6))

    def is_healthy_and(connection):
        return [line for line in seen if line.startswith("state ")][-1:] == [f"state pending 0, restarts 0, {connection}"]
    follows_the_broker(deployment.server, lambda: is_healthy_and("UP"), lambda: is_healthy_and("DOWN"))
    deployment.append(0, batches.build([b"0 5"]))
    wait_until(lambda: "limit 16777216" in seen, lambda: f"the limit: {seen}")
    equal(accepted("\n".join(seen)), [*deployment.values, "0 5"], "the values")
    test.prove("a Flink SQL query reads with weir's consumer and its limit through an outage, and Flink's metrics have the lag and the connections")


@pytest.mark.parametrize(("version", "scenario", "limit", "expected"), [
    ("4.4.0", "share", "weir.buffer.memory", "-Dweir.buffer.memory does not apply to org.apache.kafka.clients.consumer.KafkaShareConsumer"),
    ("3.3.2", "create", "weir.memory", "-Dweir.memory does not apply to the consumer c, so its memory is not bounded without the agent's"),
    ("4.4.0", "late", "unrelated", "-Dweir.memory=8MiB does not apply to the consumers that exist already (1)"),
    pytest.param("4.4.0", "share", "unrelated", None, marks=pytest.mark.full)])
def test_a_consumer_that_escapes_the_limit_is_reported(test, weir_jar, classes, version, scenario, limit, expected):
    config = deploy(test).file("consumer", {"client.id": "c"})
    command = java(f"-javaagent:{weir_jar}", f"-D{limit}=33554432", "-cp", class_path(classes, version), "Observed", scenario, config, "t", "0", level="off")
    errors = subprocess.run([os.fspath(part) for part in command], capture_output=True, text=True, timeout=500, check=True).stderr
    reports = [line for line in errors.splitlines() if line.startswith("weir: ")]
    check(len(reports) == bool(expected) and all(expected in line for line in reports), errors)
    test.prove(f"with logging off, standard error has {reports}")
