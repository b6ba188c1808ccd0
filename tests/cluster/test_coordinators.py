"""Group and transaction coordinators follow the leadership of their partitions, between weir and JVM brokers."""

import itertools
import time

import pytest
from confluent_kafka import Consumer

from weirtest import frames, replicas
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster, errors_in
from weirtest.kit import check, equal, wait_until
from weirtest.session import INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, UNSTABLE_OFFSET_COMMIT, Session, ask, is_settled, stable_offset
from weirtest.slow_disk import Volume
from weirtest.weir import read_all

pytestmark = pytest.mark.jvm

OFFSETS, TRANSACTIONS = "__consumer_offsets", "__transaction_state"
NOT_AVAILABLE, NOT_COORDINATOR = 15, 16
# Loading, not available, not enough replicas, concurrent transactions.
RETRIED = (14, 15, 19, 51)
ONE_PARTITION = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}

# From this version on, a batch adds its partition to the transaction.
frames.APIS["Produce v12"] = (0, 12, True, *frames.APIS["Produce"][3:])


def create_internal_topics(cluster):
    wait_until(lambda: ask(cluster[1], lambda it: it.find_coordinator("g") == 0), "a group coordinator")
    wait_until(lambda: ask(cluster[1], lambda it: it.call("FindTransactionCoordinator", key="t", type=1)["error"] == 0), "a transaction coordinator")
    cluster.wait_in_sync(OFFSETS, TRANSACTIONS)


def lead(cluster, topic, node):
    if cluster.wait_partition(topic)["leader"] != node.id:
        cluster.move_leader(topic, 0, node.id)


def settled(request, what):
    """The first error code of `request` that a client would not retry."""
    return wait_until(lambda: (code := request()) not in RETRIED and [code], what)[0]


class Producer(Session):
    """A session whose coordinator can move, and whose batches go to other brokers."""

    def move_to(self, node):
        self.wire.close()
        self.wire = node.wire()

    def send(self, leader, topic, value, api="Produce"):
        fields = self.produce_fields(topic, value)
        code = settled(lambda: (errors_in(ask(leader, lambda it: it.call(api, **fields))) or [0])[0], f"a response to Produce from {leader}")
        self.sequences[topic, 0] = self.sequences.get((topic, 0), 0) + (code == 0)
        return code

    def write_to(self, leader, topic, value, bumps_epoch=False):
        if not bumps_epoch:
            equal(settled(lambda: self.add(topic), "AddPartitionsToTxn"), 0, "AddPartitionsToTxn")
        equal(self.send(leader, topic, value, "Produce v12" if bumps_epoch else "Produce"), 0, f"Produce to {leader}")

    def commit_at(self, coordinator, group, topic, offset):
        equal(settled(lambda: self.wire.call("AddOffsetsToTxn", **self.who, group=group)["error"], "AddOffsetsToTxn"), 0, "AddOffsetsToTxn")
        topics = [{"name": topic, "partitions": [{"index": 0, "offset": offset, "metadata": ""}]}]
        wait_until(lambda: not errors_in(ask(coordinator, lambda it: it.call("TxnOffsetCommit", **self.who, group=group, topics=topics))),
                   f"TxnOffsetCommit on {coordinator}")

    def finish(self, commit, bumps_epoch=False):
        equal(settled(lambda: self.end(commit, bumps_epoch), "EndTxn"), 0, "EndTxn")


def committed_values(cluster, leader, topic):
    wait_until(lambda: is_settled(leader, topic), f"the marker on {leader}")
    return [value for _, value in read_all(cluster, topic, committed=True)]


