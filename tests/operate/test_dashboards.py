"""The series of Strimzi's and Confluent's dashboards: which are served, and that they measure what happens."""

import contextlib
import re
import struct
from pathlib import Path

import pytest

from operate.monitoring import samples, total
from weirtest import brokers, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir, admin

DASHBOARDS = {"SK": "Strimzi Kafka", "SR": "Strimzi KRaft", "CK": "Confluent Kafka cluster", "CR": "Confluent KRaft"}
CONNECTIONS = "kafka_server_socketservermetrics_connections"


def listed():
    """(name, labels, dashboards, verdict) for each line of the list."""
    for line in (Path(__file__).parent / "dashboard_series.txt").read_text().splitlines():
        if not line.startswith("#"):
            series, dashboards, verdict = line.split(" | ")
            name, *labels = re.findall(r"\w+", series)
            yield name, set(labels), dashboards.split(), verdict


def is_served(verdict, *kinds):
    return verdict in ("served", *(f"served: {kind}" for kind in kinds))


def check_list(test, server, *kinds):
    found = samples(server)
    expected = {name: labels for name, labels, _, verdict in listed() if is_served(verdict, *kinds)}
    equal([name for name, labels in expected.items() if not any(labels <= set(own) for own, _ in found.get(name, ()))], [], "missing series")
    equal([name for name, *_ in listed() if name in found and name not in expected], [], "series that the list says are absent")
    test.prove(f"{' and '.join(kinds)}: exactly the {len(expected)} listed series are served, with their labels")


def announce(server, name):
    """A connection that has named its software."""
    client = server.wire()
    frame = struct.pack(">hhihb", 18, 3, 0, -1, 0) + bytes([len(name) + 1]) + name.encode() + b"\x041.0\x00"
    client.socket.sendall(struct.pack(">i", len(frame)) + frame)
    check(client.socket.recv(4), "no response to ApiVersions")
    return client


def test_a_standalone_server_serves_the_listed_series(test):
    data = test.scratch / "data"
    server = Weir(test, data=data)
    server.stop()
    (stray := data / f"old-0.{'0' * 32}-stray").mkdir()
    (stray / f"{0:020}.log").write_bytes(bytes(1234))
    server.start()
    client = server.wire()
    equal(client.create_topic("t", 2, {"compression.type": "gzip"}), 0, "CreateTopics")
    equal([client.produce("t", index, wire.batch([b"a"] * 7))[0] for index in (0, 5)], [0, 3], "Produce")
    wait_until(lambda: total(server, "kafka_network_requestmetrics_totaltimems_count", request="Produce") == 2, "both requests are counted")
    check_list(test, server, "standalone")
    for name, labels, expected in [
        ("kafka_server_brokertopicmetrics_messagesinpersec", {"topic": "t"}, 7),
        ("kafka_server_brokertopicmetrics_producemessageconversionspersec", {}, 7),
        ("kafka_network_requestmetrics_requestspersec", {"request": "Produce"}, 2),
        ("kafka_network_requestmetrics_errorspersec", {"error": "UNKNOWN_TOPIC_OR_PARTITION"}, 1),
        ("kafka_cluster_partition_replicascount", {"topic": "t"}, 2),
        ("kafka_server_raftmetrics_current_state", {"current_state": "leader"}, 1),
        ("kafka_server_raftmetrics_current_vote", {}, 1),
    ]:
        wait_until(lambda name=name, labels=labels, expected=expected: total(server, name, **labels) == expected, f"{name} is {expected}")
    for name in ("kafka_server_raftmetrics_append_records_rate", "kafka_server_raftmetrics_commit_latency_avg",
                 "kafka_controller_controllereventmanager_eventqueueprocessingtimems"):
        check(total(server, name) > 0, f"{name} is not positive after a topic was created")
    wait_until(lambda: [total(server, f"kafka_server_replicamanager_straypartitions{it}") for it in ("count", "totalsize")] == [1, 1234], "the stray")
    test.prove("records, conversions, errors, metadata commits and a stray directory show in their series")


