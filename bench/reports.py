#!/usr/bin/env python3
"""Rebuilds public reports of a full heap on Kafka 3.9.2, in applications and in brokers, and says how each run ends.

A run without options fails, and leaves its dump and log for `weir doctor`."""

import argparse
import contextlib
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from weirtest import agent, brokers, measure
from weirtest.encrypted import Listeners
from weirtest.weir import value_of

KAFKA, SOURCES = "kafka-3.9.2", Path(__file__).resolve().parent / "reported"
BROKER_HEAP, TIMEOUT_S = "64m", 900
FIRST_COMPILER = "-XX:TieredStopAtLevel=1"
DUMP_AND_EXIT = ["-XX:+ExitOnOutOfMemoryError", "-XX:+HeapDumpOnOutOfMemoryError", "-XX:HeapDumpPath=heap.hprof"]


class Backlog(NamedTuple):
    topic: str
    records: int
    # Without a size, the application produces the records itself.
    record_bytes: int = 0
    partitions: int = 6


class Application(NamedTuple):
    source: str
    # What the report or its discussion gives as the cause.
    cause: str
    backlog: Backlog
    heap: str = "128m"
    # The broker is stopped for so long when the application starts.
    outage_s: int = 0


class Load(NamedTuple):
    source: str
    cause: str
    has_tls_port: bool = False


LARGE, SMALL, WIDE = Backlog("large", 60_000, 4000), Backlog("small", 3_000_000, 20), Backlog("wide", 60_000, 4000, partitions=60)
# Each name is a main class in SOURCES.
APPLICATIONS = {
    "LargePayload": Application("spring-projects/spring-kafka 1898", "To log one refused record, Spring converts each of its bytes to a string.",
                                Backlog("documents", 200)),
    "ReactorReceiver": Application("reactor/reactor-kafka 183", "The receiver prefetches whole polls, although its subscriber is slow.", LARGE),
    "FilteredListener": Application("spring-projects/spring-kafka 4306", "The observation of a filtered record is never stopped, so its timer keeps it.",
                                    SMALL, heap="48m"),
    "TopicReplay": Application("smallrye/smallrye-reactive-messaging 1377", "The source never pauses, so its queue of polled records grows.", LARGE),
    "DeadLetters": Application("quarkiverse/quarkus-kafka-streams-processor 259", "Each rebalance creates producers that are never closed.", WIDE),
    "Denormalizer": Application("jwplayer/southpaw 31", "A list keeps the futures of completed sends until a rare flush.", SMALL),
    "MetricsReporter": Application("hengyunabc/metrics-kafka 6", "Reports fill an executor's queue while the broker is unavailable.",
                                   Backlog("metrics", 2000), outage_s=25),
    "OffsetWriter": Application("debezium/debezium-connector-cassandra 174", "Each sent record adds a task to the queue of a slower executor.",
                                Backlog("changes", 1_000_000)),
    "ParallelBatches": Application("confluentinc/parallel-consumer 716", "The library multiplies its buffer's target by the batch size twice.", LARGE),
    "ParallelRetries": Application("confluentinc/parallel-consumer 832",
                                   "Duplicates in the retry queue hide the waiting records, so polling never pauses.", LARGE),
}
# These do not run with the agent. Their libraries precede Kafka's on the class path.
DOCTOR_APPLICATIONS = {
    "Browser": Application("tchiotludo/akhq 209 and micrometer-metrics/micrometer 1743",
                           "Micrometer registers meters for each short-lived consumer, and never removes them when it is closed.", LARGE, heap="32m"),
    "Visits": Application("apache/kafka 13470", "A windowed aggregation that emits final results never closes its store's iterators. "
                          "Here the store is in memory, where an open iterator keeps expired windows.", SMALL, heap="48m"),
}
ALL_APPLICATIONS = APPLICATIONS | DOCTOR_APPLICATIONS
# Each name is an argument of BrokerLoads.java.
BROKER_LOADS = {
    "producers": Load("scottkirk.dev/blog/kafka-memory", "A client creates a producer for each push, and partitions keep the state of each."),
    "fetches": Load("apache/kafka 7252", "Many large fetches are on the heap at once; here they are down-converted."),
    "partitions": Load("opensource4you/astraea 294", "The broker has too many partitions."),
    "increase": Load("apache/kafka 17604 and 20485", "The controller allocates the assignments of one request for millions of partitions."),
    "job": Load("apache/kafka 23447", "A small compressed batch has one huge record, which the broker decompresses onto the heap to validate it."),
    "fleet": Load("KIP-1015 and KIP-402", "The broker accepts too many TLS connections, and each has its own buffers on the heap.", has_tls_port=True),
    "hosted": Load("repost.aws/knowledge-center/msk-troubleshoot-elevated-heap-memory",
                         "The coordinator keeps the committed offsets of many unused consumer groups for seven days."),
    "tools": Load("cruise-control-for-kafka/cruise-control 1337", "Clients use random IDs, and the broker keeps quota metrics for each ID."),
}
# Each name is an argument of Leaks.java.
LEAKS = {
    "uploads": Load("pinterest/secor 785", "Each file is marked with deleteOnExit, so the JDK keeps its path until the process ends."),
    "serializer": Load("confluentinc/schema-registry 285", "A cache compares Avro schemas by identity, and each record has a newly parsed copy."),
    "registry": Load("confluentinc/schema-registry 631", "Many subjects share a few large schemas, and each keeps its own copy of the text."),
    "health": Load("akka/alpakka-kafka 1642", "Each health check adds a callback to a future that completes only at shutdown."),
    "jobs": Load("apache/gobblin 802", "Each job adds a shutdown hook, which keeps its launcher after the job has ended."),
    "logs": Load("apache/kafka 7773", "A deleted log's periodic task is never cancelled, so the scheduler keeps the log."),
}


