"""Every way in which a transaction could stay open for ever."""

import os
import struct

import pytest

from weirtest import brokers, frames, jvm, wire
from weirtest.kit import check, equal, wait_until
from weirtest.session import (
    INVALID_PRODUCER_EPOCH,
    INVALID_PRODUCER_ID_MAPPING,
    INVALID_TXN_STATE,
    PROPERTIES,
    UNSTABLE_OFFSET_COMMIT,
    Session,
    ask,
    is_settled,
    stable_offset,
)
from weirtest.weir import Weir, read_all, topic_of


def committed(server, topic, index=0, start=0):
    return [value for _, value in read_all(server, topic, index, start, committed=True)]


def test_a_batch_that_arrives_after_its_marker(test):
    server = Weir(test, overrides={**PROPERTIES, "message.max.bytes": 64 << 20})
    topic = topic_of(test, server)
    session = Session(server, "x" * 5000)
    equal(session.produce(topic, b"not added"), INVALID_TXN_STATE, "a partition outside the transaction")
    session.write(topic, b"first")
    slow = wire.Wire(server.bootstrap)
    slow.count = 1
    frame = frames.request("Produce", 1, **session.produce_fields(topic, bytes(32 << 20)))
    # More than the socket buffers hold: once it is sent, the batch has been verified and is being spooled.
    slow.socket.sendall(struct.pack(">i", len(frame)) + frame[:-1])
    equal(session.end(commit=True), 0, "EndTxn")
    session.write(topic, b"second")
    equal(session.end(commit=True), 0, "EndTxn")
    slow.socket.sendall(frame[-1:])
    equal(slow.receive("Produce")["topics"][0]["partitions"][0]["error"], INVALID_TXN_STATE, "the late batch")
    check(is_settled(server, topic), "a transaction is open")
    equal(committed(server, topic), [b"first", b"second"], "the committed records")
    test.prove("a spooled batch that was verified before the marker and completed after it is refused")


@pytest.mark.alone  # A transaction times out after 3 s, and its id expires after 10 s.
def test_timeout_fencing_and_expiration(test):
    server = Weir(test, overrides={**PROPERTIES, "transactional.id.expiration.ms": 10_000,
                                   "transaction.remove.expired.transaction.cleanup.interval.ms": 100})
    topic = topic_of(test, server)
    first = Session(server, "a")
    first.write(topic, b"fenced")
    first.commit_offset("g", topic, 5)
    equal(stable_offset(server, "g", topic), (UNSTABLE_OFFSET_COMMIT, -1), "a pending offset")
    second = Session(server, "a", timeout_ms=3000)
    equal(first.produce(topic, b"zombie"), INVALID_PRODUCER_EPOCH, "the fenced producer")
    equal(stable_offset(server, "g", topic), (0, -1), "an aborted offset")
    second.write(topic, b"late")
    wait_until(lambda: is_settled(server, topic), "the timeout")
    equal(committed(server, topic), [], "the committed records")
    equal(server.metric("weir_transactions_timed_out_total"), 1, "timeouts")
    wait_until(lambda: server.metric("weir_transaction_state_bytes") == 0, "the expiration")
    equal(second.add(topic), INVALID_PRODUCER_ID_MAPPING, "an expired id")
    test.prove("a second producer and a timeout each abort the transaction and its offsets; the idle id expires")


def lose_batches(server, topic, count):
    """Cuts batches off partition 0, as a power failure does."""
    segment = server.segments(topic)[-1]
    os.truncate(segment, wire.batches(segment.read_bytes())[-count][0])


def test_a_power_failure(test):
    server = Weir(test, overrides=PROPERTIES)
    topic = topic_of(test, server, partitions=3)
    kept = Session(server, "marker lost")
    kept.write(topic, b"committed")
    kept.commit_offset("g", topic, 7)
    equal(kept.end(commit=True, bumps_epoch=True), 0, "EndTxn")
    behind = Session(server, "state behind")
    behind.write(topic, b"its add is lost", 1)
    Session(server, "state lost").write(topic, b"its id is lost", 2)
    server.kill()
    for name, count in ((topic, 1), ("__consumer_offsets", 1), ("__transaction_state", 3)):
        lose_batches(server, name, count)
    server.start()
    wait_until(lambda: all(is_settled(server, topic, index) for index in range(3)), "the repair")
    equal([committed(server, topic, index) for index in range(3)], [[b"committed"], [], []], "the committed records")
    wait_until(lambda: stable_offset(server, "g", topic) == (0, 7), "the committed offset")
    behind.wire.close()
    equal(behind.end(commit=True), INVALID_PRODUCER_EPOCH, "a commit of the aborted transaction")
    test.prove("lost commit markers are written again; transactions whose state was lost are aborted and fenced")


