"""Joining Kafka's controllers: registration, fencing, shutdown, the metadata log on disk, and what refuses startup."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import urllib.error
import urllib.request

import pytest

from weirtest import frames, jvm, wire
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.node import Node
from weirtest.weir import Weir, files_of

pytestmark = pytest.mark.jvm

METADATA = "__cluster_metadata-0"
UNKNOWN_PARTITION, NOT_LEADER = 3, 6
# A snapshot and a new segment after every few records, and nothing kept behind the snapshot.
FORGETFUL = {"metadata.log.max.record.bytes.between.snapshots": 300, "metadata.log.segment.ms": 500, "metadata.max.retention.bytes": 1}


def contains(text, *parts):
    for part in parts:
        check(part in text, f"no {part!r} in:\n{text[-3000:]}")


def health(node):
    try:
        with urllib.request.urlopen(f"http://{node.http}/health", timeout=WAIT) as page:
            return json.load(page)
    except urllib.error.HTTPError as error:
        return json.load(error)


def produce(node, topic, index=0, value=b"a"):
    with contextlib.closing(node.wire()) as client:
        return client.produce(topic, index, wire.batch([value]))


def contents(directory):
    return {name: state for name, state in files_of(directory).items() if not str(name).endswith(".lock")}


def kafka_tool(cluster, main, *arguments):
    done = subprocess.run([*jvm.command(cluster.version, "128m"), main, *map(str, arguments)], capture_output=True, text=True, check=False)
    check(done.returncode == 0, f"{main} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def serves_its_own_replicas(test, cluster):
    one, two = cluster[1], cluster[2]
    topic = cluster.create_topic([[1], [2]])
    listed = one.metadata([topic])
    equal({it["id"]: f"{it['host']}:{it['port']}" for it in listed["brokers"]}, {1: one.bootstrap, 2: two.bootstrap}, "brokers")
    with contextlib.closing(frames.Client(one.addresses["INTERNAL"])) as client:
        ports = [it["port"] for it in client.call("Metadata", topics=[], create=False, authorized=False)["brokers"]]
    equal(ports, [one.ports["INTERNAL"], two.ports["INTERNAL"]], "the ports on the other listener")
    equal([produce(one, topic, index)[0] for index in range(3)], [0, NOT_LEADER, UNKNOWN_PARTITION], "Produce")
    equal([one.dirs(f"{topic}-*"), two.dirs(f"{topic}-*")], [[f"{topic}-0"], [f"{topic}-1"]], "directories")
    equal(health(one)["status"], "ok", "/health")
    test.prove(f"Kafka {cluster.version}: each broker lists both for the client's listener, and has logs only for its own replicas")
    return topic


def admits_brokers_first(test, cluster):
    node = cluster[2]
    with contextlib.ExitStack() as held:
        def is_admitted(address):
            with contextlib.suppress(frames.Unanswered):
                return held.enter_context(contextlib.closing(frames.Client(address))).call("Metadata", topics=[], create=False, authorized=False)
            return False
        check(all(is_admitted(node.bootstrap) for _ in range(20)), "a client was refused without a limit")
        cluster.alter(2, {"max.connections": 12}, kind=4)
        wait_until(lambda: not is_admitted(node.bootstrap), "clients are refused", pause=0.01)
        check(all(is_admitted(node.addresses["INTERNAL"]) for _ in range(3)), "a connection of the inter-broker listener was refused")
    cluster.alter(2, {"max.connections": None}, kind=4)
    test.prove("at and above max.connections, a connection of the inter-broker listener displaces clients")


def restarts(test, cluster, topic):
    one, two = cluster[1], cluster[2]
    epoch = health(one)["cluster"]["broker_epoch"]
    one.stop()
    check(one.said("controlled shutdown is complete"), one.tail())
    equal(json.loads((one.data / ".kafka_cleanshutdown").read_text())["brokerEpoch"], epoch, "the marker's epoch")
    cluster.wait_fenced(1)
    offline = cluster.wait_partition(topic, 0, lambda it: it["leader"] == -1, "no leader")
    equal((offline["offline"], two.unfenced()), ([1], {2}), "offline replicas and brokers")
    one.start()
    # Kafka 4 keeps the session of a broker that has shut down until it expires.
    check(cluster.version != KAFKA_3 or not one.said("another process is registered"), one.tail())

    def meets_old_session():
        one.kill()
        one.start()
        return one.said("waiting to register", "another process is registered")
    # A restart that takes longer than the session finds none.
    wait_until(meets_old_session, lambda: f"the registration waits:\n{one.tail()}")
    cluster.wait_leader(topic)
    equal(produce(one, topic), (0, 1), "Produce after two restarts")
    test.prove("a controlled shutdown leaves the broker epoch in the marker; after kill -9 the registration waits for the old session")


def formats(test, cluster):
    """An empty directory gets the controllers' cluster id, unless records exist nowhere else."""
    node = cluster.add_broker(WEIR)
    shutil.rmtree(node.data)
    node.properties["cluster.id"] = "another"
    contains(node.start_fails(), "cluster.id names cluster another", jvm.CLUSTER_ID)
    equal(contents(node.data), {}, "files after the refusal")
    node.properties["cluster.id"] = None
    node.start()
    meta = (node.data / "meta.properties").read_text()
    check(f"cluster.id={jvm.CLUSTER_ID}" in meta and "weir.format.unconfirmed" not in meta, meta)

    topic = cluster.create_topic([[node.id]])
    node.stop()
    shutil.rmtree(node.data)
    for _ in range(2):
        contains(node.start_fails(), "only in-sync replica", f"{topic}-0", "log.dirs.auto.format=true")
    node.properties["log.dirs.auto.format"] = "true"
    node.start()
    wait_until(lambda: node.partition(topic).exists(), "the replica in the new directory")
    node.stop()
    test.prove("an empty directory is formatted with the cluster's id; one that replaces the only replica of a partition needs consent")
    return node