def write(bootstrap: str, backlog: Backlog) -> None:
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(backlog.topic, backlog.partitions)])[backlog.topic].result()
    producer = Producer({"bootstrap.servers": bootstrap, "batch.size": 100_000, "linger.ms": 50, "sticky.partitioning.linger.ms": 0})
    for number in range(backlog.records if backlog.record_bytes else 0):
        producer.produce(backlog.topic, value_of(number, backlog.record_bytes))
        if number % 10_000 == 0:
            producer.flush()
    producer.flush()


def compiled(main_class: str, directory: Path, options: list[str]) -> list[str]:
    """Empties the directory, compiles a program into it, and returns its command."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    libraries = [f"{brokers.INTEROP}/{KAFKA}/libs/*", f"{brokers.INTEROP}/reports/{main_class}/libs/*"]
    class_path = ":".join([*(reversed(libraries) if main_class in DOCTOR_APPLICATIONS else libraries), f"{directory}/classes"])
    subprocess.run([*brokers.JAVAC, "-d", directory / "classes", "-cp", class_path, SOURCES / "Site.java",
                    SOURCES / f"{main_class}.java"], check=True)
    return [*brokers.DIE_WITH_PARENT, brokers.java_17(), FIRST_COMPILER, f"-Dlog4j.configuration=file:{brokers.JAVA / 'log4j.properties'}", *options,
            "-cp", class_path, main_class]


def outcome_of(process: subprocess.Popen[bytes], log: Path, began: float) -> str:
    try:
        code = process.wait(TIMEOUT_S)
    except subprocess.TimeoutExpired:
        return f"still running after {TIMEOUT_S} s"
    finally:
        process.kill()
    output = log.read_text()
    outcome = "finished" if "all records have arrived" in output else "out of memory" if "OutOfMemoryError" in output else f"exit code {code}"
    return f"{outcome} after {time.monotonic() - began:.0f} s"


def run_application(name: str, broker: brokers.Broker, options: list[str], directory: Path) -> str:
    report, log = ALL_APPLICATIONS[name], directory / "application.log"
    command = compiled(name, directory, [f"-Xmx{report.heap}", "-XX:+UseG1GC", *DUMP_AND_EXIT, *options, f"-Dbootstrap={broker.bootstrap}",
                                         f"-Dgroup={name}", f"-Dtopic={report.backlog.topic}", f"-Drecords={report.backlog.records}"])
    began = time.monotonic()
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=directory, stdout=output, stderr=output)
    if report.outage_s:
        broker.process.send_signal(signal.SIGSTOP)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(report.outage_s)
        broker.process.send_signal(signal.SIGCONT)
    return outcome_of(process, log, began)


def run_leak(name: str, directory: Path) -> str:
    command, log = compiled("Leaks", directory, ["-Xmx32m", "-XX:+UseG1GC", *DUMP_AND_EXIT]), directory / "application.log"
    with log.open("wb") as output:
        return outcome_of(subprocess.Popen([*command, name], cwd=directory, stdout=output, stderr=output), log, time.monotonic())


def run_broker(name: str, directory: Path) -> str:
    *java, main_class = compiled("BrokerLoads", directory, [])
    listeners = Listeners(directory, SSL="SSL")
    # The cleaner's default buffer alone is larger than this heap.
    properties: dict[str, object] = {"log.cleaner.dedupe.buffer.size": 2 << 20}
    options = [f"-Dbootstrap={listeners.addresses['PLAINTEXT']}"]
    if BROKER_LOADS[name].has_tls_port:
        properties |= listeners.properties()
        options += [f"-Dtls.port={listeners.addresses['SSL'].split(':')[1]}", f"-Djavax.net.ssl.trustStore={listeners.authority.truststore('JKS')}"]
    command = [*java, *options, main_class]
    broker = brokers.Broker(KAFKA, directory, properties, heap=BROKER_HEAP, java_options=[FIRST_COMPILER, *DUMP_AND_EXIT], ports=listeners.ports)
    with (directory / "clients.log").open("wb") as output, subprocess.Popen([*command, name], stdout=output, stderr=output) as load:
        outcome = outcome_of(broker.process, broker.log, time.monotonic())
        load.kill()
    shutil.rmtree(broker.data)
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="gets a subdirectory for each report, which replaces that of an earlier run")
    parser.add_argument("--only", choices=[*ALL_APPLICATIONS, *BROKER_LOADS, *LEAKS], nargs="+", default=[*ALL_APPLICATIONS, *BROKER_LOADS, *LEAKS])
    parser.add_argument("--agent", nargs="?", const="memory=auto,hold=5m", metavar="OPTIONS",
                        help="runs only ten applications, with the agent (default: %(const)s)")
    measure.in_venv()
    options = parser.parse_args()
    directory = options.directory.resolve()
    subprocess.run([SOURCES / "setup.sh"], check=True)
    if applications := [it for it in options.only if it in (APPLICATIONS if options.agent else ALL_APPLICATIONS)]:
        java_options = [agent.flag(options.agent)] if options.agent else []
        with brokers.shared(KAFKA, java_options=[FIRST_COMPILER]) as broker:
            for backlog in {ALL_APPLICATIONS[it].backlog for it in applications}:
                write(broker.bootstrap, backlog)
            for name in applications:
                print(f"{name} ({ALL_APPLICATIONS[name].source}): {run_application(name, broker, java_options, directory / name)}", flush=True)
    for name in options.only:
        if name in BROKER_LOADS and not options.agent:
            print(f"{name} ({BROKER_LOADS[name].source}): {run_broker(name, directory / name)}", flush=True)
        if name in LEAKS and not options.agent:
            print(f"{name} ({LEAKS[name].source}): {run_leak(name, directory / name)}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
