"""The agent's option memory in applications: the producers' part of the limit, the guard, and both jars."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from java.test_consumer import JARS
from java.test_frameworks import relocated_jar
from java.test_soft_limit import compiled, full
from weirtest import agent, batches, brokers
from weirtest.kit import WAIT, check, equal
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm

MIB = 1 << 20
# The backlog is 2.7 times the heap.
HEAP, RECORDS, RECORD_BYTES, BATCH_RECORDS = "-Xmx96m", 27_000, 10_000, 90
WARNING = "weir-agent: the heap is nearly full of something other than fetches"
SERIAL, PARALLEL, G1, Z = (f"-XX:+Use{name}GC" for name in ("Serial", "Parallel", "G1", "Z"))
GIVEN_UP = "weir-agent: the heap has stayed full for"
NO_EXPLICIT, CONCURRENT = "-XX:+DisableExplicitGC", "-XX:+ExplicitGCInvokesConcurrent"


@pytest.fixture(scope="session")
def classes(weir_jar):
    return compiled("memory", {"checks": (8, sorted(Path(__file__).with_name("memory").glob("*.java")))}) / "checks"


class Application:
    """A broker with the topics of Keeping and Producing."""

    def __init__(self, test, classes, records=0):
        self.test, self.classes = test, classes
        self.server = Weir(test, overrides={"group.initial.rebalance.delay.ms": 0})
        client, batch = self.server.wire(), batches.build([bytes(RECORD_BYTES)] * BATCH_RECORDS, codec="lz4")
        equal([client.create_topic("kept", 2), client.create_topic("out", 2)], [0, 0], "the errors of CreateTopics")
        equal({client.produce("kept", partition, batch)[0] for partition in [1] + [0] * (records // BATCH_RECORDS)}, {0}, "the errors of Produce")

    def jars(self, version):
        lz4 = brokers.INTEROP.glob("kafka-4.4.0/libs/lz4-java-*.jar")
        return [self.classes, JARS / f"kafka-clients-{version}.jar", *JARS.glob("slf4j-*.jar"), *lz4]

    def command(self, options, jars, *arguments, release=17):
        return [*brokers.DIE_WITH_PARENT, agent.java(release), "-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *options, "-cp", ":".join(map(str, jars)), *map(str, arguments),
                f"bootstrap.servers={self.server.bootstrap}"]

    def run(self, *arguments, code=0, **options):
        """Takes the arguments of `command`. Returns the output, and the lines that weir prints itself."""
        done = subprocess.run(self.command(*arguments, **options), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * WAIT,
                              check=False)
        check(done.returncode == code, done.stdout, done.stderr[-3000:])
        return done.stdout, [line for line in done.stderr.splitlines() if line.startswith("weir")]

    def keep(self, kind, options, *properties, jar=None, version="3.9.2", release=17, setting="memory=auto,hold=5m"):
        """The figures of Keeping, and the number of the guard's warnings."""
        out, lines = self.run([HEAP, f"-javaagent:{jar or agent.jar()}={setting}", *options], self.jars(version), "Keeping", kind, RECORDS,
                              *properties, release=release)
        figures = json.loads(out)
        check(all(it.startswith((WARNING, GIVEN_UP)) and re.search(r"weir doctor capture --pid \d+", it) for it in lines), lines)
        # The last collection is paid by the time after it.
        paid_ms = figures["forced_ms"][:-1]
        check(sum(paid_ms) <= 0.05 * figures["uptime_ms"], f"the forced collections exceed 5 %: {figures}")
        self.test.prove(f"{kind} with {' '.join(options)}: {figures}")
        return figures, len(lines)


@pytest.mark.seconds(20)
@pytest.mark.parametrize(("release", "version"), [
    (8, "2.8.2"), (17, "4.4.0"), *(full(17, it) for it in ("3.1.2", "3.3.2", "3.5.2", "3.7.0", "3.9.2", "4.0.0", "4.2.0", "4.3.1"))])
def test_producers_share_the_limit(test, classes, release, version):
    app = Application(test, classes)
    out, lines = app.run([SERIAL, agent.flag("memory=4m")], app.jars(version), "Producing", "stalled,idle,pipeline", release=release)
    check(len(lines) == 1 and lines[0].startswith("weir-agent: a producer has waited for the limit of 4194304 bytes"), lines)
    test.prove(out.replace("proved: ", "").strip())


