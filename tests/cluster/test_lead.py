"""A weir leader: high watermark, ISR, follower fetches and fetching by rack, with a scripted follower and with a JVM follower."""

import contextlib
import select
import socket
import struct

import pytest

from weirtest import frames, wire
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.messages import kafka
from weirtest.weir import fill, read_all

pytestmark = pytest.mark.jvm

OUT_OF_RANGE, NOT_LEADER, NOT_ENOUGH_REPLICAS, NOT_AUTHORIZED, FENCED_EPOCH, UNKNOWN_EPOCH, NOT_AVAILABLE = 1, 6, 19, 29, 74, 75, 78
OUT_OF_ORDER = 45
BY_RACK = {"replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector"}
# Longer than any case: a fetch with this wait returns only if it is woken.
FOREVER_MS = 3_600_000
ISR_METRIC = "kafka_server_replicamanager_isr{}_total"

frames.APIS["OffsetForLeaderEpoch"] = (
    23, 3, False, (("replica", "i32"), ("topics", frames.TOPICS(("index", "i32"), ("leader_epoch", "i32"), ("epoch", "i32")))),
    (("throttle_ms", "i32"), ("topics", frames.TOPICS(("error", "i16"), ("index", "i32"), ("epoch", "i32"), ("end", "i64")))))

_WANTED = (("index", "i32"), ("leader_epoch", "i32"), ("offset", "i64"), ("last_epoch", "i32"), ("log_start", "i64"), ("max_bytes", "i32"))
_FETCH = (("max_wait_ms", "i32"), ("min_bytes", "i32"), ("max_bytes", "i32"), ("isolation", "i8"), ("session", "i32"), ("epoch", "i32"),
          ("topics", [(("id", "uuid"), ("partitions", [_WANTED]))]), ("forgotten", [(("id", "uuid"), ("partitions", ["i32"]))]), ("rack", "str"))
_PARTITION = (("index", "i32"), ("error", "i16"), ("high_watermark", "i64"), ("stable", "i64"), ("log_start", "i64"),
              ("aborted", [(("producer", "i64"), ("first", "i64"))]), ("replica", "i32"), ("records", "bytes"))
_FETCHED = (("throttle_ms", "i32"), ("error", "i16"), ("session", "i32"), ("topics", [(("id", "uuid"), ("partitions", [_PARTITION]))]))
_PARTITION_TAGS = {0: ("diverging", (("epoch", "i32"), ("end", "i64"))), 1: ("leader", (("id", "i32"), ("epoch", "i32")))}
_FETCHED_TAGS = {0: ("endpoints", [(("id", "i32"), ("host", "str"), ("port", "i32"), ("rack", "str"))])}


class TagReader(frames.Reader):
    def value(self, kind, flexible):
        if kind not in (_PARTITION, _FETCHED):
            return super().value(kind, flexible)
        out = {name: self.value(field, True) for name, field in kind}
        for _ in range(self.uvarint()):
            name, field = (_PARTITION_TAGS if kind is _PARTITION else _FETCHED_TAGS)[self.uvarint()]
            out[name] = frames.Reader(self.take(self.uvarint())).value(field, True)
        return out


