"""Messages, callbacks, commits and the memory bound."""

import copy
import gc
import json
import logging
import pickle
import time
import weakref

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition

from python.support import MARK, outcome, plain, poll_until, read
from weirtest.kit import WAIT, check, equal
from weirtest.weir import Weir, topic_of

pytestmark = MARK
MIB = 1 << 20


def offsets(consumer, topic):
    return consumer.committed([TopicPartition(topic, 0)], WAIT)[0].offset


def test_a_message_behaves_as_the_stock_one(t):
    topic, producer = t.topic(message_timestamp_type="LogAppendTime"), Producer({"bootstrap.servers": t.bootstrap})
    producer.produce(topic, b"value", b"key", headers=[("a", b"1"), ("b", None)])
    producer.flush(WAIT)
    consumers = t.consumer(), confluent_kafka.Consumer(t.config())
    for consumer in consumers:
        consumer.assign([TopicPartition(topic, 0, 0)])
    ours, stock = (read(consumer, 1)[0] for consumer in consumers)
    check(type(ours) is t.weir.Message and isinstance(ours, confluent_kafka.Message), type(ours))
    for message in (ours, pickle.loads(pickle.dumps(ours)), copy.deepcopy(ours)):
        equal(plain(message), plain(stock), "the message")
        check(message == stock and message in {ours})
    equal(outcome(consumers[0].commit, stock, asynchronous=False), [(topic, 0, 1, None, None)], "the commit of a stock message")

    class Value(list):
        pass

    value = Value([ours])
    for name, new in (("key", 1), ("value", value), ("headers", None), ("topic", "other"), ("error", KafkaError(KafkaError._FAIL))):
        getattr(ours, f"set_{name}")(new)
        check(getattr(ours, name)() is new, name)
    check(len(ours) == 1 and ours != stock)
    reference = weakref.ref(value)
    del ours, value
    gc.collect()
    check(reference() is None, "a cycle through a message is not collected")
    t.prove("a message equals the stock one, and can be changed, copied, pickled and collected")


def test_only_returned_records_are_committed(t):
    topic = t.filled(5)
    consumer = t.consumer(auto_commit_interval_ms=20)
    consumer.subscribe([topic])
    read(consumer, 2)
    consumer.pause(consumer.assignment())
    poll_until(lambda: offsets(consumer, topic) == 2, "an automatic commit", consumer)
    consumer.resume(consumer.assignment())
    rest = []
    while not rest:
        rest = consumer.consume(100, 1)
    equal(offsets(consumer, topic), 2, "the commit while a batch was being collected")
    poll_until(lambda: offsets(consumer, topic) == 5, "the commit of the batch", consumer)
    t.prove("automatic commits cover neither prefetched records nor a batch that consume has yet to return")


def test_an_exception_in_a_callback_reaches_the_caller(t):
    def fail(*_):
        raise ZeroDivisionError

    topic, config = t.filled(2), t.config()
    consumer = t.weir.Consumer(config)
    consumer.subscribe([topic], on_assign=fail, on_revoke=fail)
    with pytest.raises(ZeroDivisionError):
        consumer.poll(WAIT)
    read(consumer, 2)
    with pytest.raises(ZeroDivisionError):
        consumer.close()
    equal(outcome(consumer.poll, 0), ("raises", "RuntimeError"), "a poll after close")
    equal(offsets(t.weir.Consumer(config), topic), 2, "the committed offset")
    t.prove("the rebalance and the final commit complete although their callbacks raise")


def test_callbacks_may_change_the_subscription_and_the_partitions(t):
    first, second, revoked = t.filled(1), t.filled(1), []
    consumer = t.consumer()

    def switch(*_):
        consumer.unsubscribe()
        consumer.subscribe([second], on_assign=lambda *_: consumer.assign([TopicPartition(first, 0, 0)]))

    consumer.subscribe([first], on_assign=switch, on_revoke=lambda _, partitions: revoked.extend(it.topic for it in partitions))
    equal([it.topic() for it in read(consumer, 1)], [first], "the topic that on_assign chose")
    equal((revoked, consumer.poll(0.3)), ([first], None), "the revoked topics and the next message")
    consumer.unsubscribe()
    equal(consumer.assignment(), [], "the assignment")
    t.prove("unsubscribe, subscribe and assign work inside on_assign")


