"""With the agent, unchanged software finishes a backlog of ten times its heap behind a slow or stopped target. Without the agent, it fails."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from interop.test_pipelines import libs
from weirtest import agent, batches, brokers, logins
from weirtest.kit import WAIT, check, die_with_parent, equal, lines_of, wait_until
from weirtest.weir import Weir, read_all

pytestmark = [pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(200), pytest.mark.timeout(1800),
              pytest.mark.parametrize("has_agent", [True, False], ids=["agent", "control"])]

HEAP_MB, PARTITIONS, BATCH_BYTES = 128, 8, 900_000
BYTES = "org.apache.kafka.connect.converters.ByteArrayConverter"
STANDALONE = "org.apache.kafka.connect.cli.ConnectStandalone"


class Backlog:
    """A broker with the topic "backlog", whose values begin with their number, and the JVM that reads it."""

    def __init__(self, test, record_bytes, heap_mb=HEAP_MB):
        self.heap_mb = heap_mb
        self.test, self.record_bytes, self.count, self.process, self.lines = test, record_bytes, 0, None, []
        self.server = Weir(test, overrides={"group.initial.rebalance.delay.ms": 0, "num.partitions": 1})
        equal(self.server.wire().create_topic("backlog", PARTITIONS), 0, "the error of CreateTopics")

    def fill(self, total_bytes=10 * HEAP_MB << 20):
        client, size = self.server.wire(), BATCH_BYTES // self.record_bytes
        for number in range(-(-total_bytes // BATCH_BYTES)):
            values = [(b"%08d" % it).ljust(self.record_bytes) for it in range(self.count, self.count + size)]
            equal(client.produce("backlog", number % PARTITIONS, batches.build(values, codec="lz4"))[0], 0, "the error of Produce")
            self.count += size

    def start(self, has_agent, *arguments, source=None, jars="", setting="memory=auto"):
        *java, path = brokers.java_command("3.9.2", f"{self.heap_mb}m", ["-XX:+ExitOnOutOfMemoryError", *[agent.flag(setting)] * has_agent])
        if source:
            self.test.run(*brokers.JAVAC, "-d", ".", "-cp", f"{path}:{jars}",
                          Path(__file__).parent / source)
        self.process = self.test.spawn(*java, f"{path}:.:{jars}", *arguments)
        self.lines = lines_of(self.process)

    def connect_files(self, bootstrap, *connectors, converter=BYTES):
        worker = {"bootstrap.servers": bootstrap, "key.converter": converter, "value.converter": converter, "offset.storage.file.filename": "offsets",
                  "listeners": f"http://127.0.0.1:{brokers.free_port()}", "plugin.discovery": "service_load", "offset.flush.interval.ms": 3000}
        files = [worker, *({"name": f"it{number}", "topics": "backlog", **it} for number, it in enumerate(connectors))]
        return [logins.write_properties(self.test.scratch / f"{number}.properties", it) for number, it in enumerate(files)]

    def await_alive(self, condition, what):
        def holds():
            check(self.process.poll() is None, f"the JVM exited with {self.process.returncode}: {self.lines[-3:]}")
            return condition()
        wait_until(holds, what, 1500, pause=0.5)

    def printed(self):
        return {int(line.split()[1]) for line in list(self.lines) if line.startswith("written ")}

    def finish(self, has_agent, name, is_complete=None, numbers=None):
        if has_agent:
            self.await_alive(is_complete or (lambda: len(self.printed()) >= self.count), "all records at the target")
            check((numbers or self.printed)() == set(range(self.count)), "the target lacks records")
            self.test.prove(f"{name} moves {self.count * self.record_bytes >> 20} MiB through a heap of {self.heap_mb} MiB, and loses no record")
        else:
            wait_until(lambda: any("OutOfMemoryError" in it for it in self.lines), "an OutOfMemoryError", 3 * WAIT)
            self.test.prove(f"without the agent, {name} runs out of memory")
        self.process.kill()


@contextlib.contextmanager
def stopped(server):
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


def test_mirror_maker_after_an_attach(test, has_agent):
    backlog, target = Backlog(test, 10_000), Weir(test, "target")
    connector = {"connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector", "tasks.max": PARTITIONS, "replication.factor": 1,
                 "source.cluster.alias": "a", "source.cluster.bootstrap.servers": backlog.server.bootstrap, "target.cluster.alias": "b",
                 "target.cluster.bootstrap.servers": target.bootstrap, "offset-syncs.topic.replication.factor": 1, "sync.topic.acls.enabled": "false"}

    def is_mirrored():
        with contextlib.closing(target.wire()) as client:
            return sum(max(0, client.offset_for("a.backlog", it, -1)[-1]) for it in range(PARTITIONS)) >= backlog.count
    backlog.fill(PARTITIONS * BATCH_BYTES)
    backlog.start(False, STANDALONE, *backlog.connect_files(target.bootstrap, connector), jars=libs("mirror-maker"))
    backlog.await_alive(is_mirrored, "the first records at the target")
    if has_agent:
        agent.run("attach", backlog.process.pid, "memory=32MiB")
    with stopped(target):
        backlog.fill()
        # The outage is part of the load.
        time.sleep(15)
    backlog.finish(has_agent, "MirrorMaker 2", is_mirrored,
                   lambda: {int(value[:8]) for it in range(PARTITIONS) for _, value in read_all(target, "a.backlog", it)})


def test_a_connect_sink_that_buffers(test, has_agent):
    backlog, services = Backlog(test, 10_000), test.scratch / "META-INF/services"
    services.mkdir(parents=True)
    (services / "org.apache.kafka.connect.sink.SinkConnector").write_text("BufferingSink\n")
    backlog.fill()
    files = backlog.connect_files(backlog.server.bootstrap, {"connector.class": "BufferingSink", "tasks.max": 2})
    backlog.start(has_agent, STANDALONE, *files, source="backlogs/BufferingSink.java", setting="memory=auto,hold=5m")
    backlog.finish(has_agent, "a Connect sink")


def test_kafka_streams(test, has_agent):
    backlog = Backlog(test, 100_000)
    backlog.fill()
    backlog.start(has_agent, "SlowStream", backlog.server.bootstrap, source="backlogs/SlowStream.java")
    backlog.finish(has_agent, "Kafka Streams")


def test_spring_kafka(test, has_agent):
    backlog = Backlog(test, 100_000)
    backlog.fill()
    backlog.start(has_agent, "SlowListener", backlog.server.bootstrap, source="backlogs/SlowListener.java",
                  jars=f"{brokers.INTEROP}/java-acceptance/spring-3.3.16/libs/*")
    backlog.finish(has_agent, "Spring Kafka")


@contextlib.contextmanager
def postgres(statements):
    """Yields the port of a new server that has run the statements. PostgreSQL refuses to run as root."""
    programs, port = max(Path("/usr/lib/postgresql").glob("*/bin")), str(brokers.free_port())
    with tempfile.TemporaryDirectory() as data:
        owner = {"user": "postgres", "cwd": "/"} if os.getuid() == 0 else {}
        shutil.chown(data, owner.get("user", os.getuid()))
        subprocess.run([programs / "initdb", "--no-sync", "--auth=trust", "--username=weir", data], check=True, **owner)
        command = [programs / "postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", data, "-F", "-c", "wal_level=logical"]
        with subprocess.Popen(command, preexec_fn=die_with_parent, **owner) as server:  # noqa: PLW1509
            try:
                address = ["-h", "127.0.0.1", "-p", port, "-U", "weir", "-d", "postgres"]
                wait_until(lambda: subprocess.run([programs / "pg_isready", *address], check=False).returncode == 0, "PostgreSQL")
                subprocess.run([programs / "psql", *address, "-c", statements], check=True)
                yield port
            finally:
                server.send_signal(signal.SIGQUIT)


def test_debezium(test, has_agent):
    """Each connector has a producer with its own buffer.memory, and a queue of about 25 MB that the agent cannot bound.
    The JSON of a row, with its schema, has over 2,000 bytes."""
    tables, backlog = [f"t{it}" for it in range(5)], Backlog(test, 2000, heap_mb=288)
    rows = 10 * (backlog.heap_mb << 20) // backlog.record_bytes // len(tables) + 1
    backlog.count = rows * len(tables)

    def ends():
        with contextlib.closing(backlog.server.wire()) as client:
            return [client.offset_for(f"{it}.public.{it}", 0, -1)[-1] for it in tables]

    def numbers():
        values = (value for it in tables for _, value in read_all(backlog.server, f"{it}.public.{it}"))
        return {int(re.search(rb'"after":{"id":(\d+)', it)[1]) for it in values if len(it) >= backlog.record_bytes}
    with postgres("".join(f"CREATE TABLE {table} AS SELECT id, md5(id::text) FROM generate_series({at * rows}, {(at + 1) * rows - 1}) id;"
                          for at, table in enumerate(tables))) as port:
        connectors = [{"connector.class": "io.debezium.connector.postgresql.PostgresConnector", "database.hostname": "127.0.0.1",
                       "database.port": port, "database.user": "weir", "database.dbname": "postgres", "plugin.name": "pgoutput", "slot.name": it,
                       "topic.prefix": it, "table.include.list": f"public.{it}", "snapshot.mode": "initial_only"} for it in tables]
        files = backlog.connect_files(backlog.server.bootstrap, *connectors, converter="org.apache.kafka.connect.json.JsonConverter")
        backlog.start(has_agent, STANDALONE, *files, jars=libs("debezium"), setting="memory=64MiB")
        backlog.await_alive(lambda: min(ends()) > 0, "the first rows at the target")
        with stopped(backlog.server):
            time.sleep(30)
        backlog.finish(has_agent, "Debezium", lambda: min(ends()) >= rows, numbers)