class Fetcher(frames.Client):
    """Sends Fetch v17 for one topic, as the replica fetcher of broker `replica` or, with -1, as a consumer."""

    def __init__(self, node, topic, replica=2, rack="", session=False):
        super().__init__(node.bootstrap, WAIT)
        self.topic_id, self.replica, self.rack = node.metadata([topic])["topics"][0]["id"], replica, rack
        self.session, self.epoch, self.response = 0, 0 if session else -1, None

    def begin(self, offsets, max_wait_ms=0, forgotten=(), **wanted):
        """`offsets`: {partition: offset}."""
        defaults = {"leader_epoch": -1, "last_epoch": -1, "log_start": 0, "max_bytes": MIB}
        partitions = [{**defaults, "index": index, "offset": offset, **wanted} for index, offset in offsets.items()]
        body = frames.encode({
            "max_wait_ms": max_wait_ms, "min_bytes": 1, "max_bytes": 10 * MIB, "isolation": 0, "session": self.session, "epoch": self.epoch,
            "topics": [{"id": self.topic_id, "partitions": partitions}], "rack": self.rack,
            "forgotten": [{"id": self.topic_id, "partitions": forgotten}] if forgotten else []}, _FETCH, True)
        client_id = b"consumer"
        if self.replica >= 0:
            body = body[:-1] + b"\1\1\x0d" + struct.pack(">iqb", self.replica, -1, 0)
            client_id = b"broker-%d-fetcher-0" % self.replica
        frame = struct.pack(">hhih", 1, 17, 0, len(client_id)) + client_id + b"\0" + body
        self.connect()
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def finish(self):
        """{partition: its response}, where `offsets` are those of the records."""
        reader = TagReader(self._read(struct.unpack(">i", self._read(4))[0]))
        reader.take(5)
        self.response = reader.value(_FETCHED, True)
        equal((self.response["error"], reader.at), (0, len(reader.data)), "the error and the size of the response")
        if self.epoch >= 0:
            self.session, self.epoch = self.response["session"], self.epoch + 1
        return {it["index"]: it | {"offsets": [offset for offset, _ in frames.values_of(it["records"] or b"")]}
                for topic in self.response["topics"] for it in topic["partitions"]}

    def ask(self, offsets, **options):
        self.begin(offsets, **options)
        return self.finish()

    def call_as_fetcher(self, api, **fields):
        """Another request, under the same client id."""
        client_id, request = b"broker-%d-fetcher-0" % self.replica, frames.request(api, self.count, **fields)
        frame = request[:8] + struct.pack(">h", len(client_id)) + client_id + request[10 + len(b"tests"):]
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        return self.receive(api)

    def one(self, offset, *fields, **options):
        """These fields of the response about partition 0."""
        found = self.ask({0: offset}, **options)[0]
        return tuple(found.get(field) for field in fields)


def append(node, topic, count=1, index=0, size=10):
    with contextlib.closing(node.wire()) as client:
        for _ in range(count):
            equal(client.produce(topic, index, wire.batch([b"x" * size]), acks=1)[0], 0, "a produce with acks=1")


def is_silent(client, seconds=0.3):
    return not select.select([client.socket], [], [], seconds)[0]


def high_watermark_and_acks(cluster):
    leader, topic = cluster[1], cluster.create_topic([[1, 2]])
    follower, consumer, producer = Fetcher(leader, topic), Fetcher(leader, topic, -1), leader.wire()
    append(leader, topic, 3)
    equal(consumer.one(0, "high_watermark", "offsets"), (0, []), "a consumer's view before replication")
    equal(follower.one(0, "high_watermark", "offsets"), (0, [0, 1, 2]), "a follower's view")
    consumer.begin({0: 0}, FOREVER_MS)
    equal(follower.one(2, "high_watermark", "offsets", last_epoch=0), (2, [2]), "a follower at offset 2")
    equal((consumer.finish()[0]["offsets"], leader.wire().offset_for(topic, 0, -1)), ([0, 1], (0, 2)), "the waiting consumer and ListOffsets")

    follower.begin({0: 3}, FOREVER_MS, last_epoch=0)
    producer.send("Produce", transactional_id=None, acks=-1, timeout_ms=FOREVER_MS,
                  topics=[{"name": topic, "partitions": [{"index": 0, "records": wire.batch([b"all"])}]}])
    equal(follower.finish()[0]["offsets"], [3], "the fetch that the append woke")
    equal(follower.one(9, "error", "diverging", "offsets", last_epoch=0), (0, {"epoch": 0, "end": 4}, []), "a follower that is ahead")
    equal(follower.one(9, "error"), (OUT_OF_RANGE,), "a follower that is ahead and names no epoch")
    equal(follower.one(4, "error", leader_epoch=1), (UNKNOWN_EPOCH,), "a later leader epoch")
    equal(Fetcher(leader, topic, 7).one(4, "error"), (UNKNOWN_EPOCH,), "a broker that is no replica")
    check(is_silent(producer), "acks=all was answered before the follower had the record")
    follower.ask({0: 4}, last_epoch=0)
    equal(producer.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "acks=all")


