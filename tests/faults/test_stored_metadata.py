"""What the metadata log holds must not keep the server from starting, or clients from connecting."""

import itertools

from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir


def test_a_corrupt_snapshot(test):
    server = Weir(test, overrides={"metadata.log.max.record.bytes.between.snapshots": "2000"})
    numbers, topics = itertools.count(), []

    def snapshots():
        return sorted(server.partition("__cluster_metadata").glob("*[1-9]*-*.checkpoint"))

    def grow_until_snapshot():
        client, before = server.wire(), snapshots()[-1:]
        while snapshots()[-1:] == before:
            topics.append(f"t{next(numbers)}")
            equal(client.create_topic(topics[-1]), 0, "CreateTopics")

    for _ in range(3):
        grow_until_snapshot()
    for _ in range(2):
        wait_until(lambda: len(snapshots()) == 2, "only two snapshots are kept")
        equal(server.stop(), 0, "exit code")
        snapshots()[-1].write_bytes(b"garbage")
        server.start()
        check(server.said("metadata snapshot"), "the corrupt snapshot is not logged")
        client = server.wire()
        equal([client.offset_for(topic, 0, -1) for topic in topics], [(0, 0)] * len(topics), "topics")
        grow_until_snapshot()
    test.prove("the previous snapshot and the log replace it, also twice in a row")


def test_connection_limits_of_0(test):
    server = Weir(test)
    client = server.wire()
    for name in ("max.connections", "max.connection.creation.rate", "max.connections.per.ip", "listener.name.plaintext.max.connections"):
        error, message = client.alter("1", {name: 0}, kind=4)
        check(error != 0 and name in message, f"{name}=0: {error}, {message}")
    equal(client.alter("1", {"max.connections.per.ip": 0, "max.connections.per.ip.overrides": "127.0.0.2:1"}, kind=4)[0], 0, "with overrides")
    equal(server.stop(), 0, "exit code")
    server.command += ["--override", "dynamic.config.ignore=max.connections.per.ip"]
    server.start()
    equal(server.wire().alter("1", {"max.connections.per.ip": 10}, kind=4)[0], 0, "taking the value back")
    test.prove("they are refused, as in Kafka; dynamic.config.ignore restores access after a lockout")
