"""The soft limit of Kafka's own consumer: in weir-agent.jar, and as the fallback of weir-consumer.jar."""

import fcntl
import hashlib
import re
import shutil
import socketserver
import subprocess
import threading
import zipfile
from pathlib import Path

import pytest
import snappy

from java.test_consumer import JARS
from java.test_frameworks import relocated_jar
from weirtest import agent, applications, batches, brokers, jvm
from weirtest.cluster import Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir
from weirtest.wire import Wire

pytestmark = pytest.mark.jvm

SOURCES = [Path(__file__).parent / "soft/SoftChecks.java", Path(__file__).parent / "clients/InChildLoader.java"]
LIMIT = "memory=32MiB"
LOG_LINE = "a share of memory=33554432, a soft limit"
SOFT = "weir: the option memory is a soft limit for the consumer "
WARNING = r"WARN .* exceed the soft limit .* set (memory=\d+MiB)"
# The first bytes from each kind of server, and the advice that a client logs.
OTHER_PROTOCOLS = {"tls": (bytes([21, 3, 3, 0, 2, 2, 80]), "set security.protocol"),
                   "http": (b"HTTP/1.1 400 Bad Request\r\n", "check bootstrap.servers"), "ssh": (b"SSH-2.0-any\r\n", "check bootstrap.servers")}
PARTITIONS, BATCHES = 16, 32


def full(*values):
    return pytest.param(*values, marks=pytest.mark.full)