def sessions(cluster):
    count = 3000 if cluster.test.full else 60
    leader, topic = cluster[1], cluster.create_topic([[1, 2]] * count)
    everything = dict.fromkeys(range(count), 0)
    consumer, follower = Fetcher(leader, topic, -1, session=True), Fetcher(leader, topic, session=True)
    consumer.ask(everything)
    equal((len(follower.ask(everything)), follower.ask({})), (count, {}), "a full and an incremental response")
    check(follower.session and not consumer.session, "only the follower gets a session when the clients have no slot")
    follower.begin({}, FOREVER_MS)
    append(leader, topic, index=17)
    equal({index: it["offsets"] for index, it in follower.finish().items()}, {17: [0]}, "the partition that grew")
    equal({index: it["high_watermark"] for index, it in follower.ask({17: 1}, max_wait_ms=FOREVER_MS).items()}, {17: 1}, "the new high watermark")

    # Only the first partition of a response may exceed its limit, so each has to become the first.
    append(leader, topic, index=3)
    append(leader, topic, index=4, size=20_000)
    served = [index for _ in range(2) for index, it in follower.ask({3: 0, 4: 0}, max_bytes=1000).items() if it["offsets"]]
    check(4 in served, "a large batch starves beside a busy partition:", served)
    equal(set(follower.ask({4: 1}, forgotten=[3])), {4}, "the response after a partition was forgotten")

    # Frames that never arrive hold the clients' memory for large requests, and more of them wait for it.
    with contextlib.ExitStack() as stack:
        for _ in range(32):
            stalled = stack.enter_context(socket.create_connection(consumer.address))
            stalled.sendall(struct.pack(">ihhih", 2 * MIB, 3, 1, 0, 0))

        def is_blocked():
            client = stack.enter_context(contextlib.closing(frames.Client(leader.bootstrap)))
            client.send("Metadata", topics=[{"id": bytes(16), "name": topic}] * 100, create=False, authorized=False)
            return is_silent(client, 0.5)
        wait_until(is_blocked, "a client's large request waits for memory")
        equal(len(Fetcher(leader, topic, session=True).ask(everything)), count, "a follower's large request meanwhile")
        wanted = {"leader_epoch": -1, "timestamp": -1, "epoch": 0}
        topics = [{"name": topic, "partitions": [{"index": index, **wanted} for index in range(2000)]}]
        for api, offset in (("ListOffsets", "offset"), ("OffsetForLeaderEpoch", "end")):
            response = follower.call_as_fetcher(api, replica=2, isolation=0, topics=topics)
            equal(response["topics"][0]["partitions"][17][offset], 1, f"a follower's large {api} meanwhile")


def election(cluster):
    old, new, topic = cluster[3], cluster[1], cluster.create_topic([[3, 1, 2]])
    append(old, topic, 2)
    wait_until(lambda: len(wire.batches(b"".join(it.read_bytes() for it in new.segments(topic)))) == 2, "broker 1 has the records")
    cluster.move_leader(topic, 0, 1)
    client = new.wire()
    equal((client.offset_for(topic, 0, -1), client.offset_for(topic, 0, -2)), ((NOT_AVAILABLE, -1), (0, 0)), "ListOffsets after the election")
    follower = Fetcher(new, topic)
    equal(follower.one(5, "diverging", last_epoch=0), ({"epoch": 0, "end": 2},), "a follower with more records of the old epoch")
    follower.ask({0: 2}, last_epoch=0)
    wait_until(lambda: client.offset_for(topic, 0, -1) == (0, 2), "the latest offset")
    stale = Fetcher(old, topic, -1)
    equal(stale.one(0, "error", "leader", leader_epoch=0), (FENCED_EPOCH, {"id": 1, "epoch": 1}), "a consumer at the old leader")
    equal(stale.response["endpoints"], [{"id": 1, "host": "127.0.0.1", "port": new.ports["PLAINTEXT"], "rack": "a"}], "NodeEndpoints")
    equal(Fetcher(old, topic).one(2, "error", "leader"), (NOT_LEADER, {"id": 1, "epoch": 1}), "a follower at the old leader")


