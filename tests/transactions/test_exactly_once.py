"""Kafka's own exactly-once programs against a broker that is killed."""

import random
import time

import pytest

from weirtest.brokers import JAVA, java_command
from weirtest.kit import check, equal, lines_of, wait_until
from weirtest.session import PROPERTIES, Session, is_settled, stable_offset
from weirtest.weir import Weir, fill, read_all, topic_of, value_of

pytestmark = pytest.mark.jvm

BACKLOG, RECORD_BYTES = 600, 20


@pytest.mark.parametrize("rounds", [
    pytest.param(3, id="3_rounds", marks=pytest.mark.seconds(25)),
    pytest.param(25, id="100_rounds_part_1", marks=[pytest.mark.full, pytest.mark.seconds(120)]),
    pytest.param(25, id="100_rounds_part_2", marks=[pytest.mark.full, pytest.mark.seconds(120)]),
    pytest.param(25, id="100_rounds_part_3", marks=[pytest.mark.full, pytest.mark.seconds(120)]),
    pytest.param(25, id="100_rounds_part_4", marks=[pytest.mark.full, pytest.mark.seconds(120)]),
])
def test_transactional_message_copier(test, rounds):
    rng = random.Random(test.seed)
    server = Weir(test, overrides=PROPERTIES)
    source, sink = topic_of(test, server), topic_of(test, server)
    process, total, seen = None, 0, 0

    def copied():
        """The committed offset as last seen; starts the copier unless it is running."""
        nonlocal process, seen
        error, offset = stable_offset(server, "copier", source)
        seen = max(seen, offset)
        if seen < total and (process is None or process.poll() is not None):
            process = test.spawn(*java_command("4.4.0"), "org.apache.kafka.tools.TransactionalMessageCopier",
                                 "--broker-list", server.bootstrap, "--input-topic", source, "--input-partition", 0,
                                 "--output-topic", sink, "--consumer-group", "copier", "--transactional-id", "copier",
                                 "--transaction-size", 5, "--enable-random-aborts")
            lines_of(process)
        check(error or offset == seen or seen == 0, f"the committed offset went back from {seen} to {offset}")
        return seen

    def visible():
        values = [value for _, value in read_all(server, sink, committed=True)]
        equal(values, [value_of(number, RECORD_BYTES) for number in range(len(values))], "each record once, in order")
        return len(values)

    for number in range(rounds):
        total += len(fill(server, source, BACKLOG - (total - seen), RECORD_BYTES, first=total))
        wait_until(lambda goal=seen + 20: copied() >= goal, "progress of the copier", 300, pause=0.005)
        time.sleep(rng.random() / 20)
        server.kill()
        if number % 10 == 1:
            process.kill()
            process.wait()
            server.start()
            count = visible()
            # Nothing is written now: whatever is visible, its offset was committed with it.
            Session(server, "copier")
            wait_until(lambda: stable_offset(server, "copier", source)[0] == 0, "the markers")
            equal(visible(), stable_offset(server, "copier", source)[1], "visible records and the committed offset")
            check(count <= visible(), "records of an open transaction were visible")
        else:
            server.start()
    wait_until(lambda: copied() == total, "the end of the copy", 300)
    wait_until(lambda: is_settled(server, sink) and is_settled(server, "__consumer_offsets"), "the last markers")
    equal(visible(), total, "copied records")
    aborted = len(read_all(server, sink)) - total
    check(aborted > 0, "no transaction was aborted")
    check(not server.log.read_text().count("disagrees with its partitions"), "a crash needed a repair")
    test.prove(f"{rounds} kills: {total} records copied exactly once, {aborted} aborted ones invisible, no open transaction")


@pytest.mark.seconds(25)
def test_kafka_streams(test):
    from confluent_kafka import Producer
    server = Weir(test, overrides=PROPERTIES)
    source, sink = topic_of(test, server), topic_of(test, server)
    producer = Producer({"bootstrap.servers": server.bootstrap, "enable.idempotence": True, "reconnect.backoff.max.ms": 200})

    def send(lines):
        for _ in range(lines):
            producer.produce(source, b"fox")
        equal(producer.flush(120), 0, "undelivered lines")

    def counts():
        return [int.from_bytes(value, "big") for _, value in read_all(server, sink, committed=True)]
    send(100)
    # It runs until it has counted "end", which never comes.
    process = test.spawn(*java_command("4.4.0", extra=["-Dprocessing.guarantee=exactly_once_v2"]), JAVA / "WordCount.java",
                         server.bootstrap, "app", source, sink, test.scratch / "state", "end=1")
    wait_until(lambda: counts()[-1:] == [100], "the first counts", 300, pause=0.5)
    check(server.metric("weir_transactions_committed_total") > 0, "Streams used no transaction")
    send(100)
    server.kill()
    server.start()
    send(100)
    wait_until(lambda: counts()[-1] >= 300 and is_settled(server, sink), "the last counts", 300, pause=0.5)
    process.kill()
    equal((counts()[-1], counts()), (300, sorted(set(counts()))), "the counts")
    test.prove("exactly_once_v2: a word count with a state store is exact across kill -9 of the broker")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_kafka_transactions_sh(test):
    server = Weir(test, overrides=PROPERTIES)
    topic = topic_of(test, server)
    Session(server, "stuck").write(topic, b"open")

    def run(*arguments):
        return test.run(*java_command("4.4.0"), "org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", server.bootstrap, *arguments)
    check("Ongoing" in run("list"), "list")
    check(f"{topic}-0" in run("describe", "--transactional-id", "stuck"), "describe")
    check(not is_settled(server, topic), "the transaction is not open")
    run("abort", "--topic", topic, "--partition", 0, "--start-offset", 0)
    check(is_settled(server, topic), "the transaction is still open")
    test.prove("list, describe and abort")
