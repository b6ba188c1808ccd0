"""cordoned.log.dirs (KIP-1066), on a standalone server and on a cluster member. With --full, Apache Kafka passes the same checks."""

from pathlib import Path

import pytest

from configs.ways import BROKER, INVALID_CONFIG, INVALID_REQUEST, accept, alter, restart
from weirtest import brokers, jvm, log_dirs
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.weir import Weir

NAME = "cordoned.log.dirs"
INVALID_REPLICATION_FACTOR, INVALID_REPLICA_ASSIGNMENT = 38, 39


def cordoned(server):
    results = Connection(server.bootstrap).ask("DescribeLogDirs", topics=[])["results"]
    return sorted(Path(it["log_dir"]) for it in results if it["is_cordoned"])


def creation(server, replicas=None, count=1):
    """The error code of creating a topic with this assignment, or with so many replicas."""
    shape = {"assignments": [{"broker_ids": replicas}], "num_partitions": -1, "replication_factor": -1} if replicas else {
        "num_partitions": 1, "replication_factor": count}
    response = Connection(server.bootstrap).ask("CreateTopics", validate_only=True, topics=[{"name": "new", **shape}])
    return response["topics"][0]["error_code"]


def homes(server, topic, partitions):
    equal(Connection(server.bootstrap).create_topic(topic, partitions), 0, "CreateTopics")
    return set(wait_until(lambda: len(found := [it for key, it in log_dirs.places(server).items() if key[0] == topic]) == partitions and found,
                          "the replicas"))


@pytest.mark.external
@pytest.mark.parametrize("kind", ["weir", pytest.param("kafka-4.4.0", marks=[pytest.mark.full, pytest.mark.jvm])])
def test_a_single_node(test, kind):
    first, second = test.scratch / "a", test.scratch / "b"
    options = {} if kind == "weir" else {"heap": "256m", "java_options": jvm.quick("4.4.0")}
    properties = {"log.dirs": f"{first},{second}", NAME: first, "log.dirs.format.release": "4.4"}
    server = brokers.Broker(kind, test.scratch / "node", properties, **options)

    def cordon(value, expected):
        accept(Connection(server.bootstrap), BROKER, 1, {NAME: value})
        wait_until(lambda: cordoned(server) == expected, f"{expected} are cordoned")
    equal((cordoned(server), homes(server, "static", 4)), ([first], {second}), "the cordoned and the used directories")
    equal(log_dirs.alter(server, first, "static"), INVALID_REPLICA_ASSIGNMENT, "a move into the cordoned directory")
    cordon(second, [second])
    equal(homes(server, "dynamic", 8), {first}, "the used directories")
    equal(log_dirs.alter(server, first, "static"), 0, "a move out of the cordoned directory")
    wait_until(lambda: log_dirs.places(server)["static", 0] == first, "the move")
    for resource, value in ((1, "/elsewhere"), (1, f"*,{first}"), (1, f"{first}/"), ("", "*")):
        equal(alter(Connection(server.bootstrap), BROKER, resource, {NAME: value})[0], INVALID_REQUEST, f"the error of {value}")
    cordon("*", [first, second])
    for _ in range(2):
        wait_until(lambda: creation(server) == INVALID_REPLICATION_FACTOR, "no partition is placed")
        equal(creation(server, [1]), INVALID_REPLICA_ASSIGNMENT, "a manual assignment")
        grown = Connection(server.bootstrap).call("CreatePartitions", topics=[{"name": "static", "count": 9, "assignments": None}],
                                                  timeout_ms=60_000, validate=False)
        equal(grown["topics"][0]["error"], INVALID_REPLICATION_FACTOR, "CreatePartitions")
        restart(server)
    cordon("", [])
    wait_until(lambda: creation(server) == 0, "partitions are placed again")
    cordon(None, [first])
    test.prove("new replicas and moves avoid cordoned directories, and a node without another one gets none")


@pytest.mark.external
def test_an_old_level_and_a_removed_directory(test):
    first, second, third = dirs = [test.scratch / name for name in "abc"]
    server = Weir(test, "old", overrides={"log.dirs.format.release": "4.0", NAME: "*"})
    check(server.said("WARN", NAME, "4.3-IV0"), server.tail())
    equal((alter(server.wire(), BROKER, 1, {NAME: "*"})[0], creation(server), cordoned(server)), (INVALID_CONFIG, 0, []), "below 4.3")
    server = Weir(test, overrides={"log.dirs": ",".join(map(str, dirs)), "log.dirs.format.release": "4.4"})
    accept(server.wire(), BROKER, 1, {NAME: f"{second},{third}"})
    server.command += ["--override", f"log.dirs={first},{second}"]
    restart(server)
    check(server.said("WARN", NAME, f"Missing entries : {third}"), server.tail())
    equal((cordoned(server), server.metric("kafka_log_logmanager_cordonedlogdirectorycount")), ([second], 1), "the cordoned directories")
    equal(server.metrics()[f'kafka_log_logmanager_logdirectorycordoned{{logDirectory="{second}"}}'], "1", "the directory's gauge")
    test.prove("a level below 4.3 refuses the config; an entry that left log.dirs does not uncordon the others")


@pytest.mark.jvm
@pytest.mark.seconds(8)
def test_the_controller_places_no_replica_on_a_cordoned_member(test):
    with Cluster(test, [WEIR] * 2, overrides={2: {NAME: "*"}}, log_dirs=2, short_sessions=True) as cluster:
        node = cluster[2]
        equal([creation(node, count=2), creation(node, [2])], [INVALID_REPLICATION_FACTOR, INVALID_REPLICA_ASSIGNMENT], "with the file's value")
        accept(node.wire(), BROKER, 2, {NAME: node.log_dirs[0]})
        wait_until(lambda: creation(node, count=2) == 0, "the controller knows of the other directory")
        topic = cluster.create_topic([[2]] * 4)
        equal({it for key, it in log_dirs.places(node).items() if key[0] == topic}, {node.log_dirs[1]}, "the used directories")
        accept(cluster[1].wire(), BROKER, 1, {NAME: "*"})
        wait_until(lambda: creation(node, [1]) == INVALID_REPLICA_ASSIGNMENT, "the controller knows of the dynamic value")
        restart(cluster[1])
        equal(homes(node, "later", 6), {node.log_dirs[1]}, "the directories of a topic's only replicas")
        test.prove("static and dynamic cordons reach the controller, also after a restart")
