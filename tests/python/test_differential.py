"""weir's consumer and the stock one get the same calls, and must return, raise and call back the same."""

import itertools
import os
import random
import struct

import confluent_kafka
import pytest
from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, OFFSET_INVALID, OFFSET_STORED, Producer, TopicPartition

from python.support import MARK, outcome, plain, poll_until, read
from weirtest.kit import CODECS, WAIT, check, equal, wait_until

pytestmark = MARK
FIRST_TIME_MS, TAIL = 1_700_000_000_000, -2000


def compare(t, scenario, *arguments):
    """Runs `scenario` with each consumer class, and returns the trace that both gave."""
    stock, ours = (list(scenario(t, kind, *arguments)) for kind in (confluent_kafka.Consumer, t.weir.Consumer))
    check(t.weir.Consumer.__module__.startswith("weir.") and confluent_kafka.Consumer is not t.weir.Consumer, "the classes must differ")
    for step, (expected, got) in enumerate(zip(stock, ours)):
        start = max(len(os.path.commonprefix([str(expected), str(got)])) - 200, 0)
        check(got == expected, f"step {step} differs\nstock: {str(expected)[start:][:600]}\nweir:  {str(got)[start:][:600]}\nafter:",
              *(f"\n  {str(it)[:170]}" for it in stock[max(step - 8, 0):step]))
    equal(len(ours), len(stock), "the steps")
    return stock


def varied_topic(t, rng):
    """Partition 0 has every codec, null keys and values, and headers. Partition 1 has transactions. Partition 2 is empty."""
    topic, counts, times = t.topic(partitions=3), [], iter(range(FIRST_TIME_MS, FIRST_TIME_MS + 10**6, 10))

    def send(producer, partition):
        counts.append(rng.randint(3, 12))
        for _ in range(counts[-1]):
            key, value, header = (rng.choice([None, b"", rng.randbytes(rng.randint(1, 9)) * 20]) for _ in range(3))
            headers = rng.choice([None, [("h", header)], [("a", b"1"), ("é", None), ("a", b"")]])
            producer.produce(topic, value, key, partition, timestamp=next(times), headers=headers)
        equal(producer.flush(WAIT), 0, "unsent records")

    for codec in CODECS:
        send(Producer({"bootstrap.servers": t.bootstrap, "compression.type": codec}), 0)
    producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": topic})
    producer.init_transactions(WAIT)
    for end in rng.sample([producer.commit_transaction, producer.abort_transaction] * 3, 6):
        producer.begin_transaction()
        send(producer, 1)
        end(WAIT)
    consumer = confluent_kafka.Consumer(t.config())

    def end_of(partition):
        return consumer.get_watermark_offsets(TopicPartition(topic, partition), WAIT)[1]

    wait_until(lambda: end_of(1) == sum(counts[len(CODECS):]) + 6, "the last transaction marker")
    ends = [end_of(partition) for partition in range(3)]
    consumer.close()
    markers = [end + number for number, end in enumerate(itertools.accumulate(counts[len(CODECS):]))]
    return topic, ends, markers


