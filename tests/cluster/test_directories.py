"""Several log directories on a cluster member (KIP-858): assignments, failures, and kafka-reassign-partitions."""

import json
import shutil

import pytest

from weirtest import batches, jvm, log_dirs, wire
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import Skipped, check, equal, wait_until
from weirtest.load import IdempotentProducer
from weirtest.messages import kafka
from weirtest.slow_disk import Volume
from weirtest.weir import Mount

pytestmark = pytest.mark.jvm

STORAGE_ERROR, LOG_DIR_NOT_FOUND, UNKNOWN_TOPIC_OR_PARTITION = 56, 57, 3
# Only a reported directory, not an expired session, may move a leader.
LONG_SESSION = {"broker.session.timeout.ms": 3_600_000}
DIRECTORY_ERRORS = ("log directory", "cannot (open|append|read|flush|replicate)", "cluster membership has failed", "unclean shutdown: the next startup")


def described(node, topic):
    """[(error, {partition: (size, lag)})] for each of the broker's log directories."""
    dirs = {it["path"]: it for it in node.wire().call("DescribeLogDirs", topics=None)["dirs"]}
    return [(it["error"], {p["index"]: (p["size"], p["lag"]) for t in it["topics"] if t["name"] == topic for p in t["partitions"]})
            for it in (dirs[str(path)] for path in node.log_dirs)]


def wait_assigned(node):
    wait_until(lambda: node.metric("kafka_server_assignmentsmanager_queuedreplicatodirassignments") == 0, "the controller knows all directories")


def wait_failed_over(cluster, topic, lost):
    """Exactly the partitions in `lost` leave broker 1."""
    def has_moved(view):
        return all((it["leader"], sorted(it["isr"]), it["offline"]) == ((2, [2], [1]) if index in lost else (1, [1, 2], []))
                   for (_, index), it in view.items())
    cluster.wait_partitions([topic], has_moved, f"broker 2 leads the partitions {lost} alone")


def stop_and_end_session(cluster, node):
    """The controller keeps the session of a stopped broker, which could not register again for an hour."""
    node.stop()
    equal(cluster.admin(kafka("UnregisterBroker", 0), broker_id=node.id)["error_code"], 0, "UnregisterBroker")


def wait_exit(node, *words):
    wait_until(lambda: not node.running, lambda: f"{node} exits; its log ends:\n{node.tail()}")
    node.kill()
    equal(node.process.returncode, 1, "the exit code")
    check(node.said(*words), f"no line with {words} in:\n{node.tail()}")


