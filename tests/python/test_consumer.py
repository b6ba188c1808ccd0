"""Messages, callbacks, commits and the memory bound."""

import copy
import gc
import json
import logging
import pickle
import signal
import threading
import weakref

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition

from python.support import MARK, outcome, plain, poll_until, read
from weirtest.kit import WAIT, check, equal, wait_until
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


def collected(consumer):
    """How many records the consumer has taken from its buffer."""
    return consumer._Consumer__link.native.counters()["records"]


def test_only_returned_records_are_committed(t):
    topic, batch = t.filled(5), []
    consumer = t.consumer(auto_commit_interval_ms=20)
    consumer.subscribe([topic])
    read(consumer, 2)
    wait_until(lambda: offsets(consumer, topic) == 1, "an automatic commit")
    collecting = threading.Thread(target=lambda: batch.extend(consumer.consume(4)))
    collecting.start()
    wait_until(lambda: collected(consumer) == 5, "a partial batch")
    wait_until(lambda: offsets(consumer, topic) == 2, "the commit of the message before it")
    equal(consumer.position([TopicPartition(topic, 0)])[0].offset, 2, "the position beside the partial batch")
    equal(outcome(consumer.commit, asynchronous=False), ("raises", "_NO_OFFSET"), "a commit beside it")
    equal(offsets(consumer, topic), 2, "the committed offset")
    t.produce(topic, [b"last"])
    collecting.join()
    equal([it.offset() for it in batch], [2, 3, 4, 5], "the batch")
    equal(consumer.poll(0), None, "the next poll")
    wait_until(lambda: offsets(consumer, topic) == 6, "the commit of the batch")
    t.prove("commits cover neither prefetched records nor a batch that consume has yet to return")


@pytest.mark.parametrize("closer", ["signal handler", "thread"])
def test_closing_does_not_commit_a_partial_batch(t, closer):
    topic, config = t.filled(5), t.config()
    consumer = t.weir.Consumer(config)
    consumer.subscribe([topic])
    read(consumer, 2)
    signal.signal(signal.SIGUSR1, lambda *_: consumer.close())

    def close():
        wait_until(lambda: collected(consumer) == 5, "a partial batch")
        consumer.close() if closer == "thread" else signal.raise_signal(signal.SIGUSR1)

    closing = threading.Thread(target=close)
    closing.start()
    batch = outcome(consumer.consume, 100)
    closing.join()
    equal((batch, offsets(t.weir.Consumer(config), topic)), ([], 2), "the batch and the committed offset")
    t.prove(f"close in a {closer} ends consume, and leaves its records to the next member")


def test_close_commits_partitions_that_the_group_did_not_assign(t):
    topic, config = t.filled(2), t.config(auto_commit_interval_ms=0)
    owner, consumer = t.weir.Consumer(config), t.weir.Consumer(config)
    shared, settled = t.topic(), set()
    for member in (owner, consumer):
        member.subscribe([shared], on_assign=lambda member, _: settled.add(member), on_revoke=lambda member, _: settled.discard(member))
    poll_until(lambda: len(settled) == 2 and len(owner.assignment() + consumer.assignment()) == 1, "two members", owner, consumer)
    idle = owner if consumer.assignment() else consumer
    idle.assign([TopicPartition(topic, 0, 0)])
    read(idle, 2)
    idle.close()
    equal(offsets(t.weir.Consumer(config), topic), 2, "the committed offset")
    t.prove("a member without partitions of the group commits those that it has assigned itself")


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


@pytest.mark.alone
def test_a_slow_program_loses_its_partitions(t):
    topic, calls = t.filled(3), []
    consumer = t.consumer(group_id=topic, session_timeout_ms=2000, heartbeat_interval_ms=200, max_poll_interval_ms=2000)
    consumer.subscribe([topic], on_lost=lambda *_: calls.append(outcome(consumer.commit, asynchronous=False)))
    errors = []
    while KafkaError._MAX_POLL_EXCEEDED not in errors:
        poll_until(consumer.assignment, "an assignment", consumer)
        wait_until(lambda: not t.admin.describe_consumer_groups([topic])[topic].result(WAIT).members, "an empty group", pause=0.5)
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


@pytest.mark.seconds(8)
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
