"""What the tests of the Python consumer share."""

import importlib.machinery
import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import confluent_kafka
import pytest

from weirtest import brokers, kit
from weirtest.kit import WAIT, check, wait_until

PROGRAMS = Path(__file__).with_name("programs")
PROPERTIES = {
    **brokers.NO_RETENTION, "auto.create.topics.enable": "false", "group.initial.rebalance.delay.ms": "0", "group.min.session.timeout.ms": "500",
    "group.consumer.heartbeat.interval.ms": "200", "group.consumer.min.heartbeat.interval.ms": "200",
}
# The quick run does not build the native library.
MARK = pytest.mark.external


class Test(kit.Test):
    def __init__(self, bootstrap, scratch, package, full):
        super().__init__(bootstrap, scratch, {}, full)
        self.package = package
        self.environment = {"PYTHONPATH": str(package)}

    @property
    def weir(self):
        """The package, imported into the test's own process."""
        if "weir" not in sys.modules:
            spec = importlib.machinery.PathFinder.find_spec("weir", [str(self.package)])
            sys.modules["weir"] = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(sys.modules["weir"])
        return sys.modules["weir"]

    def config(self, **settings):
        """`settings` have _ for the dots in a property's name, and callbacks their own names."""
        named = {name if callable(value) else name.replace("_", "."): value for name, value in settings.items()}
        return {"bootstrap.servers": self.bootstrap, "group.id": self.name("g"), "auto.offset.reset": "earliest", "fetch.wait.max.ms": 20, **named}

    def consumer(self, **settings):
        return self.weir.Consumer(self.config(**settings))

    def produce(self, topic, values, partition=0, **settings):
        producer = confluent_kafka.Producer({"bootstrap.servers": self.bootstrap, **settings})
        failures = []
        for value in values:
            producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: error and failures.append(error))
        check(producer.flush(WAIT) == 0 and not failures, "producing failed:", failures[:1])

    def filled(self, count, partitions=1):
        """A topic with `count` records in each partition."""
        topic = self.topic(partitions=partitions)
        for partition in range(partitions):
            self.produce(topic, [b"%d" % number for number in range(count)], partition)
        return topic

    def script(self, text, name="program.py"):
        (self.scratch / name).write_text(text)
        return self.scratch / name

    def python(self, *arguments, interpreter=sys.executable):
        return self.run(interpreter, *arguments, env=self.environment)

    def start(self, *arguments, interpreter=sys.executable):
        """The process, and the list that its output and errors are added to."""
        process = subprocess.Popen([str(it) for it in (interpreter, "-u", *arguments)], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
                                   stderr=subprocess.STDOUT, cwd=self.scratch, env={**os.environ, **self.environment},
                                   preexec_fn=brokers.die_with_parent)  # noqa: PLW1509
        return process, kit.lines_of(process)


def read(consumer, count):
    """The next `count` messages, which may be errors."""
    messages = []

    def has_all():
        while len(messages) < count and (message := consumer.poll(0.05)) is not None:
            messages.append(message)
        return len(messages) == count

    wait_until(has_all, lambda: f"{count} messages, of which {len(messages)} came", pause=0)
    return messages


def poll_until(condition, what, *consumers):
    """Returns the messages that came meanwhile."""
    messages = []

    def holds():
        for consumer in consumers:
            messages.extend(consumer.consume(100, 0.02))
        return condition()

    wait_until(holds, what, pause=0)
    return messages


def outcome(call, *arguments, **keywords):
    """What a call returns or raises, as plain values that two consumers can be compared by."""
    try:
        return plain(call(*arguments, **keywords))
    except confluent_kafka.KafkaException as raised:
        return "raises", raised.args[0].name()
    except (RuntimeError, TypeError, ValueError) as raised:
        return "raises", type(raised).__name__


def plain(value):
    if isinstance(value, list):
        return [plain(it) for it in value]
    if isinstance(value, confluent_kafka.KafkaError):
        return value.name()
    if isinstance(value, confluent_kafka.TopicPartition):
        return value.topic, value.partition, value.offset, value.metadata or None, plain(value.error)
    if isinstance(value, confluent_kafka.Message):
        if value.error():
            return plain(value.error()), value.topic(), value.partition(), value.offset()
        return (value.topic(), value.partition(), value.offset(), value.key(), value.value(), len(value), value.headers(), value.timestamp(),
                value.leader_epoch(), value.latency())
    return value
