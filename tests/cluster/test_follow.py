"""weir as a follower, mostly of Apache Kafka: catching up, live traffic, divergence, throttles and batches above the budget."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from weirtest import frames, network, replicas, wire
from weirtest.batches import COMPRESS, build, produce_prefix, random_values
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.witness import Witness

pytestmark = pytest.mark.jvm

# The fetch sizes of the incident that weir was written for. The throttle's window outlasts a case.
PROPERTIES = {"num.replica.fetchers": 16, "replica.fetch.max.bytes": 100 * MIB, "message.max.bytes": 100 * MIB,
              "replica.fetch.response.max.bytes": MIB, "replication.quota.window.num": 3600, "log.cleaner.backoff.ms": 200,
              "replica.high.watermark.checkpoint.interval.ms": 200,
              "transaction.state.log.replication.factor": 1, "transaction.state.log.min.isr": 1}
LIST_OFFSETS = 2
BOTH = {"min.insync.replicas": 2}
MAX_LAG = "kafka_server_replicafetchermanager_maxlag"


def produce(node, topic, data, index=0, acks=-1):
    with contextlib.closing(node.wire()) as client:
        error, offset = client.produce(topic, index, data, acks)
    equal(error, 0, f"the error of Produce to {topic}-{index} on {node}")
    return offset


def seen(node, topic, offset=0):
    """What a read_committed consumer is told by this replica."""
    with contextlib.closing(node.wire()) as client:
        response = client.fetched(topic, 0, offset, committed=True)
    return {name: response[name] or None for name in ("error", "log_start", "high_watermark", "stable", "aborted", "records")}


def wait_same_view(cluster, topic, offset=0):
    wait_until(lambda: seen(cluster[2], topic, offset) == seen(cluster[1], topic, offset),
               lambda: f"the same fetch response from both: {[str(seen(cluster[n], topic, offset))[:300] for n in (1, 2)]}")


def write_transactions(cluster):
    """One is committed, one aborted and one open."""
    topic = cluster.create_topic([[1]])
    producer = Producer({"bootstrap.servers": cluster[1].bootstrap, "transactional.id": topic, "transaction.timeout.ms": 900_000})
    producer.init_transactions(WAIT)
    for end in (producer.commit_transaction, producer.abort_transaction, producer.flush):
        producer.begin_transaction()
        producer.produce(topic, b"in a transaction", partition=0)
        producer.flush(WAIT)
        end(WAIT)
    return topic, producer


def write_compacted(cluster):
    """Its offsets have gaps that its final settings do not explain."""
    topic = cluster.create_topic([[1]], {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0})
    producer = Producer({"bootstrap.servers": cluster[1].bootstrap, "enable.idempotence": True, "batch.num.messages": 1})
    for n in range(30):
        # The last record rolls the segment.
        producer.produce(topic, b"%d" % n, b"%d" % (n if n % 5 == 0 else 1), partition=0, timestamp=wire.TIME + 5000 * (n == 29))
    producer.flush(WAIT)
    wait_until(lambda: 0 < len(replicas.stored(cluster[1].partition(topic))) < 10, "compaction")
    cluster.alter(topic, {"cleanup.policy": "delete"})
    return topic


def catch_up(cluster):
    (transactions, producer), compacted, trimmed = write_transactions(cluster), write_compacted(cluster), cluster.create_topic([[1]])
    for _ in range(3):
        produce(cluster[1], trimmed, wire.batch([b"a", b"b", b"c"]))
    equal(cluster[1].wire().delete_records(trimmed, 0, 4), (0, 4), "DeleteRecords inside a batch")
    cluster.start(2)
    for topic, start in ((transactions, 0), (compacted, 0), (trimmed, 4)):
        cluster.reassign(topic, 0, [1, 2])
        cluster.compare_replicas(topic, start=start)
    wait_same_view(cluster, transactions)
    wait_same_view(cluster, trimmed, 4)
    view = seen(cluster[2], transactions)
    equal((view["stable"], view["high_watermark"], len(view["aborted"])), (4, 5, 1), "the follower's view of the transactions")
    producer.commit_transaction(WAIT)
    wait_until(lambda: seen(cluster[2], transactions)["stable"] == 6, "the follower's last stable offset passes the marker")
    return compacted


def live_traffic(cluster):
    topic = cluster.create_topic([[1, 2]] * 20, BOTH)
    for index, codec in enumerate(list(COMPRESS) * 4):
        produce(cluster[1], topic, build(random_values(300 << 10, 1000 + index), codec=codec), index)
        if index == 10:
            cluster.alter("", {"num.replica.fetchers": 8}, kind=4)
            cluster[2].said_soon("restarting the replica fetchers", "per_leader=8")
    end = produce(cluster[1], topic, wire.batch([b"a"])) + 1
    wait_same_view(cluster, topic)
    with ThreadPoolExecutor(1) as pool:
        # The wait outlasts the connection's timeout, so only a wake-up ends it.
        poll = pool.submit(cluster[2].wire().fetched, topic, 0, end, max_wait_ms=600_000, min_bytes=1)
        produce(cluster[1], topic, wire.batch([b"awaited"]))
        check(b"awaited" in poll.result()["records"], "a consumer of the follower was not woken")
    equal(cluster.compare_replicas(topic), 22, "batches")
    # The leader responds once its followers have reported the new start.
    equal(cluster[1].wire().delete_records(topic, 0, end), (0, end), "DeleteRecords")
    wait_same_view(cluster, topic, end)
    return topic


def throttled_reassignment(cluster, probe):
    topic = cluster.create_topic([[1]], {"follower.replication.throttled.replicas": "0:2"})
    for _ in range(8):
        produce(cluster[1], topic, build(random_values(MIB // 2, 1 << 16)))
    cluster.alter(2, {"follower.replication.throttled.rate": 1}, kind=4)
    cluster.reassign(topic, 0, [2], wait=False)
    wait_until(lambda: cluster[2].metric(MAX_LAG) > 0, "the follower reports its lag")
    for _ in range(20):
        produce(cluster[1], probe, wire.batch([b"not throttled"]))
    expected = replicas.stored(cluster[1].partition(topic))
    equal(replicas.stored(cluster[2].partition(topic)), expected[:1], "the batches of the one response that exceeded the rate")
    cluster.alter(2, {"follower.replication.throttled.rate": None}, kind=4)
    cluster.wait_partition(topic, 0, lambda it: it["replicas"] == [2], "the end of the reassignment")
    equal(replicas.stored(cluster[2].partition(topic)), expected, "the moved batches")


def large_batch(cluster):
    topic, batch = cluster.create_topic([[1, 2]], BOTH), build(random_values(79 * MIB, 79 * MIB))
    with contextlib.closing(cluster[1].wire()) as client:
        client.socket.sendall(produce_prefix(topic, 0, len(batch)))
        client.socket.sendall(batch)
        equal(client.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the error of a 79 MiB batch with acks=all")
    equal(cluster.compare_replicas(topic), 1, "batches")


def divergence(cluster, compacted):
    """weir leads, appends what nobody fetches, and is killed. It also leads `idle` under an epoch that gets no batch."""
    topic, idle = cluster.create_topic([[2, 1]]), cluster.create_topic([[2, 1]])
    produce(cluster[2], topic, wire.batch([b"committed"]))
    wait_until(lambda: f"{topic} 0 1" in (cluster[2].data / "replication-offset-checkpoint").read_text(), "the checkpoint")
    cluster.network.cut([1], [2])
    for _ in range(5):
        # A fetch that was waiting may take the first; a response has one of them.
        produce(cluster[2], topic, build([bytes(MIB * 3 // 4)]), acks=1)
    cluster[2].kill()
    cluster.network.heal()
    for name in (topic, idle):
        cluster.wait_leader(name, among=[1])
        for _ in range(7):
            produce(cluster[1], name, wire.batch([b"of the new leader"]))
    cluster[2].start()
    cluster.wait_in_sync(topic, idle, compacted)
    cluster.compare_replicas(topic, idle, compacted)
    check(cluster[2].said(topic, "diverges"), "no truncation was logged")
    wait_same_view(cluster, topic)


@pytest.mark.seconds(30)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_a_leader_of_kafka(test, version):
    # The controller's syncs can wait for seconds behind the large batch, which must not fence its leader.
    with Cluster(test, [JVM, WEIR], version, properties=PROPERTIES, controller_properties={"broker.session.timeout.ms": 15_000},
                 budget_mib=64, proxies=True, heap="512m", start=False) as cluster:
        cluster.start(1)
        compacted = catch_up(cluster)
        throttled_reassignment(cluster, live_traffic(cluster))
        large_batch(cluster)
        divergence(cluster, compacted)
        test.prove(f"identical replicas of Kafka {version} after transactions, compaction, DeleteRecords, every codec, a throttled "
                   f"reassignment, a 79 MiB batch and a divergence; {cluster.peaks()}")


@pytest.mark.full
@pytest.mark.seconds(25)
@pytest.mark.parametrize("kind", [WEIR, JVM])
def test_unclean_election(test, kind):
    with Cluster(test, [kind, WEIR], short_sessions=True) as cluster:
        topic, behind = cluster.create_topic([[2, 1]]), cluster.create_topic([[1, 2]])
        for name, node in ((topic, cluster[2]), (behind, cluster[1])):
            produce(node, name, wire.batch([b"on both"]))
        cluster[1].stop()
        for name in (topic, behind):
            cluster.wait_isr(name, 0, [2])
            for _ in range(3):
                produce(cluster.wait_leader(name), name, wire.batch([b"lost by the election"]))
        equal(cluster[2].wire().delete_records(behind, 0, 3), (0, 3), "DeleteRecords")
        cluster[2].stop()
        cluster[1].start()
        for name in (topic, behind):
            wait_until(lambda name=name: not cluster.elect(name, unclean=True), "the unclean election")
            produce(cluster.wait_leader(name, among=[1]), name, wire.batch([b"after the election"]))
        cluster[2].start()
        cluster.wait_in_sync()
        equal(cluster.compare_replicas(topic), 2, "batches")
        equal(cluster.compare_replicas(behind), 2, "batches of an emptied follower, which begins anew at its leader's log start")
        check(cluster[2].said(topic, "truncating committed records"), "the loss was not logged")
        test.prove("after an unclean election, the follower truncates below its high watermark and below its log start")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_a_partition_that_cannot_be_appended_to_stalls_no_other(test):
    test.expect_errors("cannot (roll|replicate)")
    with Cluster(test, [WEIR, WEIR]) as cluster:
        stuck, other = cluster.create_topic([[1, 2]], {"segment.bytes": MIB}), cluster.create_topic([[1, 2]], BOTH)
        batch, failed = build([bytes(MIB * 3 // 4)]), "kafka_server_replicafetchermanager_failedpartitionscount"
        produce(cluster[1], stuck, batch)
        # A directory has the name of the follower's next segment.
        obstacle = cluster[2].partition(stuck) / f"{1:020}.log"
        obstacle.mkdir()
        produce(cluster[1], stuck, batch, acks=1)
        wait_until(lambda: cluster[2].metric(failed) == 1, "a failed partition")
        for _ in range(20):
            produce(cluster[1], other, wire.batch([b"record"]))
        obstacle.rmdir()
        equal(cluster.compare_replicas(stuck, other), 22, "batches")
        wait_until(lambda: cluster[2].metric(failed) == 0, "no failed partition")
        test.prove("the others replicate with acks=all meanwhile, and it resumes by itself")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_a_log_without_leader_epochs_and_one_that_is_out_of_range(test):
    with Cluster(test, [WEIR, WEIR], KAFKA_3, start=False, short_sessions=True) as cluster:
        leader, follower, witness = cluster[1], cluster[2], Witness()
        internal = f"INTERNAL://127.0.0.1:{witness.proxy(leader, leader.ports['INTERNAL'])}"
        leader.properties["advertised.listeners"] = f"{internal},PLAINTEXT://{leader.bootstrap}"
        cluster.start()
        topic, trimmed = cluster.create_topic([[1, 2]]), cluster.create_topic([[1, 2]])
        produce(leader, topic, wire.batch([b"committed"]))
        wait_same_view(cluster, topic)
        for node, values in ((follower, [b"committed", b"divergent", b"divergent"]), (leader, [b"committed"])):
            node.stop()
            node.segments(topic)[0].write_bytes(b"".join(frames.batch([it], wire.TIME, base_offset=n, epoch=-1) for n, it in enumerate(values)))
            (node.partition(topic) / "leader-epoch-checkpoint").unlink()
        leader.start()
        # The leader's log is the longer one, so the follower's offset alone shows no divergence.
        for name in (topic, trimmed) * 4:
            produce(cluster.wait_leader(name), name, wire.batch([b"later"]))
        equal(leader.wire().delete_records(trimmed, 0, 3), (0, 3), "DeleteRecords")
        follower.start()
        cluster.wait_in_sync()
        equal((cluster.compare_replicas(topic), cluster.compare_replicas(trimmed, start=3)), (5, 1), "batches")
        check(follower.said(topic, "no leader epoch", "offset=1", "log_end=3"), follower.tail())
        test.prove("a follower whose last batch has no leader epoch truncates to its high watermark")
        equal({client for client, api in witness.last_sent if api == LIST_OFFSETS}, {"broker-2-fetcher-offsets"}, "the senders of ListOffsets")
        test.prove("one below the leader's log start asks for offsets under a replica fetcher's client id")


@pytest.mark.seconds(15)
def test_a_power_failure_leaves_no_hole_in_a_compacted_replica(test):
    with Cluster(test, [WEIR, WEIR], properties={"log.cleaner.enable": "false"}, short_sessions=True) as cluster:
        follower, topic = cluster[2], cluster.create_topic([[1, 2]], {"cleanup.policy": "compact", "segment.bytes": MIB, **BOTH})
        for key in (b"a", b"b", b"c"):
            produce(cluster[1], topic, frames.batch([bytes(400_000)], wire.TIME, key=key))
        follower.kill()
        first, _ = follower.segments(topic)
        first.write_bytes(first.read_bytes()[:first.stat().st_size // 2])
        (follower.log_dirs[0] / "recovery-point-offset-checkpoint").write_text(f"0\n1\n{topic} 0 0\n")
        cluster.wait_fenced(2)
        follower.start()
        cluster.wait_in_sync()
        equal(cluster.compare_replicas(topic), 3, "batches")
        check(follower.said(topic, "between two of its segments", "offset=1"), follower.tail())
        test.prove("a follower that lost the end of a segment and kept the next one fetches again from the gap")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_replica_socket_receive_buffer_bytes(test):
    """The kernel doubles each size. Its default net.core.rmem_max allows 208 KiB."""
    overrides = {2: {"replica.socket.receive.buffer.bytes": 150_000}, 3: {"replica.socket.receive.buffer.bytes": 80_000}}
    with Cluster(test, [WEIR] * 4, properties={"socket.receive.buffer.bytes": 102_400}, overrides=overrides, short_sessions=True) as cluster:
        topic = cluster.create_topic([[1, 2, 3, 4]])

        def sizes():
            produce(cluster[1], topic, wire.batch([bytes(500_000)]))
            return [max(network.receive_buffers(cluster[n], cluster[1].ports["INTERNAL"])) for n in (2, 3, 4)]
        wait_until(lambda: (it := sizes())[:2] == [300_000, 160_000] and it[2] > 300_000, lambda: f"the fetchers' buffers; they are {sizes()}")
        test.prove("it limits a fetcher's buffer if it is set, and socket.receive.buffer.bytes does not")