@pytest.mark.parametrize(("release", "version"), [(8, "2.8.2"), full(17, "3.9.2"), (17, "4.4.0")])
def test_small_records_count_with_their_futures(test, classes, release, version):
    app = Application(test, classes)
    # Without these flags, garbage and the threads' allocation buffers would count as live.
    options = [SERIAL, "-XX:MarkSweepDeadRatio=0", "-XX:-UseTLAB", agent.flag("memory=4m")]
    out, _ = app.run(options, app.jars(version), "Producing", "smallRecords", release=release)
    test.prove(out.replace("proved: ", "").strip())


@pytest.mark.parametrize(("release", "version"), [full(8, "2.8.2"), (17, "3.9.2"), full(17, "4.4.0")])
@pytest.mark.parametrize("name", [
    "nonBlocking",
    "callback",
    "forcedClose",
])
def test_the_limit_fails_no_send_that_succeeds_without_it(test, classes, name, release, version):
    app = Application(test, classes)
    out, _ = app.run([SERIAL, agent.flag("memory=4m")], app.jars(version), "Producing", name, release=release)
    test.prove(out.replace("proved: ", "").strip())


def test_a_relocated_producer_under_the_consumers_jar(test, weir_jar, classes):
    app = Application(test, classes)
    checks, kafka, *others = app.jars("3.9.2")
    app.run([SERIAL, f"-javaagent:{weir_jar}=memory=4MB"], [relocated_jar(test, [checks, kafka], "app/"), *others], "Producing", "stalled,pipeline")
    test.prove("weir-consumer.jar limits the producers of a shaded kafka-clients")


@pytest.mark.seconds(10)
@pytest.mark.parametrize("jar", ["agent", full("consumer")])
def test_attach_sets_changes_and_removes_the_limit_of_a_running_producer(test, weir_jar, classes, jar):
    app, copy = Application(test, classes), weir_jar if jar == "consumer" else None
    command = app.command([SERIAL], app.jars("3.9.2"), "Producing", "onDemand", f"buffer.memory={12 * MIB}")
    with subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        def held_mib(line=""):
            print(line, file=process.stdin, flush=True)
            return round(int(process.stdout.readline()) / MIB)
        equal(round(int(process.stdout.readline()) / MIB), 12, "the MiB without the agent")
        status = agent.run("attach", process.pid, "memory=4MiB", copy=copy)
        check(all(it in status for it in ("memory: 4194304 bytes", "consumers: soft limit of 4194304", "producers: sharing", "guard: off")), status)
        equal(status.count("no Kafka broker runs in this JVM"), 1, "the lines about a missing broker")
        equal(held_mib("r"), 4, "the MiB after the attach")
        equal(agent.rows(agent.run("attach", process.pid, "requests=off", copy=copy), "buffered")[0]["producers"], "1", "the producers")
        agent.run("attach", process.pid, "memory=8m", copy=copy)
        equal(held_mib(), 8, "the MiB after the change")
        check("producers: off" in agent.run("attach", process.pid, "memory=auto", copy=copy))
        equal(held_mib(), 12, "the MiB under auto")
        status = agent.run("attach", process.pid, "memory=off", copy=copy)
        check(all(f"{part}: off" in status for part in ("memory", "heap", "consumers", "producers", "guard")), status)
        equal(held_mib(), 12, "the MiB without the limit")
        process.communicate()
    equal(process.returncode, 0, "the exit code")
    test.prove("a producer that existed before the attach shrinks to the limit, grows with it, and regains its buffer.memory")


def test_the_kept_records_need_the_guard(test, classes):
    app = Application(test, classes, RECORDS)
    out, _ = app.run([HEAP, SERIAL, agent.flag("memory=auto"), "-Dstall.ms=1"], app.jars("3.9.2"), "Keeping", "worker", RECORDS, code=3)
    check("OutOfMemoryError" in out, out)
    test.prove("with a limit on fetches alone, the application runs out of memory")


@pytest.mark.seconds(20)
@pytest.mark.parametrize(("release", "version", "protocol", "options"), [
    (8, "2.8.2", None, [PARALLEL, NO_EXPLICIT]), (17, "3.9.2", None, [G1, NO_EXPLICIT]), (17, "4.4.0", "consumer", [G1]),
    full(17, "3.5.2", None, [SERIAL]), full(17, "4.4.0", "classic", [G1, CONCURRENT]), full(17, "3.7.0", None, [PARALLEL]),
    full(25, "4.4.0", "classic", [G1]), full(25, "4.4.0", "classic", [PARALLEL])], ids=str)
