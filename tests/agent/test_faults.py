"""A fault at any hook of the agent stops its own part with one line, and neither Kafka nor a client notices it."""

import contextlib
import random
import re
import subprocess
import zipfile

import pytest

from agent import oversized
from agent.test_heap import SMALL, Kafka
from agent.test_sizes import COMPACT, INVALID_RECORD, started
from agent.test_window import Host
from weirtest import agent, batches, brokers, frames, jvm
from weirtest.cluster import JVM, KAFKA_3, MIB, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm
PARTS = {"WINDOW": "window", "TRAFFIC": "requests, heap", "SIZES": "sizes", "CONSUMERS": "consumers", "PRODUCERS": "producers", "GUARD": "guard"}
SOURCE = (brokers.ROOT / "agent/src/main/java/weir/agent/hook/Hook.java").read_text()
FEATURES = dict(re.findall(r"^    (\w+)\(Feature\.(\w+)\)", SOURCE, re.MULTILINE))


def hooks_of(*features):
    return [hook for hook, feature in FEATURES.items() if feature in features]


class Faults:
    def __init__(self, test):
        self.test, self.home = test, test.scratch / "faults"
        self.home.mkdir()
        with zipfile.ZipFile(self.home / "faults.jar", "w") as jar:
            jar.writestr("META-INF/MANIFEST.MF", "Premain-Class: Faults\n")
            jar.write(agent.jar().parent / "tests/Faults.class", "Faults.class")
        self.flag = f"-javaagent:{self.home}/faults.jar={self.home}"

    def inject(self, hook, log, load, moments=("before", "after")):
        """Repeats the load until the hook has failed, and once more."""
        for moment in moments:
            def lines():
                return [line for line in log.read_text().splitlines() if line.startswith("weir-agent: ") and "has waited" not in line]
            known = len(lines())
            (self.home / "next").write_text(f"{hook} {moment}\n")
            (self.home / "next").rename(self.home / "order")
            wait_until(lambda: not (self.home / "order").exists(), lambda: f"{hook} is armed:\n{log.read_text()[-3000:]}")

            def has_failed(known=known):
                load()
                return lines()[known:]
            wait_until(has_failed, f"the load reaches {hook}")
            load()
            fault = f"java.lang.IllegalStateException: injected at {hook} {moment}"
            equal(lines()[known:], [f"weir-agent: {PARTS[FEATURES[hook]]}: failed, and changes nothing: {fault}"], "the agent's lines")
        equal(len(re.findall(f"injected at {hook} ", log.read_text())), len(moments), "the lines that mention the fault")

    def prove(self, hooks):
        check(hooks, "no hook")
        self.test.prove(f"a fault before or after each of these hooks costs one line and no error: {', '.join(hooks)}")


def test_every_feature_has_a_part(test):
    equal(set(FEATURES.values()), set(PARTS), "the features with hooks")
    test.prove(f"the tests below cover all {len(FEATURES)} hooks")


@pytest.mark.seconds(40)
def test_a_brokers_traffic(test):
    faults, hooks = Faults(test), [it for it in hooks_of("TRAFFIC") if it != "REPLICATED"]
    with contextlib.ExitStack() as stack:
        kafka = Kafka(test, stack, KAFKA_3, {"remote.fetch.max.wait.ms": 120_000}, heap="512m",
                      java_options=[*jvm.quick(KAFKA_3), agent.flag("heap=2MiB"), faults.flag])
        batch_bytes = kafka.tier("tiered", 2 * MIB, 1)

        def load():
            # Each exceeds the pool, so some wait while the fault happens.
            for upload in [kafka.produce(it, 3 * MIB) for it in ("TLS", "PLAINTEXT") * 2]:
                upload.result()
            error, *_, records = kafka.client.fetch("tiered", 0, 0, 7 * MIB)
            equal((error, len(records)), (0, batch_bytes), "the error and the size of a remote read")
            equal(kafka.client.offset_for("tiered", 0, 1), (0, 0), "a remote search")
        for hook in hooks:
            faults.inject(hook, kafka.broker.log, load)
    faults.prove(hooks)


