"""Replicas that have no log, or one that must not be trusted: the cluster learns of it, and they catch up afterwards."""

import json
import urllib.error
import urllib.request

import pytest

from weirtest import wire
from weirtest.cluster import KAFKA_3, KAFKA_4, MIB, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until

pytestmark = pytest.mark.jvm

BROKER = 4
CORRUPT_MESSAGE = 2
QUEUED = "kafka_server_assignmentsmanager_queuedreplicatodirassignments"
OFFLINE = "kafka_server_replicamanager_offlinereplicacount"


def problems(node):
    try:
        page = urllib.request.urlopen(f"http://{node.http}/health", timeout=WAIT)
    except urllib.error.HTTPError as error:
        page = error
    with page:
        return json.load(page)["problems"]


def write(node, topic, value, offsets, index=0):
    client = node.wire()
    for offset in offsets:
        equal(client.produce(topic, index, wire.batch([value])), (0, offset), f"Produce to {node}")


def create_unserved(cluster, assignment, name):
    """Does not wait for leaders."""
    response = cluster.admin("CreateTopics", timeout_ms=1000 * WAIT, validate=False, topics=[{
        "name": name, "partitions": -1, "replication": -1, "configs": [],
        "assignments": [{"index": index, "brokers": ids} for index, ids in enumerate(assignment)]}])
    equal(response["topics"][0]["error"], 0, "CreateTopics")
    return name


def wait_state(cluster, topic, leader, offline, index=0):
    cluster.wait_partition(topic, index, lambda it: (it["leader"], it["offline"]) == (leader, offline), f"leader {leader}, offline {offline}")


@pytest.mark.seconds(15)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_leadership_moves_and_returns(test, version):
    with Cluster(test, [WEIR, WEIR], version, overrides={1: {"max.partitions": 4}}, short_sessions=True) as cluster:
        node = cluster[1]
        filler, followed, only = (cluster.create_topic(it) for it in ([[1]] * 2, [[1, 2]], [[1]]))
        for topic in (followed, only):
            write(node, topic, b"old", [0])
        new, alone = create_unserved(cluster, [[1, 2]], "new"), create_unserved(cluster, [[1]], "alone")
        wait_state(cluster, new, 2, [1])
        wait_state(cluster, alone, -1, [1])
        write(cluster.wait_leader(new), new, b"new", [0])
        wait_until(lambda: "max.partitions = 4" in problems(node).get("offline_replicas", ""), "/health has the reason")
        test.prove("a replica without a log gives up its leadership")

        node.stop()
        node.properties["max.partitions"] = 3
        node.start()
        wait_state(cluster, followed, 2, [1])
        write(cluster.wait_leader(only), only, b"old", [1])
        write(cluster.wait_leader(followed), followed, b"old", [1])
        node.stop()
        node.properties["max.partitions"] = 4
        node.start()
        cluster.wait_in_sync(followed)
        equal(node.metric(OFFLINE), 2, "offline replicas")
        test.prove("startup opens the only copies first, then other existing logs, then new ones")

        cluster.delete_topic(filler)
        write(cluster.wait_leader(alone), alone, b"new", [0])
        cluster.wait_in_sync()
        cluster.compare_replicas()
        wait_until(lambda: not problems(node), "/health has no problem")
        test.prove("the replicas return without a restart, also as the leader of a partition that had none")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_a_budget_that_is_too_small(test):
    with Cluster(test, [WEIR, WEIR], budget_mib=64, short_sessions=True) as cluster:
        node, many = cluster[1], cluster.create_topic([[1, 2]] * 3600)
        node.stop()
        node.properties["memory.budget.bytes"] = 32 * MIB
        node.start()
        wait_until(lambda: "memory.budget.bytes" in problems(node).get("offline_replicas", ""), "/health has the reason")
        offline = node.metric(OFFLINE)
        check(0 < offline < 3600, f"{offline} replicas are offline")
        cluster.wait_partitions([many], lambda view: all((1 in it["isr"]) != (1 in it["offline"]) for it in view.values()),
                                "every replica is in sync or reported as offline")
        late = create_unserved(cluster, [[1, 2]], "late")
        wait_state(cluster, late, 2, [1])
        cluster.delete_topic(many)
        cluster.wait_in_sync(late)
        wait_until(lambda: not problems(node), "/health has no problem")
        check(node.peaks[-1].peak <= 32 * MIB, f"peak RssAnon {node.peaks[-1].peak}")
        test.prove(f"a broker with half its budget starts without {offline:.0f} of 3,600 replicas, and replicates the others")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_a_raised_budget(test):
    with Cluster(test, [WEIR, WEIR], budget_mib=64, overrides={1: {"memory.budget.bytes": 32 * MIB}}) as cluster:
        node, many = cluster[1], create_unserved(cluster, [[1, 2]] * 3600, "many")
        wait_until(lambda: "memory.budget.bytes" in problems(node).get("offline_replicas", ""), "/health has the reason")
        cluster.alter("1", {"memory.budget.bytes": 64 * MIB}, kind=BROKER)
        wait_until(lambda: node.metric(OFFLINE) == 0, "no replica is offline")
        cluster.wait_in_sync(many)
        wait_until(lambda: not problems(node), "/health has no problem")
        test.prove("the replicas return without a restart")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_offline_replicas_logs_that_fit_only_as_leaders(test):
    with Cluster(test, [WEIR, WEIR], budget_mib=64, overrides={1: {"memory.budget.bytes": 32 * MIB}}, short_sessions=True) as cluster:
        node = cluster[1]
        with urllib.request.urlopen(f"http://{node.http}/memory", timeout=WAIT) as page:
            [limit] = [use["limit"] for use in json.load(page)["pool"]["uses"] if use["name"] == "partitions"]
        # A leader costs 3,520 bytes and a follower 4,032.
        count = limit // 3800
        node.stop()
        node.properties["memory.budget.bytes"] = 64 * MIB
        node.start()
        many = cluster.create_topic([[1, 2]] * count)
        node.stop()
        node.properties["memory.budget.bytes"] = 32 * MIB
        node.start()
        wait_until(lambda: "no memory to replicate" in problems(node).get("replication", ""), "/health has the reason")
        equal(node.metric(OFFLINE), 0, "offline replicas")

        def leads_all():
            cluster.elect()
            return all(it["leader"] == 1 for it in cluster.wait_partitions([many], bool, "the leaders").values())
        wait_until(leads_all, "the broker leads every partition again", 2 * WAIT, 1)
        wait_until(lambda: not problems(node), "/health has no problem")
        check(node.peaks[-1].peak <= 32 * MIB, f"peak RssAnon {node.peaks[-1].peak}")
        test.prove(f"all {count} logs open, and each replica that becomes a leader leaves its memory to the next follower")


