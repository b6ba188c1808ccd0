"""Unchanged programs with the agent: Kafka's console consumer, Spring Kafka, a Connect sink and Kafka Streams."""

import contextlib
import json
import re
import shutil
import subprocess
import urllib.request

import pytest

from java.launcher import SOURCES, Launcher
from weirtest import batches, brokers, frames, logins
from weirtest.certificates import PASSWORD, Authority
from weirtest.kit import WAIT, check, equal, lines_of, wait_until
from weirtest.session import PROPERTIES, ask, is_settled
from weirtest.weir import Weir, read_all, topic_of

pytestmark = pytest.mark.jvm

MIB = 1 << 20
CONSOLE_CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
STRINGS = "org.apache.kafka.connect.storage.StringConverter"
PARTITIONS = 4


class Deployment:
    """weir with a topic. `client` has the properties of its clients: for plaintext, or for SASL_SSL with the mechanism `security`."""

    def __init__(self, test, security="plaintext", overrides=PROPERTIES, prefix="t"):
        self.test, self.security = test, security
        if security == "plaintext":
            self.server = Weir(test, overrides=overrides)
            self.client = {"bootstrap.servers": self.server.bootstrap}
        else:
            authority = Authority(test.scratch)
            secured = logins.Secured(test, identity=authority.issue("broker"))
            self.server = secured.weir(overrides)
            self.client = dict(line.split("=", 1) for line in secured.client(security).read_text().splitlines())
            if security == "PLAIN":
                self.client |= {"ssl.truststore.type": "JKS", "ssl.truststore.location": authority.truststore("JKS"),
                                "ssl.truststore.password": PASSWORD}
        self.topic, self.values = topic_of(test, self.server, prefix, PARTITIONS), []

    def append(self, partition, batch):
        with contextlib.closing(frames.Client(self.server.bootstrap)) as client:
            equal(client.produce({(self.topic, partition): batch})[self.topic, partition][0], 0, "the error of Produce")

    def produce(self, count):
        """Adds `count` values to each partition, with a codec of its own."""
        for partition, codec in enumerate(("none", "gzip", "lz4", "zstd")):
            values = [f"{partition} {len(self.values) + number:06}" for number in range(count)]
            self.append(partition, batches.build([value.encode() for value in values], codec=codec))
            self.values += values

    def file(self, name, properties):
        return logins.write_properties(self.test.scratch / f"{name}.properties", self.client | properties)

    def check_read(self, lines):
        """Every value once, and each partition in order."""
        equal(sorted(lines, key=lambda line: line[0]), sorted(self.values), "the values")

    def committed(self, group):
        return sum(ask(self.server, lambda client, it=it: client.committed(group, self.topic, it))[1] for it in range(PARTITIONS))


def full(*values):
    return pytest.param(*values, marks=pytest.mark.full)


@pytest.mark.seconds(15)
@pytest.mark.parametrize(("version", "protocol", "security"), [
    ("3.9.2", "classic", "SCRAM-SHA-512"), full("4.4.0", "classic", "plaintext"), full("4.4.0", "consumer", "PLAIN")])
def test_console_consumer(test, weir_jar, version, protocol, security):
    deployment, launcher, lines = Deployment(test, security), Launcher(test, weir_jar), []
    config = deployment.file("consumer", {"group.protocol": protocol, "buffer.memory": 16 * MIB})
    deployment.produce(250)
    # The tool commits what it printed, not all that its last poll returned.
    for count in (333, 667):
        lines += test.run(*launcher.command(version, "64m", ["-XX:+BytecodeVerificationRemote"]), CONSOLE_CONSUMER, "--bootstrap-server",
                          deployment.client["bootstrap.servers"], "--command-config" if version >= "4" else "--consumer.config", config,
                          "--topic", deployment.topic, "--group", "console", "--from-beginning", "--max-messages", count).splitlines()
        equal(deployment.committed("console"), len(lines), "the committed offsets")
    deployment.check_read(lines)
    launcher.check_consumer()
    test.prove(f"two runs of the console consumer {version} in one group read {len(lines)} records once and in order ({security})")


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_the_jar_of_a_clone_works_without_it(test):
    clone = test.scratch / "clone"
    test.run("git", "clone", "--quiet", "--depth=1", brokers.ROOT.as_uri(), clone)
    test.run("mvn", "--batch-mode", "-f", "bindings/java", "package", cwd=clone, timeout=3000)
    jar = (clone / "bindings/java/target/weir-consumer.jar").rename(test.scratch / "weir-consumer.jar")
    shutil.rmtree(clone)
    test_console_consumer(test, jar, "4.4.0", "classic", "plaintext")


