"""The defaults that differ from confluent-kafka's, so that no record is skipped or changed."""

import contextlib

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewPartitions

from python.support import MARK, read
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

pytestmark = MARK


def committed(t, group, topic):
    with t.consumer(group_id=group) as observer:
        return observer.committed([TopicPartition(topic, 0)], WAIT)[0].offset


def closing_with_finally(consumer):
    @contextlib.contextmanager
    def closing():
        try:
            yield consumer
        finally:
            consumer.close()
    return closing()


def test_a_message_whose_exception_is_caught_is_not_committed(t):
    topic, group = t.filled(10), t.name("g")

    def work(consumer, fails_at):
        try:
            while True:
                if (message := consumer.poll(WAIT)).offset() == fails_at:
                    raise KeyboardInterrupt
                if message.offset() == 6:
                    return
        except KeyboardInterrupt:
            pass
    for fails_at, expected in ((0, 0), (3, 3), (None, 7)):
        consumer = t.consumer(group_id=group)
        consumer.subscribe([topic])
        work(consumer, fails_at)
        consumer.close()
        equal(committed(t, group, topic), expected, f"the offset after an exception at {fails_at}")
    t.prove("a close after a caught exception leaves the interrupted message to the next run")


@pytest.mark.parametrize("closing", [lambda consumer: consumer, closing_with_finally], ids=["with", "finally"])
@pytest.mark.parametrize("take, size", [(lambda it: read(it, 1), 1), (lambda it: it.consume(3, WAIT), 3)], ids=["poll", "consume"])
def test_messages_whose_processing_raises_are_not_committed(t, closing, take, size):
    topic = t.filled(10)
    for settings, raises, expected in (({}, True, size), ({}, False, 2 * size), ({"enable_auto_offset_store": True}, True, 2 * size)):
        group = t.name("g")
        with contextlib.suppress(ZeroDivisionError), closing(t.consumer(group_id=group, **settings)) as consumer:
            consumer.subscribe([topic])
            take(consumer)
            take(consumer)
            if raises:
                raise ZeroDivisionError
        equal(committed(t, group, topic), expected, f"the offset with {settings}, {raises=}")
    t.prove("an exception leaves the latest messages uncommitted, unless the program has set the property")


def test_a_periodic_commit_waits_for_the_next_poll(t):
    topic, group = t.filled(10), t.name("g")
    with t.consumer(group_id=group, auto_commit_interval_ms=10) as consumer:
        consumer.subscribe([topic])
        for expected in (2, 5):
            read(consumer, 3)
            found = wait_until(lambda expected=expected: (it := committed(t, group, topic)) >= expected and it, "a periodic commit")
            equal(found, expected, "the offset")
        equal(consumer.commit(asynchronous=False)[0].offset, 6, "the offset of the program's own commit")
    t.prove("only the program's own commit covers the latest message")


def test_a_new_partition_is_read_from_its_start(t):
    topic, config = t.filled(2), t.config()
    del config["auto.offset.reset"]
    t.admin.create_partitions([NewPartitions(topic, 2)])[topic].result(WAIT)
    t.produce(topic, [b"new"], partition=1)
    with t.weir.Consumer(config) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 2)], asynchronous=False)
        consumer.subscribe([topic])
        equal(read(consumer, 1)[0].value(), b"new", "the record")
    t.prove("an unset auto.offset.reset skips nothing")


def test_a_changed_byte_is_an_error(t):
    server = Weir(t)
    t.bootstrap = server.bootstrap
    t.produce(topic := t.topic(), [b"pay 100"])
    with open(next(t.scratch.glob(f"**/{topic}-0/*.log")), "r+b") as segment:
        segment.seek(segment.read(1000).index(b"100"))
        segment.write(b"9")
    with t.consumer() as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        [message] = read(consumer, 1)
        check(message.error(), message.value())
    t.prove("checksums are verified by default")