def test_a_slow_program_loses_its_partitions(t):
    topic, calls = t.filled(3), []
    consumer = t.consumer(session_timeout_ms=2000, heartbeat_interval_ms=200, max_poll_interval_ms=2000)
    consumer.subscribe([topic], on_lost=lambda *_: calls.append(outcome(consumer.commit, asynchronous=False)))
    errors = []
    while KafkaError._MAX_POLL_EXCEEDED not in errors:
        poll_until(consumer.assignment, "an assignment", consumer)
        time.sleep(3)
        errors = [it.error() for it in poll_until(lambda: calls, "on_lost", consumer) if it.error()]
        equal(calls.pop(), ("raises", "_ASSIGNMENT_LOST"), "a commit in on_lost")
    t.produce(topic, [b"again"])
    while read(consumer, 1)[0].value() != b"again":
        pass
    t.prove("after max.poll.interval.ms come _MAX_POLL_EXCEEDED and on_lost, and the consumer joins again")


def test_memory_is_bounded_and_reported(t):
    topic, statistics = t.topic(), []
    t.produce(topic, [bytes(256 << 10)] * 200, **{"compression.type": "zstd", "linger.ms": 100})
    consumer = t.consumer(buffer_memory="8MiB", statistics_interval_ms=10, stats_cb=lambda text: statistics.append(json.loads(text)))
    consumer.subscribe([topic])
    sizes = []
    while sum(sizes) < 200:
        sizes.append(len(consumer.consume(200 - sum(sizes), WAIT)))
    equal(max(sizes), 8, "the records of 256 KiB in a quarter of buffer.memory")
    consumer.commit(asynchronous=False)
    statistics.clear()
    poll_until(lambda: statistics, "statistics", consumer)
    pool, partition = statistics[0]["buffer_memory"], statistics[0]["topics"][topic]["partitions"]["0"]
    check(0 < pool["peak_bytes"] <= pool["limit_bytes"] == 8 * MIB, pool)
    equal([partition[it] for it in ("hi_offset", "committed_offset", "consumer_lag", "rxmsgs")], [200, 200, 0, 200], "the statistics")

    large = t.topic(max_message_bytes=4 * MIB)
    t.produce(large, [bytes(2 * MIB)], **{"message.max.bytes": 4 * MIB})
    t.produce(large, [b"next"])
    consumer = t.consumer(buffer_memory=MIB)
    consumer.assign([TopicPartition(large, 0, 0)])
    message, = read(consumer, 1)
    check(plain(message) == ("MSG_SIZE_TOO_LARGE", large, 0, 0) and "buffer.memory" in message.error().str(), message.error())
    consumer.seek(TopicPartition(large, 0, 1))
    equal(read(consumer, 1)[0].value(), b"next", "the record after the large one")
    t.prove(f"50 MiB of records pass through 8 MiB (peak {pool['peak_bytes']}), and a record that cannot fit is an error")


def test_an_outage_reaches_error_cb_and_the_logger(t):
    server, errors, lines = Weir(t), [], []
    logger, handler = logging.getLogger("outage"), logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    logger.addHandler(handler)
    topic = topic_of(t, server)
    consumer = t.consumer(bootstrap_servers=server.bootstrap, error_cb=errors.append, logger=logger)
    consumer.assign([TopicPartition(topic, 0, 0)])
    poll_until(lambda: consumer.get_watermark_offsets(TopicPartition(topic, 0), cached=True) == (0, 0), "a fetch", consumer)
    server.kill()
    equal(poll_until(lambda: KafkaError._ALL_BROKERS_DOWN in errors and any(server.bootstrap in it for it in lines),
                     lambda: f"the reports: {errors} {lines}", consumer), [], "messages")
    check(KafkaError._TRANSPORT in errors, errors)
    with pytest.raises(KafkaException, match="_TRANSPORT"):
        consumer.list_topics(timeout=0.2)
    server.start()
    t.produce(topic, [b"back"], **{"bootstrap.servers": server.bootstrap})
    equal(read(consumer, 1)[0].value(), b"back", "the record after the outage")
    t.prove("an outage gives _TRANSPORT, _ALL_BROKERS_DOWN and a log line with the address, and the consumer recovers")
