#!/usr/bin/env python3
"""Rebuilds ten public reports of a Java client's full heap, on Kafka's clients and Connect 3.9.2, and says how each run ends.

A run without options fails, and leaves its dump and log for `weir doctor`. The options apply a remedy: the agent, or a fix of the doctor."""

import argparse
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from weirtest import agent, brokers, measure
from weirtest.encrypted import Listeners
from weirtest.weir import value_of

HEAP, TARGET_BYTES_PER_SECOND, PARTITIONS, TIMEOUT_S = "128m", 3_000_000, 6, 1200
CONVERTER = "org.apache.kafka.connect.storage.StringConverter"


class Report(NamedTuple):
    source: str
    # What the report or its discussion gives as the cause.
    cause: str
    # A main class or a task of Reports.java.
    program: str
    records: int
    record_bytes: int
    has_tls_port: bool = False


REPORTS = {
    "index": Report("itadventurer/kafka-backup 132", "A sink keeps an index entry for every record of its segment.", "SegmentWriter", 4_000_000, 20),
    "list": Report("odpi/egeria 861", "A consumer adds events to a list faster than they are distributed.", "EventList", 60_000, 8000),
    "polls": Report("apache/seatunnel 10953", "A reader's queue holds up to 1,024 whole polls.", "SplitReader", 40_000, 12_000),
    "changes": Report("jcustenborder/kafka-connect-cdc 8", "A source buffers changes without a limit.", "ChangeReader", 100_000, 4000),
    "blobs": Report("CoffeeBeansLabs/kafka-connect-azure-blob-storage 65", "A sink accepts records while it uploads.", "BlobWriter", 100_000, 4000),
    "tables": Report("databricks/iceberg-kafka-connect 227", "A sink has an open file for each table partition.", "TableWriter", 15_000, 1000),
    "flush": Report("Aiven-Open/s3-connector-for-apache-kafka 335", "A sink keeps all records until the flush.", "ObjectWriter", 75_000, 4000),
    "outstanding": Report("awslabs/kinesis-kafka-connector 2", "A sink's client has unlimited outstanding records.", "StreamWriter", 400_000, 1000),
    "tls": Report("confluentinc/cp-helm-charts 312", "A worker speaks plaintext to a TLS port.", "BlobWriter", 1000, 1000, has_tls_port=True),
    "resume": Report("zio/zio-kafka 918", "A consumer resumes partitions whose queues are not read yet.", "RunLoop", 100_000, 4000),
}
APPLICATIONS = ("EventList", "SplitReader", "RunLoop")


def write_backlog(bootstrap: str, report: Report) -> None:
    from confluent_kafka import Producer
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "lz4", "batch.size": 100_000, "linger.ms": 50})
    for number in range(report.records):
        producer.produce("events", value_of(number, report.record_bytes))
        if number % 10_000 == 0:
            producer.flush()
    producer.flush()


def properties_of(report: Report, listeners: Listeners) -> dict[str, dict[str, object]]:
    """The content of each properties file, in the order of the program's arguments."""
    address = {"bootstrap.servers": listeners.addresses["SECURE" if report.has_tls_port else "PLAINTEXT"]}
    if report.program in APPLICATIONS:
        return {"client": {**address, "group.id": "application", "auto.offset.reset": "earliest"}}
    trust = {prefix + key: value for prefix in ("", "consumer.") for key, value in listeners.authority.properties().items() if report.has_tls_port}
    connector = {"connector.class": "Reports$Source"} if report.program == "ChangeReader" else {"connector.class": "Reports$Sink", "topics": "events"}
    return {"worker": {**address, **trust, "key.converter": CONVERTER, "value.converter": CONVERTER, "offset.storage.file.filename": "offsets",
                       "listeners": f"http://127.0.0.1:{brokers.free_port()}", "plugin.discovery": "service_load"},
            "connector": {"name": "export", **connector}}


def command_of(report: Report, files: list[str], options: list[str], directory: Path) -> list[str]:
    class_path = f"{brokers.INTEROP}/kafka-3.9.2/libs/*:classes"
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-d", "classes", "-cp", class_path, Path(__file__).parent / "clients/Reports.java"],
                   cwd=directory, check=True)
    (services := directory / "classes/META-INF/services").mkdir(parents=True)
    for kind in ("Sink", "Source"):
        (services / f"org.apache.kafka.connect.{kind.lower()}.{kind}Connector").write_text(f"Reports${kind}\n")
    main = [f"Reports${report.program}"] if report.program in APPLICATIONS else ["org.apache.kafka.connect.cli.ConnectStandalone", *files]
    return ["java", f"-Xmx{HEAP}", "-XX:+UseG1GC", "-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError", "-XX:+HeapDumpOnOutOfMemoryError",
            "-XX:HeapDumpPath=heap.hprof", f"-Dlog4j.configuration=file:{brokers.JAVA / 'log4j.properties'}", f"-Dtask={report.program}", "-Dtopic=events",
            f"-Drecords={report.records}", f"-Dsize={report.record_bytes}", f"-Drate={TARGET_BYTES_PER_SECOND}", *options, "-cp", class_path, *main]


def outcome_of(report: Report, options: argparse.Namespace, directory: Path) -> str:
    listeners = Listeners(directory, SECURE="SSL")
    # The client takes Kafka's TLS alert for the size of a response.
    kind = "kafka-3.9.2" if report.has_tls_port else "weir"
    with brokers.shared(kind, {**listeners.properties(), "num.partitions": PARTITIONS}, ports=listeners.ports) as broker:
        if report.program != "ChangeReader":
            write_backlog(broker.bootstrap, report)
        files = properties_of(report, listeners)
        for file, setting in options.set:
            key, _, value = setting.partition("=")
            files[file][key] = value
        for name, content in files.items():
            (directory / f"{name}.properties").write_text("".join(f"{key}={value}\n" for key, value in content.items()))
        java_options = [*([agent.flag("memory=auto")] if options.agent else []), *options.java_option]
        command = command_of(report, [f"{it}.properties" for it in files], java_options, directory)
        began = time.monotonic()
        with open(directory / "application.log", "wb") as log:
            try:
                code = subprocess.run([*brokers.DIE_WITH_PARENT, *command], cwd=directory, stdout=log, stderr=log, timeout=TIMEOUT_S, check=False).returncode
            except subprocess.TimeoutExpired:
                return f"not finished in {TIMEOUT_S} s"
    output = (directory / "application.log").read_text()
    outcome = "finished" if "all records have arrived" in output else "out of memory" if "OutOfMemoryError" in output else f"exit code {code}"
    return f"{outcome} after {time.monotonic() - began:.0f} s"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="gets a subdirectory for each report, which replaces that of an earlier run")
    parser.add_argument("--only", choices=REPORTS, nargs="+", default=list(REPORTS))
    parser.add_argument("--agent", action="store_true", help="adds the agent with memory=auto")
    parser.add_argument("--set", nargs=2, action="append", default=[], metavar=("FILE", "KEY=VALUE"), help="FILE is client, worker or connector")
    parser.add_argument("--java-option", action="append", default=[], metavar="OPTION", help="--java-option=-Dbound=N limits the program's collection")
    measure.in_venv()
    options = parser.parse_args()
    for name in options.only:
        directory = options.directory.resolve() / name
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        print(f"{name} ({REPORTS[name].source}): {outcome_of(REPORTS[name], options, directory)}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
