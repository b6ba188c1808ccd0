"""Tiered topics in a cluster: leadership moves between weir and Kafka, and replicas start from the store."""

import json
import urllib.request

import pytest

from weirtest import batches, records, stores
from weirtest.cluster import JVM, KAFKA_3, MIB, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST, QUICK
from weirtest.weir import admin, fill, read_all
from weirtest.wire import TIME, batch

pytestmark = pytest.mark.jvm

METADATA = "__remote_log_metadata"
REMOTE = "kafka_server_brokertopicmetrics_remote"
CONFIG = {"remote.storage.enable": "true", "local.retention.bytes": 1, "retention.ms": -1}
# 34 records fill a segment of broker 1, 41 one of broker 2 and 48 one of broker 3.
RECORD_BYTES, ROUND = 30_000, 150
OFFSET_OUT_OF_RANGE, REPLICA_NOT_AVAILABLE, OFFSET_NOT_AVAILABLE = 1, 9, 78


def tiered_cluster(test, kinds, copies=None, idle=(), **options):
    """A cluster whose brokers share a store and roll their segments at different offsets. `copies`: of the metadata topic.
    The brokers in `idle` do not run their periodic tasks of tiered storage."""
    store = stores.Directory(test.scratch / "store")
    properties = {
        **QUICK, "rsm.config.dir": store.dir, "remote.log.metadata.manager.listener.name": "INTERNAL", "remote.fetch.max.wait.ms": 30_000,
        "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        "remote.log.storage.manager.class.path": stores.LOCAL_TIERED_STORAGE_JAR, "remote.log.manager.task.interval.ms": 200,
        "rlmm.config.remote.log.metadata.topic.replication.factor": copies or len(kinds), "log.segment.delete.delay.ms": 0,
        "rlmm.config.remote.log.metadata.topic.min.isr": 1}
    overrides = {n + 1: {"log.segment.bytes": MIB + n * MIB // 5} for n in range(len(kinds))}
    for node_id in idle:
        overrides[node_id]["remote.log.manager.task.interval.ms"] = 3_600_000
    cluster = Cluster(test, kinds, KAFKA_3, properties=properties, overrides=overrides, budget_mib=64, heap="320m",
                      controller_properties={"remote.log.storage.system.enable": "true"}, **options, short_sessions=True)
    cluster.store = store
    return cluster


class History:
    """A tiered partition and the records that it must have."""

    def __init__(self, cluster, replicas, config=None):
        self.cluster, self.records, self.start = cluster, [], 0
        self.topic = cluster.create_topic([replicas], {**CONFIG, **(config or {})})

    def local_start(self, node_id):
        return min((int(path.stem) for path in self.cluster[node_id].segments(self.topic)), default=0)

    def write(self, offloaded_on=(), size=RECORD_BYTES):
        """Appends some segments, and waits until these brokers have deleted all earlier records and the first new one."""
        first = len(self.records)
        self.records += fill(self.cluster, self.topic, ROUND, size, first=first, one_by_one=True)
        for node_id in offloaded_on:
            wait_until(lambda node_id=node_id: self.local_start(node_id) > first,
                       lambda node_id=node_id: f"{self.cluster[node_id]} offloads offset {first}:\n{self.cluster[node_id].tail(8)}")

    def verify(self, leader):
        client = leader.wire()
        wait_until(lambda: client.fetch(self.topic, 0, self.start)[4], lambda: f"{leader} serves offset {self.start}:\n{leader.tail(8)}", pause=0.1)
        equal(client.offset_for(self.topic, 0, EARLIEST), (0, self.start), f"the log start on {leader}")
        check(read_all(self.cluster, self.topic, start=self.start) == self.records[self.start:], f"{leader} serves other records")
        for offset in range(self.start + 1, len(self.records), 37):
            equal(client.offset_for(self.topic, 0, TIME + offset), (0, offset), f"the offset by time on {leader}")

    def lead(self, node_id):
        self.cluster.move_leader(self.topic, 0, node_id)
        self.verify(self.cluster[node_id])

    def directory(self):
        return next(self.cluster.store.dir.glob(f"kafka-tiered-storage/{self.topic}-0-*"), None)

    def objects(self, suffix=""):
        return sorted(key.rsplit("/", 1)[1] for key in self.cluster.store.objects() if f"/{self.topic}-0-" in key and key.endswith(suffix))

    def bases(self):
        return [int(name[:20]) for name in self.objects(".log") if name[0] != "."]

    def write_idempotent(self, leader):
        """Writes a batch that a later leader must recognise, and returns the check."""
        data, offset = batch([b"once"], producer=(7000 + len(self.records), 0, 0)), len(self.records)
        equal(leader.wire().produce(self.topic, 0, data), (0, offset), "Produce")
        self.records.append((offset, b"once"))
        return lambda node: equal(node.wire().produce(self.topic, 0, data), (0, offset), f"a repeated batch on {node}")

    def check_restored(self, node_id, like):
        """The replica joined the ISR without the remote records, and has the leader epochs of all of them."""
        self.cluster.wait_partition(self.topic, 0, lambda it: node_id in it["isr"], f"broker {node_id} in the ISR")
        check(self.local_start(node_id) > 0, "the replica has all records")
        if self.cluster[node_id].kind == WEIR:
            check("starts from remote storage" in self.cluster[node_id].log.read_text(), "it did not start from remote storage")
        def epochs(other):
            lines = (self.cluster[other].partition(self.topic) / "leader-epoch-checkpoint").read_text().splitlines()[2:]
            return [line for line in lines if int(line.split()[1]) < self.local_start(node_id)]
        wait_until(lambda: epochs(node_id) == epochs(like), lambda: f"the leader epochs {epochs(node_id)} equal {epochs(like)}")
        check(len(epochs(node_id)) > 1, "the remote records have only one leader epoch")


def remote_metric(node, name):
    return float(node.metrics()[REMOTE + name])


def wait_copied(leader):
    wait_until(lambda: remote_metric(leader, "copylagsegments") == 0, f"{leader} has copied all segments")


def problems(node, field="remote_storage"):
    """What /health says about tiered storage."""
    with urllib.request.urlopen(f"http://{node.http}/health", timeout=60) as page:
        return str(json.load(page)[field])


@pytest.mark.seconds(25)
def test_leadership_moves_a_new_replica_starts_from_the_store_and_deletion_follows_the_topic(test):
    with tiered_cluster(test, [WEIR] * 3, copies=2) as cluster:
        history = History(cluster, [1, 2])
        repeat = history.write_idempotent(cluster[1])
        history.write([1, 2])
        metadata = cluster.wait_partitions([METADATA], bool, "the metadata topic")
        equal([len(it["replicas"]) for it in metadata.values()], [2, 2, 2], "the replicas of the metadata topic")
        equal(remote_metric(cluster[2], "copyrequests_total"), 0, "copies by the follower")
        wait_copied(cluster[1])
        history.lead(2)
        history.write([1, 2])
        wait_copied(cluster[2])
        equal(history.bases().count(0), 1, "copies of the first segment")

        before = history.objects()
        cluster.reassign(history.topic, 0, [2, 3])
        history.check_restored(3, like=2)
        history.lead(3)
        repeat(cluster[3])
        wait_until(lambda: not cluster[1].partition(history.topic).exists(), "the reassigned replica is deleted")
        history.write([2, 3])
        check({name for name in before if name[0] != "."} <= set(history.objects()), "a reassignment deleted objects")

        history.start = ROUND
        equal(cluster[3].wire().delete_records(history.topic, 0, history.start), (0, history.start), "DeleteRecords")
        wait_until(lambda: history.bases()[0] > 0, "the leader deletes remote segments")
        history.lead(2)
        equal([remote_metric(cluster[n], "deleterequests_total") > 0 for n in (1, 3)], [False, True], "deletions by brokers 1 and 3")
        cluster.delete_topic(history.topic)
        wait_until(lambda: not history.directory(), lambda: f"the objects are deleted: {history.objects()}")
        test.prove(f"{len(history.records)} records read from each of 3 leaders whose segments differ; {cluster.peaks()}")


@pytest.mark.seconds(15)
def test_a_segment_that_a_former_leader_deleted_late_is_out_of_range_and_no_error(test):
    with tiered_cluster(test, [WEIR] * 2, idle=[2]) as cluster:
        history = History(cluster, [1, 2])
        history.write([1])
        wait_copied(cluster[1])
        cluster.move_leader(history.topic, 0, 2)
        wait_until(lambda: history.local_start(2) > 0, "the new leader deletes its first local segment")
        # The second record finishes the first copy. With another state, it is the record that starts that segment's deletion.
        home, found = next((index, found) for index in range(3) if (found := read_all(cluster, METADATA, index)))
        copy_finished, delete_started = b"\x01\x00", b"\x02\x00"
        equal(found[1][1][-2:], copy_finished, "the end of the second metadata record")
        writer = cluster[cluster.wait_partition(METADATA, home, bool, "the metadata partition")["leader"]].wire()
        equal(writer.produce(METADATA, home, batch([found[1][1][:-2] + delete_started]))[0], 0, "the error of Produce")
        start = history.bases()[1]
        for path in history.directory().glob(f"{0:020}-*"):
            path.unlink()
        client = cluster[2].wire()
        equal(wait_until(lambda: client.fetch(history.topic, 0, 0)[0], "an error"), OFFSET_OUT_OF_RANGE, "the error of Fetch")
        equal(client.offset_for(history.topic, 0, EARLIEST), (0, start), "the log start")
        check("cannot read from remote storage" not in cluster[2].log.read_text(), "the leader logged a failed read")
        test.prove(f"the log start rose to {start} at the first read of the deleted segment")


@pytest.mark.seconds(20)
def test_more_partitions_of_the_metadata_topic_move_no_log_start(test):
    from confluent_kafka.admin import NewPartitions
    count = "rlmm.config.remote.log.metadata.topic.num.partitions"

    def restart(partitions):
        cluster[1].stop()
        cluster[1].properties[count] = partitions
        cluster[1].start()
        return cluster[1].wire()

    with tiered_cluster(test, [WEIR] * 2, copies=1) as cluster:
        # Broker 1 has no replica that would show it where the records are.
        equal(cluster[1].wire().create_topic("trigger", 1, CONFIG), 0, "CreateTopics")
        cluster.wait_partitions([METADATA], bool, "the metadata topic")
        for index in range(3):
            cluster.reassign(METADATA, index, [2])
        histories = [History(cluster, [1]) for _ in range(4)]
        for history in histories:
            history.write([1])
        admin(cluster[2]).create_partitions([NewPartitions(METADATA, 31, [[2]] * 28)])[METADATA].result(120)
        wait_until(lambda: "has 31 partitions" in problems(cluster[1], "problems"), "/health names the count")
        restart(3)
        wait_until(lambda: "has 31 partitions" in problems(cluster[1], "problems"), "/health names the count after a restart")
        for history in histories:
            history.verify(cluster[1])
        histories[0].write([1])
        # A copy under the other count would split a partition's records between two metadata partitions.
        for history in histories:
            wait_until(lambda history=history: len(cluster[1].segments(history.topic)) == 1, "all closed segments are offloaded")

        # Kafka's check passes now, and the records are looked up in other partitions.
        client = restart(31)
        wait_until(lambda: "has no record of this partition" in problems(cluster[1]), lambda: f"/health: {problems(cluster[1])}")
        lost = next(it for it in histories if f"{it.topic}-0" in problems(cluster[1]))
        equal(client.offset_for(lost.topic, 0, EARLIEST)[0], OFFSET_NOT_AVAILABLE, "the error of ListOffsets")
        lost.start = lost.local_start(1)
        equal(client.delete_records(lost.topic, 0, lost.start), (0, lost.start), "DeleteRecords")
        wait_until(lambda: f"{lost.topic}-0" not in problems(cluster[1]), "the partition that gave its history up recovers")
        # These are placed by the topic's count, as by a version that ignored the property.
        histories += [History(cluster, [1]) for _ in range(2)]
        for history in histories[-2:]:
            history.write([1])
        restart(3)
        for history in histories:
            history.verify(cluster[1])
        histories[-1].write([1])
        test.prove("with the original count the records placed by either are served and copied; with the new one no log start moves")


@pytest.mark.seconds(15)
def test_a_brokers_own_copies_do_not_vouch_for_its_store(test):
    with tiered_cluster(test, [WEIR] * 2) as cluster:
        other = test.scratch / "other"
        other.mkdir()
        cluster[2].stop()
        cluster[2].properties["rsm.config.dir"] = other
        cluster[2].start()
        History(cluster, [2]).write([2])
        cluster[2].stop()
        cluster[2].start()
        old = History(cluster, [1, 2], {"local.retention.bytes": -2})
        old.write()
        wait_until(lambda: len(old.bases()) > 1, "broker 1 copies")
        cluster.move_leader(old.topic, 0, 2)
        old.write()
        wait_until(lambda: "has none of the recorded segments" in problems(cluster[2]), lambda: f"/health: {problems(cluster[2])}")
        equal(list(other.glob(f"*/{old.topic}-0-*")), [], "its objects in the wrong store")
        test.prove("after a restart, a broker with another store does not continue a partition of the cluster's store")


@pytest.mark.full
@pytest.mark.seconds(150)
def test_kafka_and_weir_take_turns_and_each_starts_from_the_others_segments(test):
    with tiered_cluster(test, [JVM, WEIR]) as cluster:
        history = History(cluster, [1, 2])
        for leader, follower in ((1, 2), (2, 1)):
            repeat = history.write_idempotent(cluster[leader])
            history.write([1, 2])
            history.lead(follower)
            history.write([1, 2])
            history.lead(leader)
            history.write([1, 2])
            cluster.wait_in_sync()
            cluster[follower].wipe()
            cluster.wait_isr(history.topic, 0, [leader])
            cluster[follower].start()
            history.check_restored(follower, like=leader)
            history.lead(follower)
            # Kafka 3.9.2 loses its producers when it starts from the store, also if Kafka wrote the segments.
            if cluster[follower].kind == WEIR:
                repeat(cluster[follower])
        cluster.wait_in_sync()
        cluster[1].swap(WEIR)
        history.lead(1)
        history.write([1, 2])
        cluster.wait_in_sync()
        cluster[2].swap(JVM)
        history.lead(2)
        history.start = 4 * ROUND
        equal(cluster[2].wire().delete_records(history.topic, 0, history.start), (0, history.start), "DeleteRecords")
        wait_until(lambda: history.bases()[0] > 3 * ROUND, lambda: f"Kafka deletes the segments of both: {history.bases()}")
        history.lead(1)
        cluster.delete_topic(history.topic)
        wait_until(lambda: not history.directory(), lambda: f"the objects are deleted: {history.objects()}")
        test.prove(f"{len(history.records)} records read back after each move and each swap; both rebuilt the leader epochs from the store, and weir the producers")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_an_unclean_leader_serves_none_of_the_records_that_it_lost(test):
    with tiered_cluster(test, [WEIR] * 3) as cluster:
        history = History(cluster, [1, 2])
        history.write([1, 2])
        cluster.wait_in_sync()
        cluster[2].stop()
        history.write([1], size=RECORD_BYTES - 1)
        cluster[1].stop()
        cluster[2].start()
        wait_until(lambda: not cluster.elect(history.topic, unclean=True), "an unclean election")
        cluster.wait_leader(history.topic, among=[2])
        del history.records[ROUND:]
        history.write([2])
        history.write([2])
        history.verify(cluster[2])
        cluster[1].start()
        history.check_restored(1, like=2)
        history.lead(1)
        test.prove(f"the store has offsets {ROUND} to {2 * ROUND} of two histories; both replicas serve only the elected one")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_without_its_metadata_a_leader_gives_retriable_errors_and_neither_copies_nor_deletes(test):
    with tiered_cluster(test, [WEIR] * 3, copies=1) as cluster:
        history = History(cluster, [1, 2])
        history.write([1, 2])
        for index in range(3):
            cluster.reassign(METADATA, index, [3])
        cluster[3].stop()
        before, local_start = history.objects(), history.local_start(2)
        # The kit's wait for a new leader asks for the earliest offset, which is not available here.
        cluster.reassign(history.topic, 0, [2, 1])
        wait_until(lambda: not cluster.elect(history.topic), "the election of broker 2")
        cluster.wait_partition(history.topic, 0, lambda it: it["leader"] == 2, "broker 2 as the leader")
        client = cluster[2].wire()
        history.write()
        cluster.alter(history.topic, {"retention.bytes": 1, "local.retention.bytes": -2})
        equal(wait_until(lambda: client.fetch(history.topic, 0, 0)[0], "an error"), REPLICA_NOT_AVAILABLE, "the error of Fetch")
        for timestamp in (EARLIEST, TIME + 5):
            equal(client.offset_for(history.topic, 0, timestamp)[0], OFFSET_NOT_AVAILABLE, f"the error of ListOffsets {timestamp}")
        check(client.fetch(history.topic, 0, ROUND)[4], "local records are not served")
        wait_until(lambda: "has no leader" in problems(cluster[2]), lambda: f"/health names the cause: {problems(cluster[2])}")
        check(history.objects() == before and history.local_start(2) <= max(local_start, ROUND), "it copied or deleted")
        cluster.alter(history.topic, {"retention.bytes": -1, "local.retention.bytes": 1})
        cluster[3].start()
        history.write([1, 2])
        history.verify(cluster[2])
        wait_until(lambda: "metadata" not in problems(cluster[2]), "/health recovers")
        test.prove("REPLICA_NOT_AVAILABLE and OFFSET_NOT_AVAILABLE while the metadata topic has no leader; all records afterwards")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_unfinished_copies_and_the_objects_of_a_topic_deleted_during_an_outage_are_removed(test):
    with tiered_cluster(test, [WEIR] * 2) as cluster:
        history, unwatched = History(cluster, [1, 2]), History(cluster, [1])
        unwatched.write([1])
        history.write([1, 2])
        wait_copied(cluster[1])
        # A file in place of the directory makes uploads fail.
        directory = history.directory()
        directory.rename(test.scratch / "away")
        directory.touch()
        history.write()
        wait_until(lambda: remote_metric(cluster[1], "copyerrors_total") > 0, "a copy fails")
        cluster[1].kill()
        directory.unlink()
        (test.scratch / "away").rename(directory)
        cluster.wait_leader(history.topic, among=[2])
        history.write([2])
        wait_until(lambda: remote_metric(cluster[2], "deleterequests_total") == 1, "the new leader deletes the unfinished copy")
        history.verify(cluster[2])
        cluster.delete_topic(unwatched.topic)
        check(unwatched.objects(), "the topic has no objects")
        cluster[1].start()
        wait_until(lambda: not unwatched.directory(), lambda: f"the objects are deleted: {unwatched.objects()}")
        history.lead(1)
        test.prove("the next leader deleted a killed leader's unfinished copy; a restart removed the objects of a deleted topic")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_a_broker_with_another_store_copies_nothing(test):
    with tiered_cluster(test, [WEIR] * 2, start=False) as cluster:
        other = stores.Directory(test.scratch / "other")
        cluster[2].properties["rsm.config.dir"] = other.dir
        cluster.start()
        history = History(cluster, [1, 2])
        history.write([1, 2])
        cluster.move_leader(history.topic, 0, 2)
        history.write()
        wait_until(lambda: "not the store that the other brokers use" in problems(cluster[2]), "/health names the cause")
        equal(other.objects(), {}, "the objects in the other store")
        history.lead(1)
        test.prove("it reported the store, and the next leader served all records")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_200_readers_get_no_error_from_a_leader_that_has_just_restarted(test):
    with tiered_cluster(test, [WEIR] * 3, security="SASL_PLAINTEXT") as cluster:
        history, end = History(cluster, [1, 2, 3], {"segment.bytes": 8 * MIB, "max.message.bytes": 2 * MIB}), 32
        client = cluster[1].wire()
        for offset, value in enumerate(records.values(0, end + 1, MIB)):
            equal(client.produce(history.topic, 0, batches.build([value])), (0, offset), "(error, offset) of Produce")
        wait_until(lambda: all(history.local_start(n) == end for n in cluster.brokers), "all replicas offload")
        cluster[2].stop()
        cluster[2].start()
        read = records.read_at_once(cluster.move_leader(history.topic, 0, 2), history.topic, 1, end, 200, 4)
        test.prove(f"200 readers verified {read['bytes'] // MIB} MiB, with SASL between the brokers; {cluster.peaks()}")