def refuses_foreign_directories(test, cluster, node):
    meta = node.data / "meta.properties"
    text = meta.read_text()
    meta.write_text(text.replace(jvm.CLUSTER_ID, "AAAAAAAAQACAAAAAAAAAAA"))
    before = contents(node.data)
    contains(node.start_fails(), "AAAAAAAAQACAAAAAAAAAAA", f"the controllers belong to cluster {jvm.CLUSTER_ID}")
    equal(contents(node.data), before, "files after the refusal")
    meta.write_text(text)

    member = node.properties
    node.properties = member | {"process.roles": "broker,controller", "controller.quorum.voters": None}
    contains(node.start_fails(), "in a cluster, set process.roles=broker")
    standalone = Weir(test, overrides={"node.id": node.id, "cluster.id": jvm.CLUSTER_ID, "controller.quorum.voters": ""})
    equal(standalone.stop(), 0, "exit code")
    before = contents(standalone.data)
    node.properties = member | {"log.dirs": standalone.data}
    contains(node.start_fails(), "standalone server", "process.roles=broker,controller")
    equal(contents(standalone.data), before, "files after the refusal")
    node.properties = member
    test.prove("directories of another cluster, of a standalone server and of a member are each refused by the wrong kind of server")


def loses_its_id(test, cluster):
    test.expect_errors("cluster membership has failed")
    old = cluster[2]
    old.pause()
    cluster.wait_fenced(2)
    new = Node(cluster, 20, WEIR, ["INTERNAL", "PLAINTEXT"], None)
    addresses = ",".join(f"{name}://{address}" for name, address in new.addresses.items())
    new.properties = old.properties | {"log.dirs": new.data, "listeners": addresses, "advertised.listeners": addresses, "http.listener": new.http}
    new.id, cluster.nodes[20] = 2, new
    new.format()
    new.start()
    old.resume()
    old.stopped = True
    equal(old.process.wait(WAIT), 1, "the old incarnation's exit code")
    contains(old.tail(), "another process has registered with this node.id")
    new.stop()
    test.prove("a broker whose id was taken while it was paused exits with 1")


