"""Moves between the log directories of a standalone server. crates/storage/tests/storage/moves.rs crashes one at every step."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tier.partition import check_history, on_files, small_topic, write
from weirtest import log_dirs, wire
from weirtest.budgeted import Server, tmpfs
from weirtest.kit import check, equal, wait_until
from weirtest.load import IdempotentProducer
from weirtest.tiered import await_offloaded, produce_all

MIB, BROKER, UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC = 1 << 20, 4, 3, 17
BATCH = wire.batch([bytes(MIB // 2)])


def two_directories(test, second=None):
    directories = [test.scratch / "a", second or test.scratch / "b"]
    return directories, {"log.dirs": ",".join(map(str, directories)), "log.segment.delete.delay.ms": 0, "offsets.topic.num.partitions": 2}


@pytest.mark.seconds(5)
def test_every_kind_of_replica_moves_under_load(test):
    directories, properties = two_directories(test)
    with on_files(test, properties) as server:
        client, server.data = server.wire(), directories[0]
        small_topic(client, "tiered")
        write(client, "tiered", 0, 93)
        await_offloaded(server, "tiered")
        equal(client.create_topic("t", 2), 0, "CreateTopics")
        wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "t", 0, 7) == 0, "a commit")
        load = IdempotentProducer(server, "t", 2).start()
        for _ in range(2):
            load.grows()
            count = log_dirs.move_all(server, directories)
        load.grows()
        load.stop()
        write(client, "tiered", 93, 123)
        equal(await_offloaded(server, "tiered"), 120, "the local log start")
        wait_until(lambda: client.commit("g", "t", 0, 8) == 0, "a commit after the move")
        check_history(server.crash(), "tiered", 0, 123)
        wait_until(lambda: not list(test.scratch.glob("[ab]/*.*-*")), "no copy or record of a move is left")
        test.prove(f"{count} replicas moved there and back; {len(load.verify())} records and a tiered history are intact after kill -9")


@pytest.mark.seconds(2)
def test_a_replica_begins_where_it_was_requested_and_its_producer_needs_no_retry(test):
    directories, properties = two_directories(test)
    with Server(test, 64, properties) as server, ThreadPoolExecutor() as threads:
        client = server.wire()
        equal([log_dirs.alter(server, directories[1], "t"), client.create_topic("t")], [UNKNOWN_TOPIC_OR_PARTITION, 0], "the errors")
        equal(log_dirs.places(server), {("t", 0): directories[1]}, "the new replica")
        move, count = threads.submit(log_dirs.move_all, server, directories), 0
        while not move.done():
            equal(client.produce("t", 0, wire.batch([b"x"])), (0, count), "Produce during the move")
            count += 1
        test.prove(f"{move.result()} replica moved, and none of {count} batches was refused")


@pytest.mark.seconds(6)
def test_a_move_is_throttled_cancelled_and_resumed(test):
    (first, second), properties = two_directories(test)
    with Server(test, 64, properties) as server:
        client = server.wire()
        equal([client.create_topic(name) for name in ("t", "n" * 249)], [0, 0], "CreateTopics")
        equal(log_dirs.alter(server, first, "n" * 249), INVALID_TOPIC, "the error for a name that leaves no room for -future")
        produce_all(client, "t", 0, [BATCH] * 12)
        equal(client.alter("", {log_dirs.THROTTLE: 1}, BROKER)[0], 0, "setting the throttle")
        for target, future in ((second, {("t", 0): second}), (first, {}), (second, {("t", 0): second})):
            equal((log_dirs.alter(server, target, "t"), log_dirs.places(server, future=True)), (0, future), "the error and the future replicas")
            server.said_soon("moving a replica")
        client = server.crash()
        equal(log_dirs.places(server, future=True), {("t", 0): second}, "the future replicas after kill -9")
        began = time.monotonic()
        equal(client.alter("", {log_dirs.THROTTLE: 2 * MIB}, BROKER)[0], 0, "raising the throttle")
        server.said_soon("moved a replica")
        check(time.monotonic() - began > 1.5, "6 MiB moved faster than the throttle allows")
        equal((second / "t-0" / f"{0:020}.log").stat().st_size, 12 * len(BATCH), "the size of the moved segment")

        equal([client.alter("", {log_dirs.THROTTLE: 1}, BROKER)[0], log_dirs.alter(server, first, "t")], [0, 0], "the move back")
        client.call("DeleteTopics", names=["t"], timeout_ms=60_000)
        wait_until(lambda: not list(test.scratch.glob("[ab]/t-0*")), "a deleted topic leaves nothing of its move")
        test.prove("a move follows its throttle, survives kill -9, and ends with a request for the old directory or with its topic")


@pytest.mark.root
def test_a_move_does_not_fill_its_target(test):
    test.expect_errors("cannot move a replica: the target has only")
    (first, second), properties = two_directories(test, tmpfs(test, "20m"))
    with Server(test, 64, properties) as server:
        client = server.wire()
        equal(client.create_topic("t"), 0, "CreateTopics")
        produce_all(client, "t", 0, [BATCH] * 12)
        equal(log_dirs.alter(server, second, "t"), 0, "the error")
        server.said_soon("cannot move a replica")
        wait_until(lambda: not log_dirs.places(server, future=True), "the move is given up")
        equal((log_dirs.places(server), client.produce("t", 0, BATCH)), ({("t", 0): first}, (0, 12)), "the replica")
        test.prove("a replica that does not fit stays where it is")