def random_calls(t, kind, topic, ends, markers, seed):
    """One partition is assigned at a time, because the order between partitions is not defined."""
    rng, commits = random.Random(seed), []
    stores = rng.random() < 0.5
    consumer = kind(t.config(enable_auto_commit=False, enable_auto_offset_store=stores, enable_partition_eof=True,
                             auto_offset_reset=rng.choice(["earliest", "latest"]),
                             isolation_level=rng.choice(["read_committed", "read_uncommitted"]),
                             on_commit=lambda error, partitions: commits.append((plain(error), plain(partitions)))))
    everything = [TopicPartition(topic, index) for index in range(3)]
    last = index = None

    def at(offset=OFFSET_INVALID):
        return TopicPartition(topic, index, offset)

    def some_offset():
        return rng.choice([OFFSET_BEGINNING, OFFSET_END, TAIL - rng.randint(1, 20), *(rng.randint(0, ends[index]) for _ in range(4))])

    def advance():
        """Reads a few messages, but none after the end of the partition. It does not stop before a marker, where the positions may differ."""
        nonlocal last
        count, uses_consume, messages = rng.randint(1, 15), rng.random() < 0.5, []

        def is_done():
            nonlocal count
            messages.extend(consumer.consume(count - len(messages), 0.02) if uses_consume else [it for it in [consumer.poll(0.02)] if it is not None])
            if len(messages) == count and index == 1 and messages[-1].offset() + 1 in markers:
                count += 1
            return len(messages) == count or (messages and messages[-1].error())

        wait_until(is_done, f"{count} messages or the end", pause=0)
        last = messages[-1]
        return plain(messages)

    for step in range(300 if t.full else 70):
        call = "assign" if step == 0 else rng.choice(
            ["assign", "seek", "pause", "read", "read", "store", "commit", "commit message", "commit offsets", "commit async", "lookups"])
        if call == "assign":
            if index is not None:
                yield "unassign", outcome(consumer.incremental_unassign, [at()])
            index = rng.choice([0, 0, 1, 1, 2])
            start = at(rng.choice([OFFSET_INVALID, OFFSET_STORED, some_offset(), some_offset()]))
            yield call, plain(start), outcome(rng.choice([consumer.assign, consumer.incremental_assign]), [start])
            # librdkafka commits a stored offset only beyond the committed offset that it has last seen, so both must look that up.
            yield "position", outcome(consumer.position, everything), outcome(consumer.committed, everything, WAIT)
            yield "read", advance()
        elif call == "seek" and not last.error():
            target = at(some_offset())
            yield call, plain(target), outcome(consumer.seek, target), outcome(consumer.position, [at()])
            yield "read", advance()
        elif call == "pause" and not last.error():
            yield call, outcome(consumer.pause, [at()]), outcome(consumer.poll, 0.03), outcome(consumer.resume, [at()])
        elif call == "read" and not last.error():
            yield call, advance(), outcome(consumer.position, everything)
        elif call == "store":
            yield call, outcome(consumer.store_offsets, **rng.choice([{"message": last}, {"offsets": [at(rng.randint(0, ends[index]))]}]))
        elif call == "commit":
            yield call, outcome(consumer.commit, asynchronous=False), outcome(consumer.committed, everything, WAIT)
        elif call == "commit message":
            yield call, outcome(consumer.commit, last, asynchronous=False), outcome(consumer.committed, everything, WAIT)
        elif call == "commit offsets":
            offsets = [TopicPartition(topic, it, rng.randint(0, ends[it]), f"note {step}") for it in rng.sample(range(3), 2)]
            yield call, sorted(outcome(consumer.commit, offsets=offsets, asynchronous=False)), outcome(consumer.committed, everything, WAIT)
        elif call == "commit async" and not last.error():
            consumer.pause([at()])
            yield call, outcome(consumer.commit), plain(poll_until(lambda: commits, "on_commit", consumer)), commits.pop()
            consumer.resume([at()])
        elif call == "lookups":
            yield (call, outcome(consumer.assignment), outcome(consumer.get_watermark_offsets, rng.choice(everything), WAIT),
                   outcome(consumer.offsets_for_times, [at(FIRST_TIME_MS + rng.randint(0, 1200))], WAIT))
    consumer.close()


@pytest.mark.seconds(15)
def test_random_calls(t):
    log = varied_topic(t, random.Random(t.seed))
    steps = sum(len(compare(t, random_calls, *log, t.seed + run)) for run in range(6 if t.full else 3))
    t.prove(f"{steps} random steps of seed {t.seed} give the same results")


def test_the_position_passes_a_final_marker_one_poll_sooner(t):
    topic, _, (*earlier, marker) = varied_topic(t, random.Random(t.seed))
    positions = []
    for kind in (confluent_kafka.Consumer, t.weir.Consumer):
        consumer = kind(t.config(isolation_level="read_uncommitted"))
        consumer.assign([TopicPartition(topic, 1, 0)])
        read(consumer, marker - len(earlier))
        positions.append(consumer.position(consumer.assignment())[0].offset)
        consumer.close()
    equal(positions, [marker, marker + 1], "the stock position and weir's")
    t.prove("after the last record of a fetch, weir's position is already beyond the marker that follows")


def test_seek_also_restarts_a_partition_without_an_offset(t):
    topic, outcomes = t.filled(3), []
    for kind in (confluent_kafka.Consumer, t.weir.Consumer):
        consumer = kind(t.config(auto_offset_reset="error"))
        consumer.assign([TopicPartition(topic, 0, 99)])
        equal(read(consumer, 1)[0].error().name(), "_AUTO_OFFSET_RESET", "the error")
        try:
            consumer.seek(TopicPartition(topic, 0, 1))
            outcomes.append(read(consumer, 1)[0].offset())
        except confluent_kafka.KafkaException as raised:
            outcomes.append(raised.args[0].name())
        consumer.assign([TopicPartition(topic, 0, 0)])
        outcomes.append(read(consumer, 1)[0].offset())
        consumer.close()
    equal(outcomes, ["_STATE", 0, 1, 0], "the results of seek and assign, of the stock consumer and then of weir's")
    t.prove("after _AUTO_OFFSET_RESET, assign restarts the partition in both consumers, and seek only in weir's")