def loses_the_controller(test, cluster, topic, stopped):
    one = cluster[1]
    cluster[101].kill()
    wait_until(lambda: health(one)["cluster"]["lost_controller"], "/health reports the lost controller")
    equal((health(one)["status"], produce(one, topic)[0]), ("degraded", 0), "status and Produce without a controller")
    one.stop()
    check(one.said("without a controlled shutdown"), one.tail())

    before = contents(stopped.data)
    stopped.launch()
    stopped.said_soon("waiting for the controllers")
    equal(stopped.metadata(), None, "Metadata during startup")
    stopped.stop()
    stopped.properties["initial.broker.registration.timeout.ms"] = 300
    contains(stopped.start_fails(), "no controller was reached", str(cluster[101].ports["CONTROLLER"]))
    equal(contents(stopped.data), before, "files after waiting")
    test.prove("without a controller a broker serves on and stops on SIGTERM, also during startup, which otherwise times out")


# Restarts are quicker on 3.9, which ends the session of a broker that has shut down.
@pytest.mark.seconds(20)
@pytest.mark.parametrize("version", [KAFKA_3, pytest.param(KAFKA_4, marks=pytest.mark.full)])
def test_lifecycle(test, version):
    with Cluster(test, [WEIR, WEIR], version, properties={"broker.session.timeout.ms": 3000}, short_sessions=True) as cluster:
        topic = serves_its_own_replicas(test, cluster)
        admits_brokers_first(test, cluster)
        restarts(test, cluster, topic)
        third = formats(test, cluster)
        refuses_foreign_directories(test, cluster, third)
        if test.full:
            loses_its_id(test, cluster)
        loses_the_controller(test, cluster, topic, third)


@pytest.mark.full
@pytest.mark.seconds(20)
def test_join_with_an_old_metadata_version(test):
    with Cluster(test, [WEIR], format_options=["--release-version", "3.8"], start=False) as cluster:
        node = cluster[1]
        before = contents(node.data)
        command = re.search(r"kafka-features\.sh (.*)", said := node.start_fails())
        check(command, said)
        equal(contents(node.data), before, "files after the refusal")
        kafka_tool(cluster, "org.apache.kafka.tools.FeatureCommand", *shlex.split(command[1]))
        node.start()
        test.prove(f"refused without a write; it joins after the printed command: {command[0]}")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_join_eligible_leaders(test):
    """The controller keeps a broker among the eligible leaders only if it registers with the epoch of a clean shutdown."""
    with Cluster(test, [WEIR, WEIR, WEIR], short_sessions=True) as cluster:
        topic = cluster.create_topic([[1, 2]], {"min.insync.replicas": 2})

        def describe():
            return kafka_tool(cluster, "org.apache.kafka.tools.TopicCommand", "--bootstrap-server", cluster[3].bootstrap, "--describe")

        cluster[2].stop()
        cluster[1].stop()
        cluster.wait_partition(topic, 0, lambda it: it["leader"] == -1, "no leader")
        eligible = re.search(r"\tElr: ([\d,]*)", described := describe())
        equal(eligible and set(eligible[1].split(",")), {"1", "2"}, described)
        cluster[2].start()
        cluster.wait_leader(topic, among=[2])

        cluster[2].stop()
        (cluster[1].data / ".kafka_cleanshutdown").unlink()
        cluster[1].start()
        equal(cluster.wait_partition(topic)["leader"], -1, "the leader after an unclean shutdown of broker 1")
        test.prove("DescribeTopicPartitions lists the ELR; a broker is elected from it after a clean shutdown, and not without the marker")


@pytest.mark.seconds(10)
def test_a_broker_lists_itself_while_all_brokers_are_fenced(test):
    """librdkafka never connects again after a Metadata response without brokers."""
    with Cluster(test, [WEIR], properties={"broker.heartbeat.interval.ms": 2500}, controller_properties={"broker.session.timeout.ms": 1000}) as cluster:
        response = wait_until(lambda: (it := cluster[1].metadata([]))["controller"] == -1 and it, "the broker is fenced between two heartbeats")
        equal([it["id"] for it in response["brokers"]], [1], "the brokers")
        test.prove("a Metadata response names the broker itself while every broker is fenced")