def compiled(name, parts):
    """A directory with one of classes for each part, which is a Java release and sources for kafka-clients 2.8."""
    digest = hashlib.sha256(b"".join(it.read_bytes() for _, sources in parts.values() for it in sources)).hexdigest()[:12]
    home = JARS.with_name(f"{name}-{digest}")
    with open(home.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for part, (release, sources) in parts.items():
            if not (home / part / f"{sources[-1].stem}.class").exists():
                subprocess.run(["javac", *(f"-J{it}" for it in agent.QUICK), "--release", str(release), "-Xlint:-options", "-d", home / part,
                                "-cp", JARS / "kafka-clients-2.8.2.jar", *sources], check=True)
    return home


@pytest.fixture(scope="session")
def classes(weir_jar):
    """The directories of SoftChecks, for Java 8, and of InChildLoader."""
    return compiled("soft", {"checks": (8, SOURCES[:1]), "launcher": (11, SOURCES[1:])})


class Application:
    """One broker, or the `nodes`, with the topics of SoftChecks."""

    def __init__(self, test, classes, nodes=None):
        self.test, self.classes = test, classes
        self.nodes = nodes or [Weir(test, overrides={"group.initial.rebalance.delay.ms": 0})]
        batch, clients = batches.build([bytes(16 << 10)] * 4), [Wire(it.bootstrap) for it in self.nodes]
        equal([clients[0].create_topic("empty"), clients[0].create_topic("backlog", PARTITIONS)], [0, 0], "the errors of CreateTopics")
        for partition in range(PARTITIONS):
            [leader] = wait_until(lambda number=partition: [it for it in clients if it.offset_for("backlog", number, -1)[0] == 0], "a leader")
            equal({leader.produce("backlog", partition, batch)[0] for _ in range(BATCHES)}, {0}, "the errors of Produce")
        for client in clients:
            client.close()

    def jars(self, version):
        return [self.classes / "checks", JARS / f"kafka-clients-{version}.jar", *JARS.glob("slf4j-*.jar")]

    def command(self, release, options, jars, checks, *properties, parent=None):
        """With `parent`, Kafka is in a child of that class loader."""
        path = ":".join(map(str, jars))
        main = ["-Dchecks=SoftChecks", "-cp", self.classes / "launcher", "InChildLoader", parent, path] if parent else ["-cp", path, "SoftChecks"]
        return [*brokers.DIE_WITH_PARENT, agent.java(release), *agent.QUICK, "-XX:MarkSweepDeadRatio=0", "-Xmx1g",
                *options, *main, checks, f"bootstrap.servers={self.nodes[0].bootstrap}", *properties]

    def run(self, *arguments, **options):
        """Takes the arguments of `command`. Returns the log, and the lines that weir prints itself."""
        done = subprocess.run(self.command(*arguments, **options), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * WAIT,
                              check=False)
        check(done.returncode == 0, done.stdout, done.stderr[-2000:])
        for line in done.stdout.splitlines():
            self.test.prove(line.removeprefix("proved: "))
        return done.stderr, [line for line in done.stderr.splitlines() if line.startswith("weir")]


def test_the_policy(test):
    simulate(test, "invariants", *generated(test, test.seed))


def test_the_ratios_of_the_policy_on_fixed_seeds(test):
    """Seed 20305 saturates the network."""
    simulate(test, "ratios", *generated(test, 0), applications.generate(20305))


@pytest.mark.parametrize("seed", [20292, 20322])
def test_consumers_that_start_together_leave_memory_for_each_other(test, seed):
    application = applications.generate(seed)
    equal((application.consumers, application.record_bytes), (50, 200_000), "the application")
    simulate(test, "ratios", application)


def generated(test, first_seed):
    count = 120 if test.full else len(applications.PATTERNS)
    return map(applications.generate, range(first_seed, first_seed + count))


def simulate(test, *arguments):
    classpath = f"{agent.jar().parent}/test-classes:{agent.jar()}"
    test.driver("java", *agent.QUICK, "-ea", "-cp", classpath, "weir.agent.application.consumers.Simulation", *arguments, timeout=500)


@pytest.mark.seconds(10)
@pytest.mark.parametrize(("release", "version", "protocol"), [
    (8, "2.8.2", None), (17, "4.4.0", "consumer"), full(8, "3.9.2", "classic"), full(25, "4.4.0", "classic"),
    *(full(17, version, None) for version in ("3.1.2", "3.3.2", "3.4.0", "3.5.2", "3.6.2", "3.7.0", "3.8.1", "4.0.0", "4.1.0", "4.2.0", "4.3.1"))])
def test_the_limit_is_divided_by_demand(test, classes, release, version, protocol):
    app = Application(test, classes)
    client = app.nodes[0].wire()
    equal(client.create_topic("packed"), 0, "the error of CreateTopics")
    equal(client.produce("packed", 0, batches.build([b"a"] * 100 + [bytes(200_000)] * 120, codec="gzip"))[0], 0, "the error of Produce")
    log, lines = app.run(release, [agent.flag(LIMIT)], app.jars(version), "limited,polls,paused,backlog,minBytes,neighbours",
                         *[f"group.protocol={protocol}"] * bool(protocol))
    check(LOG_LINE in log and not re.search(WARNING, log) and not lines, lines, log[-2000:])


@pytest.mark.parametrize("version", ["3.9.2", full("2.8.2"), full("4.4.0")])
def test_memory_that_is_freed_without_a_poll(test, classes, version):
    app = Application(test, classes)
    client, block = app.nodes[0].wire(), batches.build([bytes(10_000)] * 400, codec="snappy", compress=snappy.compress)
    equal([client.create_topic("block"), client.produce("block", 0, block)[0]], [0, 0], "the errors")
    app.run(17, [agent.flag(LIMIT)], [*app.jars(version), *brokers.INTEROP.glob("kafka-3.9.2/libs/snappy-java-*.jar")], "unsubscribed")


@pytest.mark.full
@pytest.mark.parametrize("version", ["3.9.2", "4.4.0"])
def test_the_queues_of_kafka_streams_are_reported(test, classes, version):
    test.driver("java", *agent.QUICK, agent.flag(LIMIT), "-cp", brokers.INTEROP / f"kafka-{version}/libs/*",
                Path(__file__).parent / "soft/WaitingMerge.java", Application(test, classes).nodes[0].bootstrap, timeout=4 * WAIT)


def test_a_limit_that_cannot_hold_names_one_that_does(test, classes):
    app = Application(test, classes)

    def advice(limit):
        return re.findall(WARNING, app.run(17, [agent.flag(limit)], app.jars("3.9.2"), "overflow")[0])
    [advised] = advice("memory=2MiB")
    equal(advice(advised), [], f"the warnings with {advised}")


@pytest.mark.parametrize(("jar", "version"), [("agent", "3.9.2"), ("consumer", "2.8.2"), full("agent", "4.4.0")])
def test_another_protocol_is_not_read_as_a_size(test, weir_jar, classes, jar, version):
    class Refusal(socketserver.StreamRequestHandler):
        def handle(self):
            request = self.request.recv(4096)
            self.wfile.write(b"".join(greeting for name, (greeting, _) in OTHER_PROTOCOLS.items() if f"to-{name}".encode() in request))

    def unadvised():
        text = log.read_text()
        return [(client, name) for client in ("AdminClient", "Producer", "Consumer") for name, (_, advice) in OTHER_PROTOCOLS.items()
                if not re.search(rf"WARN .*\[{client} clientId=to-{name}.*\n.*{advice}", text)]

    log, path = test.scratch / "errors", [classes / "checks", JARS / f"kafka-clients-{version}.jar", *JARS.glob("slf4j-*.jar")]
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Refusal) as server, log.open("w") as errors:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        command = [*brokers.DIE_WITH_PARENT, "java", *agent.QUICK, "-Xmx64m", agent.flag() if jar == "agent" else f"-javaagent:{weir_jar}",
                   "-cp", ":".join(map(str, path)), "SoftChecks", "connect", f"bootstrap.servers=127.0.0.1:{server.server_address[1]}"]
        try:
            with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=errors):
                wait_until(lambda: not unadvised(), lambda: f"the advice for {unadvised()}: {log.read_text()[-2000:]}", 2 * WAIT)
        finally:
            server.shutdown()
    check("OutOfMemoryError" not in log.read_text())
    test.prove("consumers, producers and admin clients in a heap of 64 MiB name the setting to check on a TLS, an HTTP and an SSH port")


