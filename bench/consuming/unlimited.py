"""The peak memory of 50 consumers without a limit, in Spring Boot, a Connect worker and Flink. Maven fetches Spring and Flink."""

import contextlib
import os
import subprocess

import figures
from consuming import many
from consuming.site import Site, check_consumer, java_for_memory, matching
from paired import Verdict
from weirtest import brokers, measure
from weirtest.measure import MIB

FRAMEWORKS = ["Spring Boot", "Connect", "Flink"]
KINDS = ("default", *many.STOCK_KINDS)
# Each consumer has one partition.
TOPIC, PARTITIONS, PARTITION_RECORDS, VALUE_BYTES = "wide", 50, 20_000, 1000
COMMITTED_RECORDS = 1000


def connect_worker(site: Site, name: str, tuning: list[str]) -> list[str]:
    strings = "org.apache.kafka.connect.storage.StringConverter"
    files = {
        "worker": {"bootstrap.servers": site.broker.bootstrap, "listeners": f"http://127.0.0.1:{brokers.free_port()}", "key.converter": strings,
                   "value.converter": strings, "plugin.discovery": "service_load", "offset.flush.interval.ms": 1000,
                   "offset.storage.file.filename": site.directory / "offsets", **dict(f"consumer.{it}".split("=") for it in tuning)},
        "sink": {"name": name, "connector.class": "FileStreamSink", "file": os.devnull, "topics": TOPIC, "tasks.max": PARTITIONS},
    }
    for file, properties in files.items():
        (site.directory / file).write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    return ["-cp", brokers.java_command("4.3.1", part="connect")[-1], "org.apache.kafka.connect.cli.ConnectStandalone", *files]


def program(site: Site, framework: str, group: str, tuning: list[str]) -> list[str]:
    """The arguments of `java` from the class path on."""
    if framework == "Spring Boot":
        return ["-cp", site.class_path("SpringBootSink"), "SpringBootSink", f"--topic={TOPIC}",
                f"--spring.kafka.bootstrap-servers={site.broker.bootstrap}", f"--spring.kafka.consumer.group-id={group}",
                "--spring.kafka.consumer.auto-offset-reset=earliest", f"--spring.kafka.listener.concurrency={PARTITIONS}",
                *(f"--spring.kafka.consumer.properties.{it}" for it in tuning)]
    if framework == "Flink":
        return ["-cp", site.class_path("FlinkSink"), "FlinkSink", site.broker.bootstrap, TOPIC, group, str(PARTITIONS), *tuning]
    return connect_worker(site, group.removeprefix("connect-"), tuning)


def run(site: Site, framework: str, kind: str) -> int:
    """The peak RssAnon until the group has committed some records of every partition."""
    from confluent_kafka import Consumer, TopicPartition
    # Connect names a sink's group after its connector, with this prefix.
    group, is_weir = f"connect-{framework.split()[0]}-{kind}", kind not in many.STOCK_KINDS
    tuning = [f"{name}={value}" for name, value in many.TUNED["Java"].items() if kind == "tuned"]
    command = [*java_for_memory(), "-Xmx3g", *[f"-javaagent:{site.jar}"] * is_weir, *program(site, framework, group, tuning)]
    partitions, output = [TopicPartition(TOPIC, it) for it in range(PARTITIONS)], site.directory / "output.txt"
    with output.open("wb") as file:
        process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], stdin=subprocess.PIPE, stdout=file, stderr=file, cwd=site.directory)
    try:
        with contextlib.closing(Consumer({"bootstrap.servers": site.broker.bootstrap, "group.id": group})) as observer:
            peak = many.watch(process, output, lambda: all(it.offset > COMMITTED_RECORDS for it in observer.committed(partitions, 60)))
        check_consumer(process.pid, is_weir)
        return int(peak)
    finally:
        process.kill()
        process.communicate()


def memory(site: Site) -> list[Verdict]:
    frameworks, rows = matching(FRAMEWORKS, site.options.only), [["framework", *KINDS]]
    many.fill(site.broker.bootstrap, TOPIC, PARTITION_RECORDS, PARTITIONS, VALUE_BYTES)
    for framework in frameworks:
        peaks = {kind: run(site, framework, kind) for kind in KINDS}
        for kind, peak in peaks.items():
            figures.record(f"{framework}, {PARTITIONS}, {kind}, MiB", min(peak, many.CAP_BYTES) / MIB)
        rows.append([framework, *map(many.cell, peaks.values())])
        print(" ", *rows[-1], flush=True)
    print("\nPeak RssAnon in MiB.")
    measure.print_table(rows)
    return []