def mistakes(t, kind, topic):
    consumer = kind(t.config(enable_auto_offset_store=False, auto_offset_reset="error"))
    first, second, missing = (TopicPartition(topic, index) for index in (0, 1, 7))
    yield outcome(consumer.memberid), outcome(consumer.assignment), outcome(consumer.poll, 0), outcome(consumer.consume, 0, 0)
    for topics in ([], [""], [topic, topic], ["^("], topic, (topic,)):
        yield topics, outcome(consumer.subscribe, topics)
    yield outcome(consumer.subscribe, [topic], on_assign=3), outcome(consumer.unsubscribe), outcome(consumer.consume, 1_000_001)
    yield outcome(consumer.assign, first), outcome(consumer.assign, [(topic, 0)]), outcome(consumer.seek, (topic, 0)), outcome(consumer.poll, "1")
    yield outcome(consumer.seek, TopicPartition(topic, 0, 1)), outcome(consumer.pause, [first]), outcome(consumer.resume, [first])
    yield outcome(consumer.store_offsets), outcome(consumer.store_offsets, offsets=[TopicPartition(topic, 0, 1)])
    yield outcome(consumer.commit, asynchronous=False), outcome(consumer.commit, offsets=[first], asynchronous=False), outcome(consumer.commit, "x")
    yield outcome(consumer.assign, [first, first]), outcome(consumer.assign, [TopicPartition(topic, 0, -7)])
    yield outcome(consumer.get_watermark_offsets, first, cached=True), outcome(consumer.offsets_for_times, [])
    consumer.assign([TopicPartition(topic, 0, 0)])
    message, = read(consumer, 1)
    yield outcome(consumer.get_watermark_offsets, first, cached=True)
    yield outcome(consumer.incremental_assign, [first]), outcome(consumer.incremental_unassign, [second])
    yield outcome(consumer.seek, TopicPartition(topic, 1, 0)), outcome(consumer.seek, TopicPartition(topic, 0, OFFSET_STORED))
    yield outcome(consumer.store_offsets, offsets=[TopicPartition(topic, 1, 1)]), outcome(consumer.commit, message, [first])
    yield outcome(consumer.get_watermark_offsets, missing, WAIT)
    for start in (second, TopicPartition(topic, 0, 99)):
        consumer.assign([start])
        yield plain(read(consumer, 1))[0][:3]
    metadata = consumer.list_topics(topic, WAIT)
    yield metadata.cluster_id, metadata.controller_id, repr(metadata.brokers), repr(metadata.topics), outcome(consumer.cluster_id, WAIT)
    yield [vars(it) for it in metadata.topics[topic].partitions.values()], topic in consumer.list_topics(timeout=WAIT).topics
    yield plain(consumer.list_topics("missing", WAIT).topics["missing"].error)
    consumer.unassign()
    consumer.subscribe(["missing"])
    yield plain(read(consumer, 1))[0][:2]
    yield outcome(consumer.close), outcome(consumer.close)
    for name in ("poll", "consume", "assignment", "unassign", "unsubscribe", "commit", "memberid", "consumer_group_metadata", "list_topics"):
        yield name, outcome(getattr(consumer, name))


def test_mistakes_and_lookups(t):
    missing = {name for name in dir(confluent_kafka.Consumer) if not hasattr(t.weir.Consumer, name)}
    missing |= {name for name in dir(confluent_kafka.Message) if not hasattr(t.weir.Message, name)}
    equal(missing, set(), "methods that weir lacks")
    t.prove(f"{len(compare(t, mistakes, t.filled(3, partitions=2)))} groups of wrong calls and lookups give the same results")


def automatic_commits(t, kind, topic, stores):
    config, partition = t.config(auto_commit_interval_ms=50, enable_auto_offset_store=stores), TopicPartition(topic, 0)
    reported = []
    consumer = kind(config | {"on_commit": lambda _, partitions: reported.extend(it.offset for it in partitions)})
    observer = confluent_kafka.Consumer(config)

    def process(count):
        for message in read(consumer, count):
            if not stores:
                consumer.store_offsets(message)

    consumer.subscribe([topic])
    process(8)
    wait_until(lambda: observer.committed([partition], WAIT)[0].offset == 8, f"a commit of {kind} without a poll")
    yield poll_until(lambda: 8 in reported, "on_commit", consumer)
    consumer.seek(TopicPartition(topic, 0, 1))
    process(2)
    yield outcome(consumer.commit, **{"async": False}), outcome(consumer.commit, synchronous=True)
    consumer.close()
    yield observer.committed([partition], WAIT)[0].offset
    observer.close()