def sequence_gaps(cluster):
    topic = cluster.create_topic([[3, 1]])
    old, new = cluster[3].wire(), cluster[1].wire()

    def produce(client, sequence):
        return client.produce(topic, 0, wire.batch([b"x"], producer=(7, 0, sequence)))[0]
    equal([produce(old, 0), produce(new, 1)], [0, NOT_LEADER], "Produce before the election")
    cluster.move_leader(topic, 0, 1)
    five_retries = [NOT_LEADER] * 5 + [OUT_OF_ORDER] * 2
    equal([produce(new, 2) for _ in range(7)], five_retries, "a gap behind a refusal")
    equal([produce(new, 1), produce(new, 2)], [0, 0], "the retries in order")
    other = cluster[1].wire()
    equal([produce(other, 4) for _ in range(7)], five_retries, "a gap without a refusal")
    # A new producer's first batch is refused, and its second arrives just after the election.
    first, second = (wire.batch([b"x"], producer=(8, 0, it)) for it in range(2))
    equal(old.produce(topic, 0, first)[0], NOT_LEADER, "a first batch at a follower")
    cluster.move_leader(topic, 0, 3)
    equal([old.produce(topic, 0, it)[0] for it in (second, first, second)], [NOT_ENOUGH_REPLICAS, 0, 0], "the second batch, and both retries")
    client, (first, second) = cluster[3].wire(), (wire.batch([b"x"], producer=(9, 0, it)) for it in range(2))
    check(client.produce("not-known-yet", 0, first)[0] != 0, "an unknown topic takes a batch")
    equal([client.produce(topic, 0, it)[0] for it in (second, first, second)], [NOT_ENOUGH_REPLICAS, 0, 0], "batches after an unknown topic")


def racks(cluster):
    leader, near, topic = cluster[1], cluster[3], cluster.create_topic([[1, 3]])
    consumer = Fetcher(near, topic, -1, "c")
    consumer.begin({0: 0}, FOREVER_MS)
    equal(leader.wire().produce(topic, 0, wire.batch([b"a"])), (0, 0), "acks=all")
    equal(consumer.finish()[0]["offsets"], [0], "a consumer that waits at the follower")
    for rack, expected in (("c", (3, [])), ("a", (-1, [0])), ("b", (-1, [0])), ("", (-1, [0]))):
        equal(Fetcher(leader, topic, -1, rack).one(0, "replica", "offsets"), expected, f"the leader's response for rack {rack!r}")
    equal(consumer.one(5, "error"), (OUT_OF_RANGE,), "an offset beyond an in-sync follower")

    # Throttled to one byte per second, the new replica stays out of sync.
    topic = cluster.create_topic([[1]], {"leader.replication.throttled.replicas": "*", "max.message.bytes": 2 * MIB})
    append(leader, topic, 3, size=MIB)
    cluster.alter(1, {"leader.replication.throttled.rate": 1}, kind=4)
    cluster.reassign(topic, 0, [1, 3], wait=False)
    consumer = Fetcher(near, topic, -1, "c")
    wait_until(lambda: consumer.one(0, "offsets") == ([0],), "the first batch on the new replica")
    equal(consumer.one(2, "error"), (NOT_AVAILABLE,), "an offset that only the leader has")
    equal(Fetcher(leader, topic, 3).one(1, "error", "offsets", last_epoch=0), (0, []), "a throttled follower")
    equal(Fetcher(leader, topic, -1, "c").one(0, "replica"), (-1,), "the read replica while it is out of sync")
    cluster.alter(1, {"leader.replication.throttled.rate": None}, kind=4)
    cluster.wait_isr(topic, 0, [1, 3])