def test_an_application_that_keeps_records_catches_up(test, classes, release, version, protocol, options):
    figures, warnings = Application(test, classes, RECORDS).keep(
        "worker", [*options, "-Dstall.ms=2000"], *[f"group.protocol={protocol}"] * bool(protocol), version=version, release=release)
    check(figures["held_ms"] >= 2000 and warnings == 1, figures, warnings)


@pytest.mark.seconds(20)
@pytest.mark.alone
@pytest.mark.parametrize("jar", ["agent", "consumer"])
def test_a_held_consumer_stays_in_its_group(test, weir_jar, classes, jar):
    _, warnings = Application(test, classes, RECORDS).keep("worker", [SERIAL, "-Dstall.ms=9000"], "max.poll.interval.ms=6000",
                                                           jar=weir_jar if jar == "consumer" else None)
    equal(warnings, 1, "the warnings")


@pytest.mark.parametrize(("kind", "collector", "percent", "jar"), [
    ("cache", SERIAL, 85, "agent"), ("cache", G1, 72, "consumer"), ("lateCache", G1, 72, "agent"), ("softCache", G1, 0, "agent"),
    ("batch", G1, 72, "agent"), ("window", SERIAL, 72, "agent"), full("cache", Z, 72, "agent"), full("cache", PARALLEL, 72, "agent"),
    full("lateCache", SERIAL, 72, "consumer"), full("batch", SERIAL, 72, "agent"), full("window", G1, 72, "agent"), full("window", Z, 60, "agent")])
def test_auto_holds_nothing_and_forces_no_collection_in_a_full_heap(test, weir_jar, classes, kind, collector, percent, jar):
    figures, warnings = Application(test, classes, RECORDS).keep(
        kind, [collector, f"-Dpercent={percent}"], jar=weir_jar if jar == "consumer" else None, setting="memory=auto")
    check(figures["held_ms"] == warnings == 0 and not figures["forced_ms"], figures, warnings)


@pytest.mark.seconds(30)
@pytest.mark.parametrize(("kind", "collector"), [("batch", SERIAL), ("window", G1), full("batch", G1), full("window", SERIAL)])
def test_an_application_that_needs_more_records_to_free_any_gets_them(test, classes, kind, collector):
    Application(test, classes, RECORDS).keep(kind, [collector], setting="memory=auto,hold=2s")


@pytest.mark.seconds(15)
@pytest.mark.parametrize(("hold", "expected"), [("2s", [WARNING, GIVEN_UP]), ("off", [])])
def test_a_leak_runs_out_of_memory_as_without_the_agent(test, classes, hold, expected):
    app = Application(test, classes, RECORDS)
    out, lines = app.run([HEAP, SERIAL, agent.flag(f"memory=auto,hold={hold}")], app.jars("3.9.2"), "Keeping", "leak", RECORDS, code=3)
    check("OutOfMemoryError" in out and len(lines) == len(expected) and all(map(str.startswith, lines, expected)), out, lines)
    check(all("weir doctor capture" in it for it in lines), lines)
    test.prove(f"with hold={hold}, a leak ends after {len(lines)} warnings")


@pytest.mark.parametrize("name", ["movedTable", "burstBesideACache"])
def test_under_auto_no_producer_waits(test, classes, name):
    app = Application(test, classes)
    out, lines = app.run([HEAP, G1, agent.flag("memory=auto")], app.jars("3.9.2"), "Producing", name, f"buffer.memory={96 * MIB}")
    equal(lines, [], "the warnings")
    test.prove(out.replace("proved: ", "").strip())


@pytest.mark.seconds(10)
def test_the_status_says_what_is_not_limited(test, classes):
    app = Application(test, classes)
    (test.scratch / "Fetcher.java").write_text("package old.clients.consumer.internals; public class Fetcher {}")
    test.run(*brokers.JAVAC, "-d", ".", "Fetcher.java")
    out, _ = app.run([Z, agent.flag("memory=auto,hold=5m")], [*app.jars("4.4.0"), test.scratch], "Producing", "statusBesideOtherConsumers")
    check(all(it in out for it in ("guard: off, because this collector", "not limited: share consumers", "not limited: the skipped clients")), out)
    test.prove("with ZGC, the guard is off, and a share consumer and an unknown client are listed as not limited")