@pytest.mark.parametrize("stores", [True, False], ids=["automatic-store", "store_offsets"])
def test_automatic_commits(t, stores):
    equal(compare(t, automatic_commits, t.filled(8), stores)[-1], 3, "the offset after close")
    t.prove("stored offsets are committed without a poll, and by close also after a seek backwards")


def new_subscriptions(t, kind, first, second):
    consumer = kind(t.config())
    for topic, count in ((first, 1), (second, 3), (first, 2)):
        consumer.subscribe([topic])
        yield plain(read(consumer, count))
    consumer.close()
    consumer = kind(t.config())
    # librdkafka ignores the pause of a partition that it has no object for yet.
    consumer.position([TopicPartition(first, 0)])
    consumer.subscribe([first], on_assign=lambda _, partitions: consumer.pause(partitions))
    yield poll_until(consumer.assignment, "an assignment", consumer), consumer.poll(0.3)
    consumer.resume(consumer.assignment())
    yield plain(read(consumer, 3))
    consumer.close()


def test_new_subscriptions(t):
    compare(t, new_subscriptions, t.filled(3), t.filled(3))
    t.prove("subscribe stops the former topic at once, and on_assign can pause its partitions")


def patterns(t, kind, topics, settings):
    consumer = kind(t.config(**settings))
    consumer.subscribe(topics)
    poll_until(consumer.assignment, "an assignment", consumer)
    yield plain(consumer.assignment())
    consumer.close()


def test_patterns(t):
    prefix = t.name("p")
    wanted, _ = t.topic(f"{prefix}.orders"), t.topic(f"{prefix}.retry")
    for topics, settings in (([f"^{prefix}[[:punct:]]orders"], {}), ([f"^{prefix}.retry", f"^{prefix}.orders.*"], {"group_protocol": "consumer"})):
        equal([it[0] for it in compare(t, patterns, topics, settings)[0]], [wanted], f"the topics of {topics}")
    t.prove("a pattern may have POSIX classes, and must match the whole name only under the consumer protocol")


def group_life(t, kind, topic, settings):
    config, calls = t.config(heartbeat_interval_ms=200, **settings) if "group_protocol" not in settings else t.config(**settings), []
    is_eager = not settings
    everything = [TopicPartition(topic, index) for index in range(2)]

    def on_assign(consumer, partitions):
        if partitions:
            calls.append(("assign", consumer is member, plain(partitions), plain(consumer.assignment())))
        if len(calls) == 1 and partitions:
            calls.append(outcome(consumer.incremental_assign if is_eager else consumer.assign, partitions))
            partitions[0].offset = 7
            (consumer.assign if is_eager else consumer.incremental_assign)(partitions)

    def on_revoke(consumer, partitions):
        calls.append(("revoke", len(partitions), len(consumer.assignment())))

    member, other = kind(config), confluent_kafka.Consumer(config)
    member.subscribe([f"^{topic[:-1]}", f"^{topic}$"] if is_eager else [topic], on_assign=on_assign, on_revoke=on_revoke)
    yield sorted(plain(read(member, 13))), calls[:], plain(member.assignment())
    metadata = member.consumer_group_metadata()
    yield metadata[:7], struct.unpack("=i", metadata[7:11])[0] > 0, metadata[11:] == f"{config['group.id']}\0{member.memberid()}\0\1".encode()
    other.subscribe([topic])
    yield poll_until(lambda: len(member.assignment()) == len(other.assignment()) == 1, "one partition each", member, other)
    yield [it[0] for it in calls[2:]], calls[2], outcome(other.committed, other.assignment(), WAIT)[0][2]
    other.close()
    yield poll_until(lambda: len(member.assignment()) == 2, "both partitions again", member)
    calls[:] = ["closing", "closing"]
    member.close()
    observer = confluent_kafka.Consumer(config)
    yield calls, outcome(observer.committed, everything, WAIT)
    observer.close()


@pytest.mark.parametrize("settings", [{}, {"partition_assignment_strategy": "cooperative-sticky"}, {"group_protocol": "consumer"}],
                         ids=["eager", "cooperative", "kip848"])
def test_group_life(t, settings):
    trace = compare(t, group_life, t.filled(10, partitions=2), settings)
    equal([it[2] for it in trace[-1][1]], [10, 10], "the offsets after close")
    t.prove("callbacks, start offsets and automatic commits agree while a stock member joins and leaves")