@pytest.mark.full
@pytest.mark.seconds(40)
def test_a_broker_that_stops_at_once_does_not_extend_its_session(test):
    """The stop races with the thread that sends the heartbeats, so many brokers try it."""
    properties = {"controlled.shutdown.enable": "false", "broker.heartbeat.interval.ms": 600_000}
    with Cluster(test, [], proxies=True, controller_properties={"broker.session.timeout.ms": 1_200_000}) as cluster:
        requests = []
        cluster.network.on_data = lambda data: requests.extend(re.findall(rb"broker-\d+-heartbeat", data))
        for _ in range(60):
            node = cluster.add_broker(WEIR, properties)
            cluster.start(node.id)
            name = b"broker-%d-heartbeat" % node.id
            count = requests.count(name)
            node.stop()
            check(0 < count == requests.count(name), f"{node} has sent {count} requests before its stop, and {requests.count(name)} in all")
        test.prove("without a controlled shutdown, none of 60 brokers has sent a heartbeat while it stopped")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_join_fencing(test):
    with Cluster(test, [WEIR, WEIR], proxies=True, short_sessions=True) as cluster:
        topic = cluster.create_topic([[1]])
        cluster.isolate(1)
        cluster.wait_fenced(1)
        wait_until(lambda: health(cluster[1])["cluster"]["lost_controller"], "/health reports the lost controller")
        cluster.network.heal()
        cluster[1].wait_ready()
        cluster.wait_leader(topic)
        equal(produce(cluster[1], topic), (0, 0), "Produce")
        wait_until(lambda: health(cluster[1])["status"] == "ok", "/health is ok")
        test.prove("a broker that is cut off is fenced, reports it, and leads again afterwards")


@pytest.mark.full
@pytest.mark.seconds(60)
@pytest.mark.parametrize("version, dynamic", [pytest.param(KAFKA_3, False, id="static_quorum"), pytest.param(KAFKA_4, True, id="dynamic_quorum")])
def test_controller_failover(test, version, dynamic):
    with Cluster(test, [WEIR], version, 3, dynamic_quorum=dynamic, controller_properties={"broker.session.timeout.ms": 9000}) as cluster:
        node = cluster[1]
        topic = cluster.create_topic([[1]])
        epoch = cluster.wait_partition(topic)["epoch"]
        for stop, start in ((Node.kill, Node.launch), (Node.pause, Node.resume)):
            leader = cluster.controller()
            stop(leader)
            wait_until(lambda old=leader: health(node)["cluster"]["active_controller"] not in (None, old.id), "another active controller")
            cluster.create_topic([[1]])
            start(leader)
            wait_until(lambda: (it := cluster.quorum()) and all(voter["log_end_offset"] >= it["high_watermark"] for voter in it["current_voters"]),
                       "three voters")
        equal(cluster.wait_partition(topic)["epoch"], epoch, "the leader epoch, which a fenced broker would have lost")
        test.prove(f"Kafka {version}: the broker follows a killed and a paused controller's successor without being fenced")

        if dynamic:
            leader = cluster.controller()
            node.stop()
            node.properties["controller.quorum.bootstrap.servers"] = leader.addresses["CONTROLLER"]
            node.start()
            leader.kill()
            cluster.create_topic([[1]])
            test.prove("it finds the voters in the log when its only bootstrap server is gone")
            return

        leader = cluster.controller()
        followers = [it for it in cluster.controllers.values() if it is not leader]
        for follower in followers:
            follower.kill()
        with contextlib.closing(frames.Client(leader.bootstrap)) as client:
            client.send("CreateTopics", timeout_ms=1000, validate=False, topics=[
                {"name": "uncommitted", "partitions": 1, "replication": 1, "assignments": [], "configs": []}])
            wait_until(lambda: any(b"uncommitted" in it.read_bytes() for it in (node.data / METADATA).glob("*.log")), "the record in the log")
        leader.kill()
        cluster.start(*(it.id for it in followers))
        node.said_soon("truncating uncommitted metadata")
        cluster.create_topic([[1]])
        check(not node.said("uncommitted", "topic created") and not node.dirs("uncommitted*"), "an uncommitted topic was created")
        test.prove("a record that the old leader did not commit is truncated, and never applied")