@pytest.mark.seconds(25)
def test_logs_that_must_not_be_trusted(test):
    test.expect_errors("records are missing", "has an offset gap")
    with Cluster(test, [WEIR, WEIR], KAFKA_3, short_sessions=True) as cluster:
        one, two = cluster[1], cluster[2]
        emptied, recreated, only = (cluster.create_topic(it) for it in ([[1, 2]], [[1, 2]], [[2]]))
        gapped = cluster.create_topic([[1]], {"segment.bytes": 1024})
        for node, topic in ((one, emptied), (one, recreated), (two, only), (one, gapped)):
            write(node, topic, bytes(600), range(5))
        two.stop()
        for topic in (recreated, only):
            (two.partition(topic) / "partition.metadata").unlink()
        cluster.delete_topic(recreated)
        cluster.create_topic([[1, 2]], name=recreated)
        write(one, recreated, b"new", range(8))
        write(one, emptied, b"old", range(5, 10))
        equal(one.wire().delete_records(emptied, 0, 10), (0, 10), "DeleteRecords")
        one.stop()
        for file in one.partition(gapped).glob(f"{2:020}.*"):
            file.unlink()

        two.start()
        equal(cluster.elect(emptied, unclean=True), [], "the unclean election")
        cluster.wait_leader(emptied, among=[2])
        wait_until(lambda: two.wire().produce(emptied, 0, wire.batch([b"new"]))[0] == 0, "the unclean leader takes writes")
        write(two, emptied, b"new", range(6, 15))
        one.start()
        cluster.wait_in_sync()
        equal(cluster.compare_replicas(emptied), 15, "batches")
        test.prove("a follower with an empty log gets what an unclean leader wrote below its log start")
        equal((cluster.compare_replicas(recreated), len(two.dirs("*-stray"))), (8, 1), "batches and stray directories")
        write(cluster.wait_leader(only), only, b"kept", [5])
        test.prove("a log without a topic id is set aside, unless it is the only in-sync replica")
        cluster.reassign(gapped, 0, [1, 2])
        cluster.wait_in_sync(gapped)
        equal((cluster.compare_replicas(gapped), one.wire().fetch(gapped, 0, 2)[0]), (4, CORRUPT_MESSAGE), "batches, and a consumer's error")
        test.prove("a new replica copies a log with a missing segment")


