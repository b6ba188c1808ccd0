"""The agent's checks of declared sizes, in brokers that exit at their first OutOfMemoryError."""

import contextlib
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from agent import oversized
from weirtest import agent, batches, brokers, frames
from weirtest.cluster import KAFKA_3, KAFKA_4, MIB
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.wire import Wire

pytestmark = pytest.mark.jvm
PRODUCE, REQUEST_TIMED_OUT, INVALID_RECORD = 0, 7, 87
HEAP_BYTES = 256 * MIB
COMPACT = {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
TOPICS = {"plain": {}, "recompressed": {"compression.type": "lz4"}, "uncompressed": {"compression.type": "uncompressed"},
          "compacted": COMPACT, "stored": {}}
SENDER = "client=tests principal=User:ANONYMOUS address=127.0.0.1"


class Kafka:
    def __init__(self, broker):
        self.broker, self.client = broker, Wire(broker.bootstrap)
        for topic, config in TOPICS.items():
            self.create(topic, config)

    def create(self, topic, config):
        equal(self.client.create_topic(topic, config=config), 0, "CreateTopics")
        wait_until(lambda: self.client.offset_for(topic, 0, -1)[0] == 0, f"{topic} has a leader")

    def agent(self, command, *options):
        return agent.run(command, self.broker.pid, *options)

    def send(self, request):
        """The response, or None if the broker has closed the connection."""
        with socket.create_connection(("127.0.0.1", self.broker.port), WAIT) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            size = stream.read(4)
            return stream.read(struct.unpack(">i", size)[0]) if size else None

    def retried(self, attempt):
        """The error after a client's retries. The agent asks for one while its forced collections have no time left."""
        return wait_until(lambda: (error := attempt()) != REQUEST_TIMED_OUT and [error], self.broker.tail, pause=1)[0]

    def produce(self, topic, batch):
        with contextlib.closing(Wire(self.broker.bootstrap)) as client:
            return self.retried(lambda: client.produce(topic, 0, batch)[0])

    def produce_legacy(self, topic, message):
        name = struct.pack(">h", len(topic)) + topic.encode()
        response = self.send(oversized.header(PRODUCE, 2) + struct.pack(">hii", 1, 30_000, 1) + name + struct.pack(">iii", 1, 0, len(message)) + message)
        return struct.unpack_from(">h", response, 16 + len(name))[0]

    def lines(self, text):
        return [line for line in self.broker.log.read_text().splitlines() if text in line]

    @contextlib.contextmanager
    def refusing(self, api, partition="", event="refused a request"):
        """The agent logs one line with the sender."""
        before = len(self.lines(event))
        yield
        new = self.lines(event)[before:]
        check(len(new) == 1 and f"api={api} {SENDER}{partition and f' partition={partition}-0'}: " in new[0], f"{new}\n{self.broker.tail()}")

    def await_postponement(self, topic):
        def is_postponed():
            equal(self.produce(topic, frames.batch([b""], batches.now_ms(), key=b"later")), 0, "a small record")
            return [it for it in self.lines("postponed cleaning a partition") if f"partition={topic}-0: the decoded batch needs" in it]
        wait_until(is_postponed, self.broker.tail, pause=0.5)
        check(not self.lines("as uncleanable"), self.broker.tail())

    def compact(self, topic):
        """Returns when the cleaner has passed all records that the topic had, and has nothing left to do in it."""
        end = self.client.offset_for(topic, 0, -1)[1]
        # Only a later record closes the active segment. A second one would start another pass, which takes heap from the next check.
        equal(self.produce(topic, frames.batch([b""], batches.now_ms() + 100, key=b"later")), 0, "a small record")

        def is_clean():
            checkpoint = self.broker.data / "cleaner-offset-checkpoint"
            return any(line.startswith(f"{topic} 0 ") and int(line.split()[2]) >= end for line in checkpoint.read_text().splitlines())
        wait_until(is_clean, lambda: f"{topic} is compacted:\n{self.broker.tail()}", pause=0.5)


@contextlib.contextmanager
def started(test, version, *java_options, **more):
    properties = {"message.max.bytes": 100 * MIB, "log.cleaner.backoff.ms": 200, "log.cleaner.dedupe.buffer.size": 4 * MIB,
                  "broker.session.timeout.ms": 120_000, **more}
    with brokers.shared(f"kafka-{version}", properties, test.scratch / "broker", heap=str(HEAP_BYTES),
                        java_options=["-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError", *java_options]) as broker:
        yield Kafka(broker)


def check_requests(test, kafka, version):
    for request in oversized.topic_names(1_000_000), oversized.tags_in_header(10_000), oversized.tags_in_body(10_000):
        check(kafka.send(request), f"no response to a request at the limit:\n{kafka.broker.tail()}")
    keyed = oversized.header(PRODUCE, 3) + struct.pack(">hhii", -1, 1, 1000, 30_000_000) + bytes(30_000_000)
    beyond = [("METADATA", oversized.topic_names(1_000_001)), ("PRODUCE", keyed),
              ("API_VERSIONS", oversized.tags_in_header(10_001)), ("API_VERSIONS", oversized.tags_in_body(10_001))]
    if version == KAFKA_4:
        equal([kafka.send(request) for _, request in beyond], [None] * len(beyond), "the responses")
        status = kafka.agent("status")
        check("this release limits arrays and tagged fields itself" in status and not kafka.lines("refused a request"), status)
        test.prove("Kafka's own limits on arrays and tagged fields apply, without the agent's")
        return
    for api, request in beyond:
        with kafka.refusing(api):
            equal(kafka.send(request), None, "the response")
    # A network thread cannot wait for the collection that would make this final.
    with kafka.refusing("METADATA", event="asked a client to retry"):
        equal(kafka.send(oversized.tags_in_each_topic(1000, 10_000)), None, "the response")
    test.prove("requests at Kafka 4.4's limits get a response; one beyond them or beyond the heap loses its connection, and is named")


def check_produce(test, kafka, version):
    too_large, many, false_size = oversized.zeros(300 * MIB), oversized.zeros(100_000, 3000), oversized.zeros(8, declared_bytes=1500 * MIB)
    headers = oversized.empty_headers(3_000_000)
    # Each fits once, but not with its copies. A byte that is not UTF-8 becomes three.
    copied = oversized.large_header(b"", 130 * MIB), oversized.large_header(b"\xff" * (50 * MIB), 0)
    cases = [("recompressed", batch) for batch in (too_large, many, oversized.zeros(MIB, 150), false_size, headers, *copied)]
    cases += [("compacted", too_large), ("compacted", false_size)]
    cases += [("uncompressed", oversized.zeros(120 * MIB)), ("plain", oversized.empty_records(6_000_000)),
              ("compacted", oversized.empty_records(500_000)),
              ("plain", oversized.snappy_block(1500 * MIB, framed=True)), ("plain", oversized.snappy_block(1500 * MIB, framed=False))]
    for number, (topic, batch) in enumerate(cases):
        with kafka.refusing("PRODUCE", topic):
            equal(kafka.produce(topic, batch), INVALID_RECORD, f"the error of case {number}")
    if version == KAFKA_3:
        for message in oversized.legacy_message(1500 * MIB), oversized.empty_legacy_messages(2_000_000):
            with kafka.refusing("PRODUCE", "plain"):
                equal(kafka.retried(lambda message=message: kafka.produce_legacy("plain", message)), INVALID_RECORD, "the error in the old format")
    equal({topic: kafka.client.offset_for(topic, 0, -1) for topic in TOPICS}, dict.fromkeys(TOPICS, (0, 0)), "the end offsets")
    answers = kafka.client.call("Produce", transactional_id=None, acks=-1, timeout_ms=60_000, topics=[
        {"name": topic, "partitions": [{"index": 0, "records": too_large}]} for topic in ("recompressed", "stored")])
    equal({it["name"]: it["partitions"][0]["error"] for it in answers["topics"]}, {"recompressed": INVALID_RECORD, "stored": 0}, "the errors")
    test.prove("a batch that the heap cannot hold gets INVALID_RECORD, but only for a partition that would have to allocate it")
    return too_large


def check_large_records(test, kafka):
    large = oversized.zeros(HEAP_BYTES // 2)
    with ThreadPoolExecutor(4) as threads:
        for number in range(4):
            kafka.create(f"parallel{number}", TOPICS["recompressed"])
        equal(list(threads.map(lambda number: kafka.produce(f"parallel{number}", large), range(4))), [0] * 4, "the errors")
    check(batches.decode(kafka.client.fetch("parallel3", 0, 0)[-1]) == ("lz4", [bytes(HEAP_BYTES // 2)]), "the record has changed")
    equal(kafka.retried(lambda: kafka.client.offset_for("parallel3", 0, 1)[0]), 0, "the error of a search")
    for codec in "none", "gzip", "snappy", "lz4", "zstd":
        values = batches.random_values(10 * MIB)
        offset = kafka.client.offset_for("recompressed", 0, -1)[1]
        error = kafka.produce("recompressed", batches.build(values, codec=codec))
        check(error == 0 and batches.decode(kafka.client.fetch("recompressed", 0, offset, 1)[-1]) == ("lz4", values), f"{codec}: {error}")
    test.prove("four concurrent records of half the heap are recompressed, and so are large batches of each codec")

    equal(kafka.produce("compacted", large), 0, "the error on a compacted topic")
    kafka.compact("compacted")
    check(batches.decode(kafka.client.fetch("compacted", 0, 0, 1)[-1]) == ("gzip", [bytes(HEAP_BYTES // 2)]), "the record has changed")
    test.prove("the cleaner holds a record of half the heap")


def check_uncleanable_batches(test, kafka):
    """The cleaner keeps all records of the first batch, and all headers of the second."""
    for topic, batch in ("records", oversized.zeros(100_000, 3000)), ("wide", oversized.empty_headers(3_000_000)):
        kafka.create(topic, COMPACT)
        equal(kafka.produce(topic, batch), 0, "the error of Produce")
        kafka.await_postponement(topic)
    kafka.compact("compacted")
    test.prove("a batch that only the cleaner cannot hold is accepted, and the cleaner goes on with the other partitions")


def check_many_headers(test, kafka):
    kafka.create("headers", COMPACT)
    # The second batch replaces one record of the first, so the cleaner copies the headers of the others.
    batch = oversized.many_headers(10_000, 8, 250)
    equal([kafka.produce("headers", it) for it in (batch, oversized.zeros(1))], [0, 0], "the errors")
    kafka.compact("headers")
    test.prove("a batch with 20 MB of headers' keys is accepted and compacted, because the cleaner converts one key at a time")


def check_stored_record(test, kafka, batch):
    with kafka.refusing("LIST_OFFSETS", "stored"):
        equal(kafka.client.offset_for("stored", 0, 1)[0], INVALID_RECORD, "the error of a search")
    equal(kafka.client.alter("stored", COMPACT)[0], 0, "IncrementalAlterConfigs")
    kafka.await_postponement("stored")
    kafka.compact("compacted")
    check(batches.same(kafka.client.fetch("stored", 0, 0, 1)[-1], batch), "the stored batch has changed")
    test.prove("a stored record that the heap cannot hold fails its search and postpones only its partition's cleaning, and it stays readable")


@pytest.mark.seconds(90)
@pytest.mark.parametrize("version", [KAFKA_3, pytest.param(KAFKA_4, marks=pytest.mark.full)])
def test_declared_sizes_fail_only_their_own_request(test, version):
    with started(test, version, agent.flag("heap=64MiB")) as kafka:
        check_requests(test, kafka, version)
        stored = check_produce(test, kafka, version)
        check_large_records(test, kafka)
        check_many_headers(test, kafka)
        check_stored_record(test, kafka, stored)
        status = kafka.agent("status")
        check(not agent.rows(status, "unchecked") and agent.rows(status, "refused")[0]["partition"] == "stored-0", status)
        check_uncleanable_batches(test, kafka)
        if version == KAFKA_4:
            kafka.create("limited", {**TOPICS["recompressed"], "max.decompressed.message.bytes": MIB})
            equal(kafka.produce("limited", stored), INVALID_RECORD, "the error")
            check(not kafka.lines("partition=limited-0"), "the agent has refused before Kafka")
            test.prove("max.decompressed.message.bytes applies before the agent's check")


@pytest.mark.seconds(40)
@pytest.mark.parametrize("collector", [["-XX:+DisableExplicitGC"], pytest.param(["-XX:-UseG1GC", "-XX:+UseSerialGC"], marks=pytest.mark.full)])
def test_the_checks_follow_attach_and_removal(test, collector):
    beyond, false_size = oversized.tags_in_body(10_001), oversized.zeros(8, declared_bytes=1500 * MIB)
    large = oversized.zeros(100 * MIB)
    with started(test, KAFKA_3, *collector) as kafka:
        equal(kafka.produce("recompressed", oversized.zeros(MIB)), 0, "a record that loads the classes")
        check("sizes: off" in kafka.agent("attach") and kafka.send(beyond), "the checks run without the option heap")
        for removal in ("attach", "heap=off"), ("detach",):
            check("sizes: checking" in kafka.agent("attach", "heap=64MiB") and "sizes: checking" in kafka.agent("attach", "window=256KiB"))
            with kafka.refusing("API_VERSIONS"):
                equal(kafka.send(beyond), None, "the response")
            with kafka.refusing("PRODUCE", "recompressed"):
                equal(kafka.produce("recompressed", false_size), INVALID_RECORD, "the error")
            # Each record finds its predecessors as garbage.
            equal([kafka.produce("recompressed", large) for _ in range(3)], [0] * 3, "the errors")
            check("sizes: off" in kafka.agent(*removal) and kafka.send(beyond), f"the checks remain after {removal}")
            equal(kafka.produce("recompressed", large), 0, "the error without the checks")
        test.prove("an attach with the option heap starts the checks, and heap=off and detach end them")


@pytest.mark.seconds(20)
def test_a_refused_request_returns_its_bytes_to_kafkas_pool(test):
    limits = {"queued.max.request.bytes": 4 * MIB, "socket.request.max.bytes": 3 * MIB}
    with started(test, KAFKA_3, agent.flag("heap=64MiB"), **limits) as kafka:
        for _ in range(4):
            with kafka.refusing("METADATA"):
                equal(kafka.send(oversized.topic_names(1_000_001)), None, "the response")
        equal(kafka.produce("plain", oversized.zeros(1)), 0, "the error of Produce")
        test.prove("refused requests of twice queued.max.request.bytes leave the broker working")