@pytest.mark.seconds(15)
def test_a_failed_directory_moves_its_leaders(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    with Cluster(test, [WEIR, WEIR], log_dirs=2, controller_properties=LONG_SESSION) as cluster:
        node, topic, batches = cluster[1], cluster.create_topic([[1, 2]] * 4), [wire.batch([b"%d" % index]) for index in range(4)]
        first, second = node.log_dirs
        equal({node.wire().produce(topic, index, batch) for index, batch in enumerate(batches)}, {(0, 0)}, "Produce")
        kept, lost = ([index for index in range(4) if node.partition(topic, index).parent == path] for path in node.log_dirs)
        equal((len(kept), len(lost)), (2, 2), "partitions in each directory")
        equal(described(node, topic), [(0, dict.fromkeys(it, (len(batches[0]), 0))) for it in (kept, lost)], "DescribeLogDirs")
        for path, index, code in ((first, kept[0], 0), (first / "x", kept[0], LOG_DIR_NOT_FOUND), (first, 99, UNKNOWN_TOPIC_OR_PARTITION)):
            equal(log_dirs.alter(node, path, topic, index), code, f"the error of moving partition {index} to {path}")
        wait_assigned(node)

        load = IdempotentProducer(cluster, topic, 4).start()
        load.grows()
        away = second.rename(second.with_name("away"))
        wait_failed_over(cluster, topic, lost)
        away.rename(second)
        load.grows()
        later = cluster.create_topic([[1, 2]] * 2)
        equal({node.partition(later, index).parent for index in range(2)}, {first}, "the directory of new partitions")
        equal([(error, sorted(found)) for error, found in described(node, topic)], [(0, kept), (STORAGE_ERROR, [])], "DescribeLogDirs")
        equal((node.metric("kafka_server_replicamanager_offlinereplicacount"), node.health()), (2, 503), "offline replicas and /health")
        test.prove("only the failed directory's partitions move, and it stays offline when it reappears")

        stop_and_end_session(cluster, node)
        shutil.rmtree(second)
        node.format()
        node.start()
        cluster.wait_in_sync()
        load.stop()
        count = len(load.verify({b"%d" % index: (index, 0) for index in range(4)}))
        cluster.compare_replicas()
        test.prove(f"a replaced disk is filled again; {count} records are intact")

        first.rename(away)
        wait_exit(node, "the log directory of the metadata log")
        test.prove("the broker exits when the metadata directory fails")


@pytest.mark.root
@pytest.mark.seconds(25)
def test_a_hung_directory_is_failed_and_the_other_one_goes_on(test):
    test.expect_errors(*DIRECTORY_ERRORS, "the disk does not respond", "its disk has not responded")
    hanging = {"log.dirs": f"{test.scratch / 'healthy'},{test.scratch / 'volume' / 'logs'}", "log.dir.hang.timeout.ms": 10_000}
    with Volume(test.scratch / "volume") as volume, \
            Cluster(test, [WEIR, WEIR], overrides={1: hanging}, controller_properties=LONG_SESSION) as cluster:
        node, topic = cluster[1], cluster.create_topic([[1, 2], [1, 2], [2, 1], [2, 1]])
        load = IdempotentProducer(cluster, topic, 4).start()
        cluster.wait_serving(topic)
        wait_assigned(node)
        load.grows()
        lost = [index for index in range(4) if node.partition(topic, index).is_relative_to(volume.path)]
        equal([index // 2 for index in lost], [0, 1], "a leader and a follower are on the volume")

        def has_moved(view):
            return all((it["leader"], sorted(it["isr"])) == ((2, [2]) if index in lost else (1 + index // 2, [1, 2]))
                       for (_, index), it in view.items())
        with volume.frozen():
            node.said_soon("replicas are offline")
            cluster.wait_partitions([topic], has_moved, "only the hung directory's replicas leave the ISR")
            equal(node.health(), 503, "/health")
            later = cluster.create_topic([[1, 2], [2, 1]], {"min.insync.replicas": 2})
            for index in range(2):
                client = cluster[1 + index].wire()
                wait_until(lambda c=client, i=index: c.produce(later, i, wire.batch([b"x"]))[0] == 0, "a write to both replicas")
            test.prove("while its writes still hang, the broker follows the metadata, leads and replicates in its other directory")
        load.grows()
        load.stop()
        test.prove(f"{len(load.verify())} records are intact")
        node.kill()


@pytest.mark.full
@pytest.mark.seconds(30)
def test_a_replica_moved_by_hand_and_the_last_directory(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    metadata = test.scratch / "metadata"
    jvm.write_meta_properties(metadata, 1)
    with Cluster(test, [WEIR, JVM], log_dirs=2, controller_properties=LONG_SESSION, overrides={1: {"metadata.log.dir": metadata}}) as cluster:
        node, topic = cluster[1], cluster.create_topic([[1, 2]] * 2)
        equal({node.wire().produce(topic, index, wire.batch([b"first"])) for index in range(2)}, {(0, 0)}, "Produce")
        wait_assigned(node)
        stop_and_end_session(cluster, node)
        first, second = node.log_dirs
        moved, = first.glob(f"{topic}-*")
        moved.rename(second / moved.name)
        node.start()
        wait_assigned(node)
        cluster.wait_in_sync()
        for index in range(2):
            cluster.move_leader(topic, index, 1)
        second.rename(second.with_name("away"))
        wait_failed_over(cluster, topic, [0, 1])
        first.rename(first.with_name("gone"))
        wait_exit(node, "all log directories have failed")
        test.prove("the controller learns a replica's new directory; the broker exits when its last directory fails")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.root
def test_a_full_disk(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    with Mount(test.scratch / "small", "-t", "tmpfs", "-o", "size=4m", "none") as small:
        if not small.allowed:
            raise Skipped("cannot mount a tmpfs")
        overrides = {1: {"log.dirs": f"{test.scratch / 'large'},{small.path}"}}
        with Cluster(test, [WEIR, WEIR], controller_properties=LONG_SESSION, overrides=overrides) as cluster:
            topic = cluster.create_topic([[1, 2]] * 2)
            load = IdempotentProducer(cluster, topic, 2, size=20_000).start()
            wait_failed_over(cluster, topic, [index for index in range(2) if (small.path / f"{topic}-{index}").exists()])
            load.grows()
            load.stop()
            test.prove(f"the full disk's partition moves to the other broker; {len(load.verify())} records are intact")


@pytest.mark.seconds(15)
@pytest.mark.root
def test_a_full_follower_leaves_the_isrs_that_can_spare_it(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    with Mount(test.scratch / "small", "-t", "tmpfs", "-o", "size=64m", "none") as small:
        if not small.allowed:
            raise Skipped("cannot mount a tmpfs")
        overrides = {node_id: {"log.dirs": str(small.path / str(node_id))} for node_id in (2, 3)}
        properties = {"replica.lag.time.max.ms": 3_600_000, "log.initial.task.delay.ms": None}
        with Cluster(test, [WEIR] * 3, KAFKA_3, properties=properties, overrides=overrides, short_sessions=True) as cluster:
            busy, quiet, needed = (cluster.create_topic([[1, 2, 3]], {"min.insync.replicas": count}) for count in (1, 1, 2))
            client, batch = cluster[1].wire(), batches.build([bytes(1_000_000)])
            equal({client.produce(topic, 0, batch)[0] for topic in [quiet] * 20 + [busy] * 12}, {0}, "acks=all while both followers fill")
            cluster.wait_isr(quiet, 0, [1])
            [left] = {2, 3} - set(cluster.wait_partition(needed, 0, lambda it: len(it["isr"]) == 2, "an ISR of two")["isr"])
            cluster[left].stop()
            cluster[left].start()
            cluster[left].said_soon("stay out of their ISRs")
            equal(client.produce(quiet, 0, batch)[0], 0, "acks=all after the restart")
            equal(len(cluster.wait_partition(needed)["isr"]), 2, "the size of the ISR that needs one of them")
            equal(client.delete_records(busy, 0, 1), (0, 1), "DeleteRecords that frees nothing")
            equal(client.delete_records(quiet, 0, 21), (0, 21), "DeleteRecords, which frees the disk")
            cluster.wait_in_sync()
            cluster.compare_replicas(busy)
            test.prove("full followers leave ISRs without the lag timeout, keep the minimum, stay out after a restart, and return with space")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.root
def test_the_only_disk_is_full(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    with Mount(test.scratch / "small", "-t", "tmpfs", "-o", "size=4m", "none") as small:
        if not small.allowed:
            raise Skipped("cannot mount a tmpfs")
        with Cluster(test, [WEIR, WEIR], overrides={1: {"log.dirs": str(small.path)}}, short_sessions=True) as cluster:
            load = IdempotentProducer(cluster, cluster.create_topic([[1, 2]]), 1, size=20_000).start()
            try:
                wait_exit(cluster[1], "its disk is full, so restart the broker")
            finally:
                load.stop()
            test.prove("a leader that exits because its disk is full names the remedy, and does not advise replacing the disk")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_a_failure_that_the_controller_does_not_acknowledge(test):
    test.expect_errors(*DIRECTORY_ERRORS)
    with Cluster(test, [WEIR], log_dirs=2, properties={"log.dir.failure.timeout.ms": 1000}, short_sessions=True) as cluster:
        cluster.create_topic([[1]] * 2)
        cluster[101].pause()
        cluster[1].log_dirs[1].rename(test.scratch / "away")
        wait_exit(cluster[1], "log.dir.failure.timeout.ms")
        test.prove("the broker exits, so that its session expires and its leaders move")


@pytest.mark.full
@pytest.mark.seconds(40)
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
def test_kafka_reassign_partitions(test, version):
    with Cluster(test, [WEIR] * 3, version, log_dirs=2, short_sessions=True) as cluster:
        topic, plan = cluster.create_topic([[1, 2]] * 2), test.scratch / "plan.json"

        def tool(*arguments, ok=True):
            return test.run(*jvm.command(version, "128m"), "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
                            "--bootstrap-server", cluster[1].bootstrap, "--reassignment-json-file", plan, *arguments, ok=ok)

        def write_plan(**more):
            partitions = [{"topic": topic, "partition": 0, "replicas": [3, 2], **more}, {"topic": topic, "partition": 1, "replicas": [3, 1]}]
            plan.write_text(json.dumps({"version": 1, "partitions": partitions}))

        def throttles():
            resources = [{"type": kind, "name": name, "keys": None} for kind, name in ((2, topic), (4, "1"))]
            found = cluster[1].wire().call("DescribeConfigs", resources=resources, synonyms=False)["resources"]
            return [it["name"] for resource in found for it in resource["configs"] if "throttled" in it["name"] and it["source"] in (1, 2)]

        load = IdempotentProducer(cluster, topic, 2).start()
        load.grows(500)
        write_plan()
        tool("--execute", "--throttle", 1_000_000)
        cluster.wait_partitions([topic], lambda it: [p["replicas"] for _, p in sorted(it.items())] == [[3, 2], [3, 1]], "the new replicas")
        check(throttles(), "the tool set no throttle")
        equal(tool("--verify").count("is completed"), 2, "completed reassignments")
        wait_until(lambda: not throttles(), "--verify removes the throttles")
        wait_until(lambda: not cluster[1].partition(topic, 0).exists(), "the removed replica is deleted")
        load.grows()
        load.stop()
        test.prove(f"--execute with a throttle and --verify; {len(load.verify())} records are intact")

        cluster.compare_replicas(topic)
        home = cluster[3].partition(topic).parent
        write_plan(log_dirs=[str(home), "any"])
        tool("--execute")
        write_plan(log_dirs=[*(str(it) for it in cluster[3].log_dirs if it != home), "any"])
        tool("--execute", "--replica-alter-log-dirs-throttle", 10_000_000)
        cluster[3].said_soon("moved a replica", f"{topic}-0")
        check(cluster[3].partition(topic).parent != home, "the replica has not moved")
        check(f"Reassignment of replica {topic}-0-3 completed successfully" in (verified := tool("--verify")), verified)
        cluster.compare_replicas(topic)
        test.prove("a plan that names a replica's own directory succeeds, and one that names another moves it")