@pytest.mark.full
def test_with_apache_kafkas_broker(test, classes):
    with brokers.shared("kafka-4.4.0", {}, test.scratch / "broker", heap="512m", java_options=jvm.quick("4.4.0")) as broker:
        app = Application(test, classes, [broker])
        for version in ("2.8.2", "3.9.2", "4.4.0"):
            app.run(17, [agent.flag(LIMIT)], app.jars(version), "limited,backlog,minBytes,neighbours")


@pytest.mark.full
def test_each_broker_counts(test, classes):
    with Cluster(test) as cluster:
        app = Application(test, classes, list(cluster.brokers.values()))
        for version in ("2.8.2", "4.4.0"):
            app.run(17, [agent.flag(LIMIT)], app.jars(version), "backlog")


@pytest.mark.full
def test_the_backlog_needs_a_limit(test, classes):
    app = Application(test, classes)
    app.run(17, [agent.flag()], app.jars("3.9.2"), "unchanged,unlimited")


def test_a_relocated_kafka_in_a_loader_that_does_not_see_the_agent(test, classes):
    app = Application(test, classes)
    checks, kafka, *logging = app.jars("3.5.2")
    app.run(17, [agent.flag(LIMIT)], [relocated_jar(test, [checks, kafka], "app/"), *logging], "limited", parent="platform")


@pytest.mark.parametrize(("old", "new"), [(b"createFetchRequest", b"createFetchRequesT"), full(b"nextInLineFetch", b"nextInLineFetcH")],
                         ids=["method", "field"])
def test_an_unrecognized_release_gets_one_line_and_no_change(test, classes, old, new):
    app, fork = Application(test, classes), test.scratch / "fork.jar"
    with zipfile.ZipFile(JARS / "kafka-clients-3.9.2.jar") as source, zipfile.ZipFile(fork, "w") as target:
        for name in source.namelist():
            if "/consumer/internals/" in name:
                target.writestr(name, source.read(name).replace(old, new))
    _, lines = app.run(17, [agent.flag(LIMIT)], [fork, *app.jars("3.9.2")], "unchanged")
    check(len(lines) == 1 and "consumers: failed, and changes nothing: unrecognized class" in lines[0], lines)


@pytest.mark.parametrize("jar", ["agent", "consumer"])
def test_the_property_of_the_native_consumer_is_not_ignored_in_silence(test, weir_jar, classes, jar):
    app, flag = Application(test, classes), agent.flag() if jar == "agent" else f"-javaagent:{weir_jar}"
    _, lines = app.run(17, [flag, "-Dweir.memory=32MiB"], app.jars("2.8.2"), "unchanged")
    check(len(lines) == 1 and "-Dweir.memory does not" in lines[0] and "the agent's option memory" in lines[0], lines)