def retention(cluster):
    leader = cluster[1]
    held, control = (cluster.create_topic([ids], {"retention.ms": 1}) for ids in ([1, 2], [1]))
    client = leader.wire()
    append(leader, held)
    for end in (1, 2):
        append(leader, control)
        wait_until(lambda end=end: client.offset_for(control, 0, -2) == (0, end), "retention in a topic without followers")
    follower = Fetcher(leader, held)
    equal(follower.one(0, "log_start", "offsets"), (0, [0]), "an expired record above the high watermark")
    follower.ask({0: 1})
    wait_until(lambda: client.offset_for(held, 0, -2) == (0, 1), "retention below the high watermark")


def deleted_records(cluster):
    leader, topic = cluster[1], cluster.create_topic([[1]])
    append(leader, topic, 2)
    equal(leader.wire().delete_records(topic, 0, 2), (0, 2), "DeleteRecords")
    cluster.reassign(topic, 0, [1, 2], wait=False)
    wait_until(lambda: Fetcher(leader, topic).one(2, "error") == (0,), "the leader knows of the new replica")
    follower = Fetcher(leader, topic, session=True)
    for offsets in ({0: 2}, {}, {}):
        equal(follower.ask(offsets, max_wait_ms=200)[0]["log_start"], 2, "the log start for a follower that has not applied it")
    equal(cluster.wait_partition(topic)["isr"], [1], "the ISR meanwhile")
    equal(follower.ask({0: 2}, log_start=2), {}, "the response once it has")
    cluster.wait_isr(topic, 0, [1, 2])


def quotas(cluster):
    leader, topic = cluster[1], cluster.create_topic([[1, 2]])
    append(leader, topic, size=100_000)
    operations = [{"key": "consumer_byte_rate", "value": 1}, {"key": "request_percentage", "value": 0.0001}]
    entries = [{"entity": [{"entity_type": "client-id", "entity_name": name}], "ops": operations} for name in ("consumer", "broker-2-fetcher-0")]
    equal([it["error_code"] for it in cluster.admin(kafka("AlterClientQuotas", 0), entries=entries)["entries"]], [0, 0], "AlterClientQuotas")

    def is_throttled():
        with contextlib.closing(Fetcher(leader, topic, -1)) as consumer:
            return consumer.ask({0: 0}) is not None and consumer.response["throttle_ms"] > 0
    wait_until(is_throttled, "the quota applies to a consumer")
    follower = Fetcher(leader, topic)
    for _ in range(3):
        equal((follower.one(0, "offsets"), follower.response["throttle_ms"]), (([0],), 0), "a follower with the same quota")


