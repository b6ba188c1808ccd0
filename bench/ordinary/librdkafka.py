"""A day's librdkafka clients, with default settings. clients/Day.java has the same loops."""

import itertools
import json
import os
import sys
import time
from functools import partial
from types import SimpleNamespace

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

from ordinary import plan
from ordinary.program import DEPLOYED, STOPPING, elapsed_us, report, run

POLL_S, COMMIT_S, RECORDS_PER_PARTITION = 0.5, 0.5, 100


def produce(config: dict[str, str], it: plan.Producer) -> None:
    def delivered(began: float, error: KafkaError | None, _: Message) -> None:
        if error:
            report("failed", topic, "produce", error.name())
        else:
            report("produced", topic, elapsed_us(began))
    topic, producer = it.topic.name, Producer(config | {"compression.type": it.codec})
    producer.list_topics(topic)
    report("connected", topic, "producer")
    DEPLOYED.wait()
    for turn, gap_ms in enumerate(itertools.cycle(it.gaps_ms)):
        for number in range(it.records):
            producer.produce(topic, os.urandom(it.record_bytes // 2).ljust(it.record_bytes), on_delivery=partial(delivered, time.monotonic()),
                             partition=(turn + number // RECORDS_PER_PARTITION) % it.topic.partitions)
        due = time.monotonic() + gap_ms / 1000
        while (left_s := due - time.monotonic()) > 0 and len(producer):
            producer.poll(left_s + 0.001)
        if STOPPING.wait(left_s):
            break
    producer.flush()


def consume(config: dict[str, str], it: plan.Group, member: int) -> None:
    topic = it.topic.name
    consumer = Consumer({**config, "group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": it.auto_commit})
    consumer.subscribe([topic], on_assign=lambda *_: report("assigned", topic, member))
    committed = resumed = processed = time.monotonic()
    while not STOPPING.is_set():
        if not it.auto_commit and time.monotonic() - committed > COMMIT_S:
            commit(consumer, topic)
            committed = time.monotonic()
        if (message := consumer.poll(POLL_S)) is None:
            continue
        if message.error():
            report("failed", topic, "poll", message.error().name())
            continue
        report("consumed", topic, member, message.partition(), message.offset(), message.timestamp()[1], len(message))
        if it.bytes_per_s:
            # A late wake-up shortens the next sleeps, so that the rate also holds on a busy machine.
            processed = max(processed, time.monotonic() - POLL_S) + len(message) / it.bytes_per_s
            time.sleep(max(0, processed - time.monotonic()))
        if it.pause_ms and time.monotonic() - resumed > it.work_ms / 1000:
            STOPPING.wait(it.pause_ms / 1000)
            resumed = time.monotonic()
    if not it.auto_commit:
        commit(consumer, topic)
    consumer.close()


def commit(consumer: Consumer, topic: str) -> None:
    try:
        errors = [it.error for it in consumer.commit(asynchronous=False) if it.error]
    except KafkaException as error:
        errors = [error.args[0]]
    if errors and errors[0].code() != KafkaError._NO_OFFSET:
        report("failed", topic, "commit", errors[0].name())


def main() -> None:
    task = json.loads(sys.argv[1], object_hook=lambda it: SimpleNamespace(**it))
    config = {"bootstrap.servers": task.bootstrap} | ({"security.protocol": "SSL", "ssl.ca.location": task.authority} if task.authority else {})
    run([*(partial(produce, config, it) for it in task.producers),
         *(partial(consume, config, it, member) for it in task.groups for member in range(it.members))])


if __name__ == "__main__":
    main()