@pytest.mark.seconds(15)
@pytest.mark.parametrize("consumer", ["weir", full("stock")])
def test_console_consumer_reads_600_mib_in_a_heap_of_64_mib(test, weir_jar, consumer):
    deployment, launcher = Deployment(test), Launcher(test, weir_jar if consumer == "weir" else None)
    values = [bytes([letter]) * (MIB // 2) for letter in b"abcdefghijklmnopqrstuvwxy"]
    batch, rounds = batches.build(values, codec="zstd"), 48
    for number in range(rounds):
        deployment.append(number % PARTITIONS, batch)
    count, log = rounds * len(values), test.scratch / "consumer.log"
    with open(log, "wb") as errors:
        process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *launcher.command("4.4.0", "64m"), CONSOLE_CONSUMER, "--bootstrap-server",
                                    deployment.server.bootstrap, "--topic", deployment.topic, "--from-beginning", "--max-messages", str(count)],
                                   stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, bufsize=MIB)
    expected = {value[:1]: value + b"\n" for value in values}
    intact = [line[:1] for line in process.stdout if line == expected.get(line[:1])]
    process.wait(WAIT)
    launcher.check_consumer()
    if consumer == "stock":
        check(len(intact) < count and "OutOfMemoryError" in log.read_text(), f"the stock consumer read {len(intact)} records")
        test.prove(f"the stock consumer runs out of memory after {len(intact)} of {count} records")
    else:
        equal((process.returncode, sorted(intact)), (0, sorted([*expected] * rounds)), "the exit code and the intact records")
        test.prove(f"{count // 2} MiB of records, stored in {rounds * len(batch) // 1000} kB, pass through a heap of 64 MiB")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.parametrize(("spring", "version", "protocol", "security"), [
    ("3.3.16", "3.9.2", "classic", "plaintext"), ("4.1.3", "4.4.0", "consumer", "SCRAM-SHA-256")])
def test_spring_kafka(test, weir_jar, spring, version, protocol, security):
    deployment, launcher = Deployment(test, security), Launcher(test, weir_jar)
    config = deployment.file("consumer", {"group.id": "spring", "group.protocol": protocol, "auto.offset.reset": "earliest"})
    deployment.produce(500)
    command = launcher.command(version, jars=f"spring-{spring}")
    test.run(*brokers.JAVAC, "-d", "classes", "-cp", command[-1], SOURCES / "SpringListener.java")
    command[-1] += ":classes"
    output = test.run(*command, "SpringListener", config, deployment.topic, len(deployment.values))
    deployment.check_read(re.findall(r"^accepted (.*)", output, re.MULTILINE))
    equal(deployment.committed("spring"), len(deployment.values), "the committed offsets")
    launcher.check_consumer()
    test.prove(f"Spring Kafka {spring}: two listeners read {len(deployment.values)} records once and in order, across 20 retries ({security})")


@pytest.mark.full
@pytest.mark.seconds(60)
@pytest.mark.parametrize(("version", "mode", "security"), [("4.3.1", "Distributed", "PLAIN"), ("3.9.2", "Standalone", "plaintext")])
def test_connect_sink(test, weir_jar, version, mode, security):
    """A distributed worker also reads its three internal topics with weir's consumer."""
    deployment, launcher, sink = Deployment(test, security), Launcher(test, weir_jar), test.scratch / "out.txt"
    address = f"http://127.0.0.1:{brokers.free_port()}"
    worker = {"listeners": address, "plugin.discovery": "service_load", "key.converter": STRINGS, "value.converter": STRINGS,
              "offset.flush.interval.ms": 200, "consumer.buffer.memory": 16 * MIB,
              **{f"consumer.{name}": value for name, value in deployment.client.items()}}
    if mode == "Standalone":
        worker["offset.storage.file.filename"] = test.scratch / "offsets"
    else:
        worker |= {"group.id": "workers", "scheduled.rebalance.max.delay.ms": 0}
        for kind in ("config", "offset", "status"):
            worker |= {f"{kind}.storage.topic": kind, f"{kind}.storage.replication.factor": 1}
    connector = {"name": "sink", "connector.class": "FileStreamSink", "file": str(sink), "topics": deployment.topic}
    files = [deployment.file("worker", worker), *[logins.write_properties(test.scratch / "sink.properties", connector)] * (mode == "Standalone")]

    def run(is_first):
        deployment.produce(250)
        process = test.spawn(*launcher.command(version, part="connect"), f"org.apache.kafka.connect.cli.Connect{mode}", *files)
        lines_of(process)

        def waiting(condition):
            check(process.poll() is None, f"the worker ended with {process.returncode}")
            return condition
        if is_first and mode == "Distributed":
            wait_until(lambda: waiting(put(f"{address}/connectors/sink/config", connector)), "the worker accepts the connector", 300, pause=0.5)
        wait_until(lambda: waiting(sink.exists() and sink.read_text().count("\n") >= len(deployment.values)), "all lines in the file", 300, pause=0.2)
        process.terminate()
        process.wait(WAIT)
        equal(deployment.committed("connect-sink"), len(deployment.values), "the committed offsets")
    run(is_first=True)
    run(is_first=False)
    deployment.check_read(sink.read_text().splitlines())
    launcher.check_consumer()
    test.prove(f"Connect{mode} {version}: the file sink writes {len(deployment.values)} lines once and in order, across a restart ({security})")