@pytest.mark.seconds(20)
def test_a_followers_traffic(test):
    faults = Faults(test)

    def prepare(cluster):
        cluster[2].java_options = [*jvm.quick(KAFKA_3), agent.flag("heap=2MiB"), faults.flag]
    with Cluster(test, [JVM, JVM], KAFKA_3, prepare=prepare, controller_properties={"broker.session.timeout.ms": 120_000}) as cluster:
        topic = cluster.create_topic([[1, 2]], {"min.insync.replicas": 2, "max.message.bytes": 4 * MIB})
        cluster.wait_in_sync(topic)
        client, batch = cluster[1].wire(), batches.build([random.randbytes(3 * MIB)])
        faults.inject("REPLICATED", cluster[2].log, lambda: equal(client.produce(topic, 0, batch)[0], 0, "the error of Produce"))
        check(cluster.compare_replicas(topic), "no identical batch")
    faults.prove(["REPLICATED"])


@pytest.mark.seconds(40)
def test_a_brokers_decoders(test):
    faults, hooks = Faults(test), hooks_of("SIZES")
    headers, keyless = oversized.large_header(b"key", 100), oversized.empty_records(1)
    with started(test, KAFKA_3, agent.flag("heap=64MiB"), faults.flag) as kafka:
        kafka.create("cleaned", COMPACT)
        equal(kafka.produce("plain", SMALL), 0, "the error of Produce")

        def load():
            errors = [kafka.produce(*it) for it in (("recompressed", headers), ("cleaned", oversized.zeros(100)), ("cleaned", keyless))]
            equal(errors, [0, 0, INVALID_RECORD], "the errors of Produce")
            equal(kafka.client.offset_for("recompressed", 0, 1), (0, 0), "a search")
            check(kafka.send(oversized.tags_in_body(1)), "a response is missing")
        for hook in hooks:
            faults.inject(hook, kafka.broker.log, load)
        kafka.compact("cleaned")
        equal(frames.values_of(kafka.client.fetch("plain", 0, 0)[-1]), frames.values_of(SMALL), "the first record")
        check(not kafka.lines("as uncleanable"), kafka.broker.tail())
    faults.prove(hooks)


@pytest.mark.seconds(20)
@pytest.mark.parametrize("version", [KAFKA_3, pytest.param("4.4.0", marks=pytest.mark.full)])
def test_an_applications_clients(test, version):
    faults, hooks, log = Faults(test), hooks_of("CONSUMERS", "PRODUCERS", "GUARD"), test.scratch / "errors"
    server = Weir(test)
    equal(server.wire().create_topic("echo"), 0, "CreateTopics")
    command = [*brokers.DIE_WITH_PARENT, "java", *agent.QUICK, agent.flag("memory=8MiB,hold=5m"), faults.flag, "-cp", f"{jvm.libs(version)}/*",
               brokers.ROOT / "tests/agent/Echo.java", server.bootstrap]
    with subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log.open("w")) as process:
        def load():
            print(file=process.stdin, flush=True)
            line = next((it for it in process.stdout if it.startswith("echoed")), None)
            equal(line, "echoed 300\n", f"the application's line, after {log.read_text()[-2000:]}")
        for hook in hooks:
            faults.inject(hook, log, load)
        process.communicate()
    faults.prove(hooks)


def test_the_window(test):
    faults = Faults(test)
    host = Host(test, 17, agent.flag(), faults.flag, f"-XX:MaxDirectMemorySize={MIB}")

    def load():
        check("OutOfMemoryError" in host("allocate first", 2 * MIB), "the JDK's own error is missing")
        equal(host("write first 1000"), "1000", "the count of a write")
    faults.inject("DIRECT_SHORTAGE", host.errors, load)
    faults.prove(hooks_of("WINDOW"))