def hand_over(cluster, first, second, bumps_epoch):
    """Work begins with both coordinators on `first` and its data on `second`, and ends the other way round."""
    name = f"{first.id}-{second.id}-{bumps_epoch}"
    topic, remote_only = cluster.create_topic([[second.id, first.id]]), cluster.create_topic([[second.id]])
    for internal in (OFFSETS, TRANSACTIONS):
        lead(cluster, internal, first)
    for node in (first, second):
        found = ask(node, lambda it: it.call("FindCoordinator", group=name))
        equal((found["node"], f"{found['host']}:{found['port']}"), (first.id, first.bootstrap), f"the coordinator that {node} names")
    equal(ask(second, lambda it: it.commit(name, remote_only, 0, 1)), NOT_COORDINATOR, f"OffsetCommit on {second}")
    equal(settled(lambda: ask(first, lambda it: it.commit(name, remote_only, 0, 7)), "OffsetCommit"), 0, "OffsetCommit")

    producer = Producer(first, name)
    equal(producer.send(second, topic, b"unregistered"), INVALID_TXN_STATE, f"a batch outside its transaction on {second}")
    for value, commit in ((b"kept", True), (b"aborted", False)):
        producer.write_to(second, topic, value, bumps_epoch)
        producer.finish(commit, bumps_epoch)
    producer.write_to(second, topic, b"moved", bumps_epoch)
    producer.commit_at(first, name, topic, 42)

    lead(cluster, TRANSACTIONS, second)
    equal(producer.end(True, bumps_epoch), NOT_COORDINATOR, f"EndTxn on {first}")
    producer.move_to(second)
    lead(cluster, topic, first)
    producer.write_to(first, topic, b"continued", bumps_epoch)
    equal(stable_offset(first, name, topic)[0], UNSTABLE_OFFSET_COMMIT, "the pending offset")
    producer.finish(True, bumps_epoch)
    equal(committed_values(cluster, first, topic), [b"kept", b"moved", b"continued"], "the committed records")
    wait_until(lambda: stable_offset(first, name, topic) == (0, 42), f"the transactional offset on {first}")

    producer.write_to(first, topic, b"fenced", bumps_epoch)
    Session(second, name)
    equal(committed_values(cluster, first, topic), [b"kept", b"moved", b"continued"], "the records after fencing")
    equal(producer.send(first, topic, b"zombie"), INVALID_PRODUCER_EPOCH, "a fenced producer's batch")

    lead(cluster, OFFSETS, second)
    for committed, offset in ((topic, 42), (remote_only, 7)):
        wait_until(lambda it=committed, at=offset: stable_offset(second, name, it) == (0, at), f"the offset of {committed} on {second}")
    if first.kind == JVM:
        # Kafka reports the new leader in Metadata before another thread unloads the groups.
        wait_until(lambda: stable_offset(first, name, topic)[0] != 0, f"the resignation of {first}")
    equal(stable_offset(first, name, topic)[0], NOT_COORDINATOR, f"OffsetFetch on {first}")


@pytest.mark.seconds(12)
def test_hand_over(test):
    with Cluster(test, [WEIR, WEIR], properties=ONE_PARTITION, budget_mib=32, short_sessions=True) as cluster:
        create_internal_topics(cluster)
        cluster.alter(OFFSETS, {"min.insync.replicas": 2})
        one, two = cluster[1], cluster[2]
        hand_over(cluster, one, two, False)
        hand_over(cluster, two, one, True)
        test.prove("offsets and open transactions survive a move of their coordinators and leaders, in both transaction versions")

        topic = cluster.create_topic([[2]])
        producer = Producer(one, "restarted")
        producer.write_to(two, topic, b"open")
        equal(settled(lambda: ask(one, lambda it: it.commit("g", topic, 0, 1)), "OffsetCommit"), 0, "OffsetCommit")
        two.stop()
        cluster.wait_isr(OFFSETS, 0, [1])
        equal(ask(one, lambda it: it.commit("g", topic, 0, 2)), NOT_AVAILABLE, "OffsetCommit below min.insync.replicas")
        equal(producer.end(False), NOT_AVAILABLE, "EndTxn below min.insync.replicas")
        equal(ask(one, lambda it: it.committed("g", topic, 0)), (0, 1), "the offset")
        two.start()
        cluster.wait_in_sync()
        cluster.wait_leader(topic)
        check(not is_settled(two, topic), "a restarted leader leaves the transaction of another broker's coordinator open")
        producer.finish(True)
        equal(committed_values(cluster, two, topic), [b"open"], "the committed records")
        test.prove(f"below min.insync.replicas nothing is written or changed, and a restart ends no transaction; {cluster.peaks()}")


@pytest.mark.full
@pytest.mark.seconds(40)
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
def test_coordinators_beside_kafka(test, version):
    with Cluster(test, [WEIR, JVM], version, properties=ONE_PARTITION, short_sessions=True) as cluster:
        create_internal_topics(cluster)
        for bumps_epoch, (first, second) in itertools.product({False, version == KAFKA_4}, itertools.permutations(cluster.brokers.values())):
            hand_over(cluster, first, second, bumps_epoch)
        cluster.compare_replicas()
        test.prove(f"coordinator state, verification and markers pass between weir and {version} in both directions")


@pytest.mark.full
@pytest.mark.seconds(40)
def test_coordinators_with_a_frozen_broker(test):
    with Cluster(test, properties=ONE_PARTITION | {"request.timeout.ms": 600_000}, short_sessions=True) as cluster:
        create_internal_topics(cluster)
        one, two, three = cluster.brokers.values()
        for internal in (OFFSETS, TRANSACTIONS):
            cluster.reassign(internal, 0, [1, 2])
            lead(cluster, internal, one)
        topic, other = cluster.create_topic([[3, 2, 1]]), cluster.create_topic([[2, 1]])
        stuck, free = Producer(one, "stuck"), Producer(one, "free")
        stuck.write_to(three, topic, b"stuck")
        three.pause()
        stuck.finish(True)
        free.write_to(two, other, b"free")
        free.finish(True)
        wait_until(lambda: is_settled(two, other), "the other transaction's marker")
        leader = cluster.wait_leader(topic, among=[1, 2])
        wait_until(lambda: is_settled(leader, topic), "the marker on the new leader")
        three.resume()
        cluster.wait_in_sync()
        equal(committed_values(cluster, leader, topic), [b"stuck"], "the committed records")
        test.prove("a marker that a frozen leader never confirms goes to its successor, and holds up no other transaction")

        equal(settled(lambda: ask(one, lambda it: it.commit("g", topic, 0, 1)), "OffsetCommit"), 0, "OffsetCommit")
        two.pause()
        topics = [{"name": topic, "partitions": [{"index": 0, "offset": 2, "leader_epoch": -1, "metadata": ""}]}]
        before, waiting = one.segments(OFFSETS)[-1].read_bytes(), one.wire()
        waiting.send("OffsetCommit", group="g", generation=-1, member="", topics=topics)
        wait_until(lambda: one.segments(OFFSETS)[-1].read_bytes() != before, "the commit in the leader's log")
        equal(ask(one, lambda it: it.committed("g", topic, 0)), (0, 1), "the offset while its successor is not replicated")
        two.resume()
        code = (errors_in(waiting.receive("OffsetCommit")) or [0])[0]
        check(code in (0, NOT_COORDINATOR), "the waiting commit", code)
        wait_until(lambda: ask(one, lambda it: it.committed("g", topic, 0)) == (0, 2), "the replicated offset")
        test.prove("an offset is served only once it is replicated")