def put(url, document):
    request = urllib.request.Request(url, json.dumps(document).encode(), {"Content-Type": "application/json"}, method="PUT")
    try:
        with urllib.request.urlopen(request, timeout=WAIT):
            return True
    except OSError as error:
        check(getattr(error, "code", None) != 400, f"PUT {url}: {error}")
        return False


class WordCount:
    """A Streams application with two threads and exactly_once_v2, on a deployment's topic."""

    def __init__(self, deployment, launcher, version, properties):
        self.deployment, self.launcher, self.version = deployment, launcher, version
        self.sink = topic_of(deployment.test, deployment.server)
        self.config = deployment.file("streams", {"consumer.buffer.memory": 16 * MIB, **properties})

    def command(self, state, wanted):
        options = ["-Dprocessing.guarantee=exactly_once_v2", f"-Dstreams.config={self.config}"]
        return [*self.launcher.command(self.version, options=options), brokers.JAVA / "WordCount.java", self.deployment.client["bootstrap.servers"],
                "app", self.deployment.topic, self.sink, self.deployment.test.scratch / state, wanted]

    def send_100(self):
        for partition in range(PARTITIONS):
            self.deployment.append(partition, batches.build([b"fox"] * (100 // PARTITIONS)))

    def counts(self):
        return [int.from_bytes(value, "big") for _, value in read_all(self.deployment.server, self.sink, committed=True)]

    def start_and_count_100(self):
        """The program runs until it has counted the word "end"."""
        self.send_100()
        process = self.deployment.test.spawn(*self.command("first", "end=1"))
        wait_until(lambda: check(process.poll() is None, "Streams ended") or self.counts()[-1:] == [100], "the first counts", 300, pause=0.5)
        return process

    def check_ends_at(self, total):
        server = self.deployment.server
        wait_until(lambda: is_settled(server, self.sink), "no open transaction")
        counts = self.counts()
        equal((counts[-1:], counts), ([total], sorted(set(counts))), "the counts")
        wait_until(lambda: self.deployment.committed("app") == total, "the offsets are committed")
        check(server.metric("weir_transactions_committed_total") > 0, "Streams used no transaction")
        self.launcher.check_consumer()


@pytest.mark.seconds(15)
def test_streams(test, weir_jar):
    """Streams brings its own assignor, with user data, and commits with the consumer's group metadata."""
    patient = {"consumer.session.timeout.ms": WAIT * 1000, "producer.transaction.timeout.ms": WAIT * 1000}
    app = WordCount(Deployment(test), Launcher(test, weir_jar), "4.4.0", patient)
    process = app.start_and_count_100()
    app.check_ends_at(100)
    app.deployment.append(0, batches.build([b"end"]))
    equal(process.wait(2 * WAIT), 0, "the exit code")
    test.prove("Streams 4.4.0, exactly_once_v2: a word count on two threads is exact")


@pytest.mark.full
@pytest.mark.seconds(60)
@pytest.mark.parametrize(("version", "security"), [("4.4.0", "SCRAM-SHA-512"), ("3.9.2", "plaintext")])
def test_streams_across_kill_9(test, weir_jar, version, security):
    app = WordCount(Deployment(test, security), Launcher(test, weir_jar), version, {})
    process = app.start_and_count_100()
    app.send_100()
    process.kill()
    process.wait()
    app.send_100()
    restored = int(test.run(*app.command("second", "fox=300")).split()[-1])
    app.check_ends_at(300)
    check(restored > 0, "the second run restored nothing from the changelog")
    test.prove(f"Streams {version}, exactly_once_v2: a word count on two threads is exact across kill -9 and a restored store ({security})")