@pytest.mark.full
@pytest.mark.seconds(120)
@pytest.mark.parametrize("version, dynamic", [pytest.param(KAFKA_3, False, id="3.9.2"), pytest.param(KAFKA_4, True, id="4.4.0")])
def test_snapshots(test, version, dynamic):
    own = {"metadata.log.max.record.bytes.between.snapshots": 300, "log.segment.delete.delay.ms": 0}
    with Cluster(test, [JVM], version, dynamic_quorum=dynamic, properties=own, controller_properties=FORGETFUL, short_sessions=True) as cluster:
        node, controller = cluster[1], cluster[101]
        kept, deleted, absent = (cluster.create_topic([[1]]) for _ in range(3))
        for topic in (kept, deleted, absent):
            equal(produce(node, topic, value=topic.encode()), (0, 0), "Produce")
        node.swap(WEIR)
        cluster.delete_topic(deleted)
        wait_until(lambda: not node.dirs(f"{deleted}*"), "the deleted topic's directory is gone")

        def log_start(it):
            return min(int(file.stem) for file in (it.data / METADATA).glob("*.log"))

        offset = health(node)["cluster"]["metadata_offset"]
        wait_until(lambda: log_start(node) > offset, "the broker deletes old metadata segments")
        check(len(list((node.data / METADATA).glob("*.checkpoint"))) <= 3, "old snapshots are kept")

        node.pause()
        cluster.wait_fenced(1)
        offset = wait_until(lambda: (it := cluster.quorum()) and it["high_watermark"] > 4 + it["observers"][0]["log_end_offset"] and it, "no fetch")
        cluster.delete_topic(absent)
        wait_until(lambda: log_start(controller) > offset["high_watermark"] + 8, "the controller deletes old segments", 3 * WAIT, 1)
        node.resume()
        node.said_soon("loaded a metadata snapshot")
        stray = wait_until(lambda: node.dirs(f"{absent}-0.*-stray"), "the directory of the absent topic is set aside")
        check(any(absent.encode() in it.read_bytes() for it in (node.data / stray[0]).glob("*.log")), "its records are gone")
        node.wait_ready()

        offset = health(node)["cluster"]["metadata_offset"]
        wait_until(lambda: log_start(node) > offset, "a snapshot that weir wrote")
        node.swap(JVM)
        cluster.wait_leader(kept)
        equal(produce(node, kept), (0, 1), "Produce to the JVM broker")
        equal([it["name"] for it in node.metadata()["topics"]], [kept], "topics")
        test.prove(f"Kafka {version}: weir takes a JVM broker's metadata log over, bounds it, loads a snapshot as a replacement, and hands it back")


@pytest.mark.full
@pytest.mark.seconds(90)
def test_join_memory(test):
    test.expect_errors("cluster membership has failed")
    with Cluster(test, [WEIR, WEIR], KAFKA_3, controller_properties={"broker.session.timeout.ms": 9000},
                 overrides={2: {"memory.budget.bytes": 40 * MIB}}) as cluster:
        one, two = cluster[1], cluster[2]

        def used(node):
            with urllib.request.urlopen(f"http://{node.http}/memory", timeout=WAIT) as page:
                return {use["name"]: use["used"] for use in json.load(page)["pool"]["uses"]}

        before = used(two)
        topics = [cluster.create_topic([[1]] * 5000) for _ in range(2)]
        after = used(two)
        each = (after["metadata"] - before["metadata"]) / 10_000
        check(after["partitions"] == 0 and each < 512, after)
        one.stop()
        one.start()
        cluster.wait_serving(topics[1])
        equal(produce(one, topics[1], 4999), (0, 0), "Produce")
        check("has fenced this broker" not in one.log.read_text(), one.tail())
        test.prove(f"10,000 replicas in the default budget; another broker's partition is charged {each:.0f} bytes; {cluster.peaks()}")

        two.stopped = True
        for _ in range(2):
            cluster.admin("CreateTopics", timeout_ms=60_000, validate=False, topics=[{
                "name": test.name("t"), "partitions": -1, "replication": -1, "configs": [],
                "assignments": [{"index": n, "brokers": [1]} for n in range(4000)]}])
        equal(two.process.wait(WAIT), 1, "the exit code of the broker with 40 MiB")
        contains(two.tail(), "metadata does not fit", "raise memory.budget.bytes")
        check(two.peak_bytes() <= 40 * MIB, f"peak RssAnon {two.peak_bytes()}")
        contains(two.start_fails(), "metadata does not fit")
        test.prove("metadata beyond the budget ends the broker within its budget, with the property to raise")