def test_attach_limits_a_running_consumer_and_detach_ends_that(test, classes):
    app = Application(test, classes)
    with subprocess.Popen(app.command(17, [], app.jars("3.9.2"), "onDemand", "fetch.max.wait.ms=10"), text=True, stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE, stderr=(test.scratch / "errors").open("w")) as process:
        def first_poll():
            print(file=process.stdin, flush=True)
            return int(process.stdout.readline())
        alone = int(process.stdout.readline())
        check("consumers: soft limit of 33554432 bytes" in agent.run("attach", process.pid, LIMIT))
        check(first_poll() < alone / 8)
        equal(agent.rows(agent.run("status", process.pid), "fetched")[0]["consumers"], "1", "the consumers")
        check("consumers: off" in agent.run("detach", process.pid))
        equal(first_poll(), alone, "the records of a fetch")
        process.communicate()
    test.prove("attach lowers the fetches of a running consumer, the status says that the limit is soft, and detach restores them")


@pytest.mark.parametrize(("release", "version", "options", "reason"), [
    (8, "3.9.2", [], "Java before 11"), (17, "3.1.2", [], "kafka-clients 3.1.2 is not supported"),
    (17, "3.4.0", ["-Dweir.tmpdir=/proc"], "-Dweir.tmpdir must name a writable directory"),
    full(8, "2.8.2", [], "Java before 11"), full(8, "3.5.2", [], "Java before 11"),
    full(17, "4.4.0", ["-Dos.name=FreeBSD"], "no native library for FreeBSD")], ids=str)
def test_the_consumers_jar_falls_back_to_the_soft_limit(test, weir_jar, classes, release, version, options, reason):
    app = Application(test, classes)
    log, lines = app.run(release, [f"-javaagent:{weir_jar}={LIMIT}", *options], app.jars(version), "limited,refused")
    lines = [it for it in lines if not it.startswith("weir-agent: window: failed, and changes nothing: unrecognized Java 17 on FreeBSD")]
    check(LOG_LINE in log and lines and all(line.startswith(SOFT) and reason in line for line in lines), lines)


def test_the_advice_for_musl(test, weir_jar, classes):
    """The build's own jar has an empty library, which no loader accepts. The JVM maps a file with the name of musl's loader."""
    app = Application(test, classes)
    musl = shutil.copy(next(Path("/usr/lib").glob("*/libdl.so.2")), test.scratch / "ld-musl-any.so.1")
    command = app.command(17, [f"-javaagent:{weir_jar.parent.with_name(weir_jar.name)}={LIMIT}", "-Dorg.slf4j.simpleLogger.logFile=System.out"],
                          app.jars("4.4.0"), "limited")
    out = test.run(*command, env={"LD_PRELOAD": str(musl)})
    check("is a soft limit: cannot load the native library" in out and "uses musl" in out and "weir.tmpdir" not in out, out[-3000:])
    test.prove("on musl the warning recommends glibc, and the soft limit applies")


def test_the_advice_for_msk_iam(test, weir_jar, classes):
    app = Application(test, classes)
    login = 'sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b";'
    _, lines = app.run(17, [f"-javaagent:{weir_jar}={LIMIT}"], app.jars("3.9.2"), "refused", "security.protocol=SASL_PLAINTEXT",
                       "sasl.mechanism=AWS_MSK_IAM", login)
    check(len(lines) == 1 and lines[0].startswith(SOFT) and "IAMOAuthBearerLoginCallbackHandler" in lines[0], lines)


@pytest.mark.parametrize("first", ["consumer", full("agent")])
def test_both_jars_apply_the_limit_once(test, weir_jar, classes, first):
    app, flags = Application(test, classes), [f"-javaagent:{weir_jar}={LIMIT}", agent.flag(LIMIT)]
    log, lines = app.run(17, [*(flags if first == "consumer" else flags[::-1]), "-Dweir.tmpdir=/proc"], app.jars("3.9.2"), "limited",
                         parent="system")
    check(log.count(LOG_LINE) == 1 and len(lines) == 1 and lines[0].startswith(SOFT), lines, log[-2000:])
