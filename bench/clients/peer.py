"""confluent-kafka's consumer as a peer for bench/consumers.py; bench/client.py describes the commands.

Arguments: the method that reads, "poll" or "consume", and the bootstrap server."""

import os
import sys
from collections.abc import Iterable
from typing import Any

import confluent_kafka

METHOD, BOOTSTRAP = sys.argv[1:]
POLL_RECORDS = 500


def step(name: str, records: int, checksum: int) -> None:
    """Reports a step and waits while the driver reads this process's CPU clock."""
    print(name, records, checksum, flush=True)
    sys.stdin.readline()


def create(topic: str, settings: dict[str, str]) -> Any:
    if "BUFFER_MEMORY" in os.environ:
        settings["buffer.memory"] = os.environ["BUFFER_MEMORY"]
    consumer = confluent_kafka.Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "bench", "enable.auto.commit": False, **settings})
    consumer.list_topics(topic, timeout=60)
    return consumer


def assign(consumer: Any, topic: str, partitions: str) -> None:
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(int(partitions))])


def read(consumer: Any, at_most: int) -> Iterable[Any]:
    """Messages. With "poll", an element is None after a timeout."""
    count = min(at_most, POLL_RECORDS)
    messages: Iterable[Any] = map(consumer.poll, [1.0] * count) if METHOD == "poll" else consumer.consume(count, 1.0)
    return messages


def consume(topic: str, partitions: str, count: str) -> None:
    # The default backoff idles for a second whenever the queue is full.
    consumer = create(topic, {"fetch.queue.backoff.ms": "10"})
    step("ready", 0, 0)
    assign(consumer, topic, partitions)
    records = checksum = 0
    while records < int(count):
        for message in read(consumer, int(count) - records):
            if message is not None:
                if message.error():
                    raise confluent_kafka.KafkaException(message.error())
                value = message.value()
                checksum += len(value) + value[len(value) // 2]
                records += 1
    step("done", records, checksum)
    consumer.close()


def print_values(topic: str, partitions: str, fetch_bytes: str, partition_fetch_bytes: str) -> None:
    consumer = create(topic, {"queued.max.messages.kbytes": "16384", "fetch.queue.backoff.ms": "10", "fetch.max.bytes": fetch_bytes,
                              "max.partition.fetch.bytes": partition_fetch_bytes})
    assign(consumer, topic, partitions)
    with open(sys.stdout.fileno(), "wb", buffering=65536) as output:
        while True:
            output.writelines(message.value() + b"\n" for message in read(consumer, POLL_RECORDS) if message is not None)


print("confluent-kafka", confluent_kafka.__version__, flush=True)
while line := sys.stdin.readline():
    command, *arguments = line.split()
    if command == "consume":
        consume(*arguments)
    elif command == "print":
        print_values(*arguments)
    else:
        sys.exit(f"unknown command: {line}")
