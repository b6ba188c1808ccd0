"""Quix Streams, FastStream and a transactional pipeline, whose producers are the stock ones."""

import signal

import confluent_kafka
import pytest
from confluent_kafka import KafkaException, Producer, TopicPartition

from python.support import MARK, PROGRAMS, poll_until, read
from weirtest import brokers
from weirtest.kit import WAIT, equal, wait_until

pytestmark = MARK
FRAMEWORKS = brokers.INTEROP / "python-frameworks" / "bin" / "python"


def output(t, topic, count):
    """Reads exactly `count` committed records with the stock consumer."""
    consumer = confluent_kafka.Consumer(t.config(enable_partition_eof=True))
    consumer.assign([TopicPartition(topic, 0, 0)])
    records, is_at_end = [], False
    while len(records) < count or not is_at_end:
        message, = read(consumer, 1)
        if not (is_at_end := bool(message.error())):
            records.append((message.key(), message.value()))
    consumer.close()
    equal(len(records), count, "the records")
    return records


def committed(t, group, topic, partitions=1):
    consumer = confluent_kafka.Consumer(t.config(group_id=group))
    offsets = [it.offset for it in consumer.committed([TopicPartition(topic, index) for index in range(partitions)], WAIT)]
    consumer.close()
    return offsets


@pytest.mark.seconds(15)
def test_quix_streams_counts_exactly_once_and_recovers_its_state(t):
    source, sink, keys = t.topic(partitions=2), t.topic(), [b"a", b"b", b"c", b"d"]
    producer = Producer({"bootstrap.servers": t.bootstrap})
    for run in range(2):
        for number in range(40):
            producer.produce(source, b"", keys[number % 4], partition=number % 2)
        equal(producer.flush(WAIT), 0, "unsent records")
        t.python("-m", "weir", PROGRAMS / "quix_counts.py", t.bootstrap, source, sink, f"state-{run}", 40, interpreter=FRAMEWORKS)
    equal(sorted((key, int(count)) for key, count in output(t, sink, 80)), [(key, count) for key in keys for count in range(1, 21)], "the counts")
    equal(committed(t, source, source, 2), [40, 40], "the committed offsets")
    t.prove("a second run with an empty state directory continues the counts from the changelog")


@pytest.mark.seconds(8)
def test_faststream_relays_records_and_batches(t):
    source, sink = t.filled(10), t.topic()
    process, lines = t.start("-m", "weir", PROGRAMS / "faststream_relay.py", t.bootstrap, source, sink, interpreter=FRAMEWORKS)
    values = sorted(value.decode() for _, value in output(t, sink, 20))
    equal(values, [f"{kind} {number} weir" for kind in ("batch", "single") for number in range(10)], "the output")
    wait_until(lambda: committed(t, f"{source}-single", source) == [10], "the last acknowledgement")
    process.send_signal(signal.SIGTERM)
    equal(process.wait(WAIT), 0, f"the exit code after {lines}")
    equal(committed(t, f"{source}-batch", source), [10], "the offset that was committed at shutdown")
    t.prove("both subscribers get weir's messages, commit and shut down")


@pytest.mark.parametrize("settings", [{}, {"group_instance_id": "one"}, {"group_protocol": "consumer"}], ids=["classic", "static", "kip848"])
def test_a_transactional_pipeline(t, settings):
    source, sink = t.filled(9), t.topic()
    consumer = t.consumer(group_id=source, enable_auto_commit=False, **settings)
    consumer.subscribe([source])
    producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": source})
    producer.init_transactions(WAIT)
    for commits in (True, False, True, True):
        messages = read(consumer, 3)
        producer.begin_transaction()
        for message in messages:
            producer.produce(sink, message.value())
        metadata = consumer.consumer_group_metadata()
        producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), metadata, WAIT)
        (producer.commit_transaction if commits else producer.abort_transaction)(WAIT)
        if not commits:
            consumer.seek(consumer.committed(consumer.assignment(), WAIT)[0])
    equal([value for _, value in output(t, sink, 9)], [b"%d" % number for number in range(9)], "the output")
    consumer.close()
    successor = t.consumer(group_id=source, **settings)
    successor.subscribe([source])
    equal(poll_until(successor.assignment, "the successor's assignment", successor), [], "records that were read again")
    producer.begin_transaction()
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID|ILLEGAL_GENERATION|FENCED_INSTANCE_ID"):
        producer.send_offsets_to_transaction([TopicPartition(source, 0, 1)], metadata, WAIT)
    equal(committed(t, source, source), [9], "the committed offset")
    t.prove("the stock producer commits this consumer's offsets, and is fenced with the metadata of a former member")