@pytest.mark.alone  # The acceptor blocks only if more than 50 connections arrive within a second.
def test_connections_are_counted_by_software_in_a_bounded_table(test):
    server = Weir(test, overrides={"max.connection.creation.rate": 50})
    # librdkafka closes its bootstrap connection; this request opens one that stays.
    admin(server).list_consumer_groups().result(120)
    names = [labels["client_software_name"] for labels, _ in samples(server)[CONNECTIONS]]
    check("confluent-kafka-python" in names, "no librdkafka", names)
    del server.admin
    wait_until(lambda: total(server, CONNECTIONS) == 0, "librdkafka has disconnected")
    clients = [announce(server, f"n{number}" + "x" * 100) for number in range(80)]
    equal((len(samples(server)[CONNECTIONS]), total(server, CONNECTIONS)), (66, 80), "series and connections")
    equal(total(server, CONNECTIONS, client_software_name="other"), 16, "connections beyond the table")
    for client in clients:
        client.close()
    wait_until(lambda: [value for _, value in samples(server)[CONNECTIONS]] == [0], "the series go with their connections")
    for name in ("creation", "close"):
        check(total(server, f"kafka_server_socketservermetrics_connection_{name}_rate", listener="PLAINTEXT") > 0, f"no {name} rate")
    check(0 < total(server, "kafka_network_acceptor_acceptorblockedpercent") <= 100, "the acceptor's blocked time is not measured")
    test.prove("80 names make 64 series and `other`, which go with their connections; rates and the blocked acceptor are measured")


def test_tiered_storage_serves_confluents_series(test):
    (store := test.scratch / "store").mkdir()
    server = Weir(test, overrides={"remote.log.storage.system.enable": "true", "remote.log.storage.url": f"file://{store}",
                                   "remote.log.manager.task.interval.ms": 100})
    client = server.wire()
    equal(client.create_topic("t", 1, {"remote.storage.enable": "true", "segment.bytes": 1 << 20}), 0, "CreateTopics")
    for _ in range(3):
        equal(client.produce("t", 0, wire.batch([bytes(600_000)]))[0], 0, "Produce")
    wait_until(lambda: total(server, "kafka_log_log_tiersize") > 1_200_000, "two remote segments")
    wait_until(lambda: total(server, "kafka_tier_tasks_archive_tierarchiver_bytespersec") > 0, "an upload rate")
    check_list(test, server, "standalone", "tiered")


def test_the_manual_counts_the_list(test):
    text = (brokers.ROOT / "docs" / "reference" / "monitoring.md").read_text()
    for key, title in DASHBOARDS.items():
        verdicts = [verdict for name, _, dashboards, verdict in listed() if key in dashboards and name.startswith(("kafka_", "process_"))]
        counts = [sum(is_served(it, "tiered", *kinds) for it in verdicts) for kinds in (("standalone", "member"), ("standalone",), ("member",))]
        row = " | ".join(map(str, [len(verdicts), *counts]))
        check(re.search(rf"^\| {title} .*\| {row} \|$", text, re.MULTILINE), f"docs/reference/monitoring.md must count {row} for {title}")
    absent = [name for name, _, _, verdict in listed() if name.startswith("kafka_") and not verdict.startswith("served")]
    equal([name for name in absent if name not in text], [], "absent series that the manual does not explain")
    test.prove("docs/reference/monitoring.md has the list's counts, and names each absent series")


@pytest.mark.full
@pytest.mark.seconds(20)
@pytest.mark.jvm
def test_a_cluster_member_serves_the_listed_series(test):
    with Cluster(test, [WEIR, WEIR]) as cluster:
        leader, follower = cluster[1], cluster[2]
        topic = cluster.create_topic([[1, 2]])
        with contextlib.closing(leader.wire()) as client:
            equal(client.produce(topic, 0, wire.batch([b"a"])), (0, 0), "Produce")
        check_list(test, leader, "member")
        check("weir_controller_lost" in samples(leader), "an alert's series is missing")
        equal(total(leader, "kafka_server_raftmetrics_current_leader"), 101, "the quorum's leader")
        equal(total(leader, "kafka_server_raftmetrics_current_state", current_state="observer"), 1, "the state")
        check(total(leader, "kafka_network_requestmetrics_remotetimems", request="FetchFollower") > 0, "no fetch of a follower")
        check(total(leader, "kafka_server_raftmetrics_fetch_records_rate") > 0, "no metadata fetch rate")
        wait_until(lambda: total(follower, "kafka_server_replicafetchermanager_minfetchrate", clientid="Replica") > 0, "a replica fetch rate")
        for name in ("request", "response", "incoming_byte", "outgoing_byte"):
            name = f"kafka_server_raftchannelmetrics_{name}_total"
            before = total(leader, name)
            wait_until(lambda name=name, before=before: total(leader, name) > before, f"{name} grows")
        test.prove("the observer's traffic and the replica fetch rate are measured")
