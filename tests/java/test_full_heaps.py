"""Unchanged software that works in a well-filled heap works with memory=auto too, and is never held."""

from pathlib import Path

import pytest
from confluent_kafka import Producer

from transactions.test_connect import Worker
from weirtest import agent, brokers
from weirtest.kit import WAIT, check, equal, lines_of, wait_until
from weirtest.session import PROPERTIES
from weirtest.weir import Weir, fill, read_all

pytestmark = [pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(40),
              pytest.mark.parametrize("has_agent", [True, False], ids=["agent", "control"])]

# Kafka's scripts start a JVM with these.
COLLECTOR = ["-XX:-UseSerialGC", "-XX:+UseG1GC", "-XX:+ExplicitGCInvokesConcurrent"]


def start(test, has_agent, heap, part, name, *arguments):
    *java, path = brokers.java_command("3.9.2", heap, [*COLLECTOR, "-XX:+ExitOnOutOfMemoryError", *[agent.flag("memory=auto")] * has_agent], part)
    test.run(*brokers.JAVAC, "-d", ".", "-cp", path, Path(__file__).parent / f"backlogs/{name}.java")
    process = test.spawn(*java, f"{path}:.", name, *arguments)
    lines_of(process)
    return process


def finish(test, has_agent, process, text):
    if has_agent:
        status = agent.run("status", process.pid)
        check(all(it in status for it in ("consumers: soft limit", "producers: off", "guard: off")), status)
    process.kill()
    test.prove(text)


def test_exactly_once_streams_restores_a_store_of_most_of_its_heap(test, has_agent):
    keys, value_bytes, server = 8000, 10_000, Weir(test, overrides=PROPERTIES)
    topics = {"in": {}, "out": {}, "restoring-store-changelog": {"cleanup.policy": "compact"}}
    equal([server.wire().create_topic(name, 1, config) for name, config in topics.items()], [0, 0, 0], "the errors of CreateTopics")
    producer = Producer({"bootstrap.servers": server.bootstrap, "compression.type": "lz4"})
    for key in range(keys):
        producer.produce("restoring-store-changelog", (b"old.%d" % key).ljust(value_bytes), str(key))
        producer.produce("in", b"new", str(key))
    equal(producer.flush(WAIT), 0, "the unsent records")
    process = start(test, has_agent, "160m", "kafka", "RestoringStream", server.bootstrap)

    def committed():
        check(process.poll() is None, f"the JVM exited with {process.returncode}")
        values = [value.rstrip() for _, value in read_all(server, "out", committed=True)]
        return len(values) >= keys and values
    equal(wait_until(committed, "all results", 2 * WAIT, pause=3), [b"new.%d" % it for it in range(keys)], "the committed results")
    finish(test, has_agent, process, f"Streams restores {keys * value_bytes >> 20} MiB in a heap of 160 MiB, and updates each key once")


@pytest.mark.parametrize("percent", [70, 80])
def test_a_distributed_connect_worker_starts_in_a_nearly_full_heap(test, has_agent, percent):
    class FullWorker(Worker):
        def start(self):
            self.process = start(test, has_agent, "256m", "connect", "FullWorker", "worker.properties", percent)
    server, file = Weir(test, overrides=PROPERTIES), test.scratch / "out.txt"
    equal(server.wire().create_topic("lines", 1), 0, "the error of CreateTopics")
    lines = [value for _, value in fill(server, "lines", 20_000)]
    worker = FullWorker(test, server, "3.9.2")
    worker.rest("PUT", "/connectors/sink/config", {"connector.class": "FileStreamSink", "topics": "lines", "file": str(file)})
    worker.await_state("sink", "RUNNING")
    wait_until(lambda: file.exists() and file.read_bytes().splitlines() == lines, "all lines in the sink's file", pause=1)
    finish(test, has_agent, worker.process, f"a worker starts and runs a sink beside a cache of {percent} % of its heap")