@pytest.mark.root
@pytest.mark.seconds(12)
def test_a_broker_whose_metadata_waits_for_its_disk_delays_not_coordinator(test):
    test.expect_errors("the disk does not respond", "its disk has not responded")
    with Volume(test.scratch / "volume") as volume, \
            Cluster(test, [WEIR, WEIR], properties=ONE_PARTITION, overrides={1: {"log.dirs": volume.path / "logs"}}) as cluster:
        create_internal_topics(cluster)
        topic, client = cluster.create_topic([[2]]), cluster[1].wire()
        lead(cluster, OFFSETS, cluster[2])
        wait_until(lambda: client.commit("g", topic, 0, 1) == NOT_COORDINATOR, "the refusal of broker 1")

        def refusal_seconds():
            began = time.monotonic()
            equal(client.commit("g", topic, 0, 1), NOT_COORDINATOR, "OffsetCommit")
            return time.monotonic() - began
        with volume.frozen():
            wait_until(lambda: refusal_seconds() >= 3, "a refusal that takes the longest delay")
            equal(client.find_coordinator("g"), 0, "FindCoordinator")
        wait_until(lambda: refusal_seconds() < 3, "a refusal without the delay")
        test.prove("NOT_COORDINATOR waits for 3 s while the disk of the metadata log is frozen, and not afterwards")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_coordinators_with_a_pattern_subscription(test):
    with Cluster(test, [WEIR, JVM], properties=ONE_PARTITION) as cluster:
        create_internal_topics(cluster)
        lead(cluster, OFFSETS, cluster[1])
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g", "group.protocol": "consumer"})
        consumer.subscribe(["^far-.*"])
        names = set()
        for coordinator, elsewhere in ((1, 2), (2, 1), (1, 2)):
            lead(cluster, OFFSETS, cluster[coordinator])
            names.add(cluster.create_topic([[elsewhere]], name=f"far-{len(names)}"))

            def is_assigned():
                consumer.poll(0.1)
                return {it.topic for it in consumer.assignment()} == names
            wait_until(is_assigned, f"{names} from {cluster[coordinator]}")
        consumer.close()
        test.prove("a KIP-848 group with a pattern moves between weir and the JVM, and gets topics that its coordinator has no replica of")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_coordinators_with_a_stalled_partition(test):
    """The paused follower stays in the ISR, so the leader waits 10 s for each attempt at the marker, and appends it each time."""
    with Cluster(test, properties=ONE_PARTITION | {"replica.lag.time.max.ms": 3_600_000},
                 controller_properties={"broker.session.timeout.ms": 3_600_000}) as cluster:
        create_internal_topics(cluster)
        one, two, three = cluster.brokers.values()
        cluster.reassign(TRANSACTIONS, 0, [1, 2])
        lead(cluster, TRANSACTIONS, one)
        stalled, healthy = cluster.create_topic([[2, 3]]), cluster.create_topic([[2, 1]])
        stuck, free = Producer(one, "stuck"), Producer(one, "free")
        for topic in (stalled, healthy):
            stuck.write_to(two, topic, b"stuck")
        three.pause()
        stuck.finish(True)

        def attempts():
            return len(replicas.stored(two.partition(stalled))) - 1
        for attempt in (1, 2):
            wait_until(lambda attempt=attempt: attempts() >= attempt, "a marker in the stalled partition")
            for count in range(30):
                free.write_to(two, healthy, b"free")
                free.finish(True)
                check(attempts() < attempt + 6, f"only {count} transactions have ended during {attempts()} attempts at the stalled marker")
        equal(committed_values(cluster, two, healthy), [b"stuck"] + [b"free"] * 60, "the healthy partition")
        check(not is_settled(two, stalled), "a marker that is not replicated has taken effect")
        three.resume()
        equal(committed_values(cluster, two, stalled), [b"stuck"], "the stalled partition")
        test.prove(f"60 transactions ended on a broker during {attempts()} attempts at a marker for its stalled partition")