def test_an_abort_in_the_same_epoch_is_synced_and_written_again_if_it_is_lost(test):
    server = Weir(test, overrides={**PROPERTIES, **brokers.NO_SYNCS})
    topic = topic_of(test, server)
    session = Session(server, "a")
    session.write(topic, b"aborted")
    flushes = server.metric("weir_storage_flushes_total")
    equal(session.end(commit=False), 0, "EndTxn")
    equal(server.metric("weir_storage_flushes_total"), flushes + 1, "flushes")
    equal(session.add(topic), 0, "AddPartitionsToTxn")
    server.kill()
    # As in a copy of the segment from before the marker.
    lose_batches(server, topic, 1)
    server.start()
    session.wire = wire.Wire(server.bootstrap)
    session.write(topic, b"committed")
    equal(session.end(commit=True), 0, "EndTxn")
    equal(committed(server, topic), [b"committed"], "the committed records")
    test.prove("the producer goes on in its epoch, and its next commit does not cover the aborted record")


@pytest.mark.parametrize("kind, returns", [
    pytest.param("kafka-3.9.2", False, id="from_3.9.2", marks=pytest.mark.seconds(20)),
    pytest.param("kafka-4.4.0", True, id="to_and_from_4.4.0", marks=[pytest.mark.full, pytest.mark.seconds(40)]),
    pytest.param("kafka-3.9.2", True, id="to_and_from_3.9.2", marks=[pytest.mark.full, pytest.mark.seconds(40)]),
])
@pytest.mark.jvm
def test_left_open_by_kafka(test, kind, returns):
    def kafka(name):
        return brokers.Broker(kind, test.scratch / name, {**PROPERTIES, "log.dirs": str(test.scratch / "data")}, heap="256m",
                              java_options=jvm.quick(kind), format_options=["--release-version", "3.9"])
    server = kafka("before")
    topic = topic_of(test, server)
    continued, abandoned = Session(server, "continued"), Session(server, "abandoned")
    abandoned.write(topic, b"deleted")
    abandoned.write(topic, b"aborted")
    abandoned.commit_offset("aborted", topic, 1)
    continued.write(topic, b"committed")
    continued.commit_offset("committed", topic, 2)
    equal(ask(server, lambda it: (it.commit("other", topic, 0, 20), it.delete_records(topic, 0, 1))), (0, (0, 1)), "other requests")
    server.stop()

    server = Weir(test, data=test.scratch / "data", overrides=PROPERTIES)
    wait_until(lambda: stable_offset(server, "other", topic) == (0, 20), "a commit after the open transactions")
    equal(stable_offset(server, "committed", topic), (UNSTABLE_OFFSET_COMMIT, -1), "a pending offset")
    equal(ask(server, lambda it: it.fetch(topic, 0, 1, committed=True))[:3], (0, 3, 1), "the stable offset, at the log start")
    continued.wire = wire.Wire(server.bootstrap)
    wait_until(lambda: continued.end(commit=True) == 0, "the commit")
    successor = Session(server, "abandoned")
    check(is_settled(server, topic), "a transaction is open")
    equal(committed(server, topic, start=1), [b"committed"], "the committed records")
    equal([stable_offset(server, group, topic) for group in ("committed", "aborted")], [(0, 2), (0, -1)], "the offsets")
    test.prove(f"of two transactions that {kind} left open, one is committed and one aborted, with their offsets")
    if not returns:
        return
    successor.write(topic, b"begun on weir")
    successor.commit_offset("aborted", topic, 9)
    server.stop()
    server = kafka("after")
    successor.wire = wire.Wire(server.bootstrap)
    wait_until(lambda: successor.end(commit=True) == 0, "the commit")
    wait_until(lambda: is_settled(server, topic) and stable_offset(server, "aborted", topic) == (0, 9), "the markers")
    equal(committed(server, topic, start=1), [b"committed", b"begun on weir"], "the committed records")
    test.prove(f"{kind} commits a transaction that weir left open")