@pytest.mark.seconds(10)
def test_scripted_follower(test):
    """Broker 2 is killed but never fenced or removed from an ISR, and the test fetches in its name."""
    properties = {**BY_RACK, "replica.lag.time.max.ms": FOREVER_MS, "max.incremental.fetch.session.cache.slots": 0,
                  "receive.stall.timeout.ms": FOREVER_MS, "log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0}
    with Cluster(test, properties=properties, overrides={n: {"broker.rack": rack} for n, rack in enumerate("abc", 1)},
                 controller_properties={"broker.session.timeout.ms": FOREVER_MS}) as cluster:
        cluster[2].kill()
        parts = (high_watermark_and_acks, sessions, election, sequence_gaps, racks, retention, deleted_records, quotas)
        for part in parts:
            part(cluster)
        test.prove(", ".join(part.__name__.replace("_", " ") for part in parts))


def read_from_rack(cluster, topic, count):
    from confluent_kafka import Consumer, TopicPartition
    consumer = Consumer({"bootstrap.servers": cluster[1].bootstrap, "group.id": "none", "enable.auto.commit": False, "client.rack": "b"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    found = []

    def is_complete():
        found.extend((it.offset(), it.value()) for it in consumer.consume(1000, 0.1) if not it.error())
        return len(found) >= count
    with contextlib.closing(consumer):
        wait_until(is_complete, f"{count} records from rack b")
    return found


@pytest.mark.seconds(20)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_jvm_follower(test, version):
    properties = {**BY_RACK, "message.max.bytes": 4 * MIB}
    overrides = {1: {"broker.rack": "a", "replica.lag.time.max.ms": 10_000 if test.full else 2000},
                 2: {"broker.rack": "b", "replica.lag.time.max.ms": FOREVER_MS}}
    with Cluster(test, [WEIR, JVM], version, properties=properties, overrides=overrides, proxies=True,
                 controller_properties={"broker.session.timeout.ms": FOREVER_MS}) as cluster:
        leader, follower = cluster[1], cluster[2]
        topic = cluster.create_topic([[1, 2]] * (1500 if test.full else 3), {"min.insync.replicas": 2})
        written = fill(leader, topic, 200, one_by_one=True)
        written += fill(leader, topic, 2, size=3 * MIB, first=200, **{"message.max.bytes": 4 * MIB})
        cluster.wait_in_sync(topic)
        equal(read_from_rack(cluster, topic, len(written)), written, "the records from the follower")
        equal(leader.metric("kafka_server_brokertopicmetrics_bytesout_total"), 0, "the bytes that the leader sent to consumers")

        # The follower stays unfenced, so the leader has to remove it.
        follower.pause()
        client = leader.wire()
        append(leader, topic)
        cluster.wait_isr(topic, 0, [1])
        equal(client.produce(topic, 0, wire.batch([b"refused"]))[0], NOT_ENOUGH_REPLICAS, "acks=all below the minimum ISR")
        equal(client.offset_for(topic, 0, -1), (0, len(written)), "the high watermark below the minimum ISR")
        follower.resume()
        cluster.wait_in_sync(topic)
        wait_until(lambda: client.offset_for(topic, 0, -1) == (0, len(written) + 1), "the high watermark after the ISR has grown")
        wait_until(lambda: all(leader.metric(ISR_METRIC.format(kind)) >= 1 for kind in ("shrinks", "expands")), "the ISR metrics")

        # The JVM leads and takes a record that weir never gets. After weir's election it must truncate.
        cluster.move_leader(topic, 0, 2)
        cluster.reassign(topic, 0, [1, 2])
        cluster.network.cut([1], [2])
        append(follower, topic)
        equal(cluster.elect(topic, 0), [], "the election of broker 1")
        cluster.wait_leader(topic, 0, [1])
        append(leader, topic, 2)
        cluster.network.heal()
        written += fill(leader, topic, 10, first=300)
        cluster.wait_in_sync(topic)
        batches = cluster.compare_replicas(topic)
        check(set(written) <= set(read_all(leader, topic)), "an acknowledged record is missing")
        test.prove(f"Kafka {version} replicated {batches} identical batches, served its rack, left the ISR, returned and truncated; {cluster.peaks()}")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_a_follower_needs_clusteraction(test):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:alice",
            "allow.everyone.if.no.acl.found": "true"}
    with Cluster(test, [WEIR, WEIR], security="SASL_PLAINTEXT", properties=acls, controller_properties=acls) as cluster:
        leader, topic = cluster[1], cluster.create_topic([[1, 2]])
        rule = {"resource_type": 4, "resource_name": "kafka-cluster", "principal": "User:ANONYMOUS", "host": "*"}
        allow_all, deny_cluster_action = rule | {"operation": 2, "permission_type": 3}, rule | {"operation": 9, "permission_type": 2}
        results = cluster.admin(kafka("CreateAcls", 1), creations=[allow_all, deny_cluster_action])["results"]
        equal([it["error_code"] for it in results], [0, 0], "CreateAcls")
        follower = Fetcher(leader, topic)
        wait_until(lambda: follower.one(0, "error") == (NOT_AUTHORIZED,), "the ACL applies")
        equal(leader.wire().produce(topic, 0, wire.batch([b"a"])), (0, 0), "acks=all with the real follower")
        equal(follower.one(0, "error", "offsets"), (NOT_AUTHORIZED, []), "a client that poses as a follower")
        equal(Fetcher(leader, topic, -1).one(0, "offsets"), ([0],), "the same client as a consumer")
        test.prove("a replica id without ClusterAction gets TOPIC_AUTHORIZATION_FAILED")