@pytest.mark.seconds(20)
def test_changes_that_a_broker_sees_at_once(test):
    test.expect_errors("log directory")
    # The paused broker must stay unfenced.
    with Cluster(test, [WEIR, WEIR], log_dirs=2, controller_properties={"broker.session.timeout.ms": 3_600_000}) as cluster:
        node, topic = cluster[1], cluster.create_topic([[2, 1]] * 2)
        index = next(index for index in range(2) if node.partition(topic, index).parent == node.log_dirs[1])
        wait_until(lambda: node.metric(QUEUED) == 0, "the controller knows all directories")
        node.pause()
        # It completes the fetch that is in progress, so that the next response has both changes.
        cluster.create_topic([[2]])
        cluster.reassign(topic, index, [2])
        cluster.reassign(topic, index, [2, 1], wait=False)
        cluster.wait_partition(topic, index, lambda it: 1 in it["replicas"], "the added replica")
        node.resume()
        cluster.move_leader(topic, index, 1)
        equal(node.partition(topic, index).parent, node.log_dirs[1], "the replica's directory")
        node.log_dirs[1].rename(node.dir / "away")
        wait_state(cluster, topic, 2, [1], index)
        test.prove("a replica that was removed and added again fails over with its directory")

        cluster.delete_topic(topic)
        cluster.create_topic([[1, 2]] * 2, name=topic)
        write(node, topic, b"new", [0], index)
        test.prove("a topic that is created again works beside the failed directory")


@pytest.mark.full
@pytest.mark.seconds(40)
def test_a_leaders_address_goes_to_another_broker(test):
    with Cluster(test, proxies=True, short_sessions=True) as cluster:
        leader, follower, other = cluster[1], cluster[2], cluster[3]
        topic = cluster.create_topic([[1, 2]])
        write(leader, topic, b"old", [0])
        cluster.network.cut([2], cluster.controllers)
        cluster.wait_isr(topic, 0, [1])
        leader.stop()
        other.stop()
        for key in ("listeners", "advertised.listeners"):
            (own, client), (others, other_client) = (it.properties[key].split(",") for it in (leader, other))
            leader.properties[key], other.properties[key] = f"{others},{client}", f"{own},{other_client}"
        cluster.start(1, 3)
        write(cluster.wait_leader(topic), topic, b"new", [1])
        wait_until(lambda: "NOT_LEADER_OR_FOLLOWER" in problems(follower).get("replication", ""), "/health has the reason")
        cluster.network.heal()
        cluster.wait_in_sync(topic)
        cluster.compare_replicas(topic)
        wait_until(lambda: not problems(follower), "/health has no problem")
        test.prove("the stuck follower degrades /health, and follows the new address once it has the metadata")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_a_log_empties_before_its_leader_is_reached(test):
    retention = {"log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 500}
    with Cluster(test, [WEIR, WEIR], KAFKA_3, proxies=True, properties=retention, short_sessions=True) as cluster:
        one, two, topic = cluster[1], cluster[2], cluster.create_topic([[1, 2]])
        write(one, topic, b"old", range(5))
        two.stop()
        write(one, topic, b"old", range(5, 10))
        one.stop()
        two.start()
        equal(cluster.elect(topic, unclean=True), [], "the unclean election")
        cluster.wait_leader(topic, among=[2])
        wait_until(lambda: two.wire().produce(topic, 0, wire.batch([b"new"]))[0] == 0, "the unclean leader takes writes")
        write(two, topic, b"new", range(6, 15))
        cluster.network.cut([1], [2])
        one.start()
        cluster.alter("1", {"log.retention.ms": 1}, kind=BROKER)
        wait_until(lambda: [int(it.stem) for it in one.partition(topic).glob("*.log")] == [10], "retention empties the log")
        cluster.alter("1", {"log.retention.ms": -1}, kind=BROKER)
        # The request that is in progress still has the epoch.
        wait_until(lambda: "cannot fetch replicas" in one.log.read_bytes()[one.log_before:].decode(), "the fetch times out")
        cluster.wait_serving(cluster.create_topic([[1]]))
        cluster.network.heal()
        cluster.wait_in_sync(topic)
        equal(cluster.compare_replicas(topic), 15, "batches")
        test.prove("the follower gets what the unclean leader wrote below its log start")


@pytest.mark.full
@pytest.mark.seconds(40)
def test_offline_replicas_swapped_back_to_kafka(test):
    with Cluster(test, [WEIR, WEIR], KAFKA_3, short_sessions=True) as cluster:
        node, _, topic = cluster[1], cluster.create_topic([[1]], name="first"), cluster.create_topic([[2, 1]], name="second")
        write(cluster[2], topic, b"old", [0])
        cluster[2].stop()
        node.stop()
        node.properties["max.partitions"] = 1
        node.start()
        wait_until(lambda: "offline_replicas" in problems(node) and node.metric(QUEUED) == 0, "the replica is reported")
        node.swap()
        wait_until(lambda: 1 not in cluster.wait_partition(topic)["offline"], "Kafka reports the directory")
        before = cluster.wait_partition(topic)["leader"]
        cluster.elect(topic)
        write(cluster.wait_leader(topic, among=[1]), topic, b"new", [1])
        test.prove(f"the last in-sync replica leads after a preferred election, though it is not preferred; the leader was {before}")
