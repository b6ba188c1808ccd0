"""Idempotent producers come and go, no retry is stored twice when their memory is full, and their state fits the budget during recovery."""

import time

import pytest

from weirtest import frames
from weirtest.batches import build, now_ms
from weirtest.budgeted import Server, create, each_partition, partitions_of, produce_to_all
from weirtest.kit import equal

NOT_ENOUGH_REPLICAS = 19


def first_batch(client):
    return build([b"job"], producer=(*client.new_producer(), 0))


def test_short_lived(test):
    count, width = 600, 32
    with Server(test, None) as server:
        client = server.wire()
        jobs, steady, producer = create(client, "jobs", width), create(client, "steady"), client.new_producer()
        for n in range(count):
            tick = build([b"tick"], producer=(*producer, n))
            produce_to_all(client, steady, tick, n)
            produce_to_all(client, jobs, first_batch(client), n)
            produce_to_all(client, steady, tick, n)
        client = server.crash()
        produce_to_all(client, steady, tick, count - 1)
        produce_to_all(client, jobs, first_batch(client), count)
        test.prove("no producer is refused and every retry of a steady one is deduplicated, also after kill -9")


def test_a_flood_is_refused_and_evicts_no_producer_that_may_retry(test):
    with Server(test, 32) as server:
        client = server.wire()
        jobs, orders, producer = create(client, "jobs", 100), create(client, "orders"), client.new_producer()
        payment = build([b"pay"], producer=(*producer, 0))
        produce_to_all(client, orders, payment, 0)

        def errors():
            topics = each_partition(["jobs"], len(jobs), records=first_batch(client))
            return {it["error"] for it in partitions_of(client.call("Produce", transactional_id=None, acks=1, timeout_ms=120_000, topics=topics))}
        equal(next(it for it in (errors() for _ in range(3000)) if it != {0}) - {0}, {NOT_ENOUGH_REPLICAS}, "the errors of new producers")
        server.said_soon("producers that may still retry do not fit")
        produce_to_all(client, orders, payment, 0)
        client = server.crash()
        errors()
        produce_to_all(client, orders, payment, 0)
        produce_to_all(client, orders, build([b"next"], producer=(*producer, 1)), 1)
        test.prove("new producers get a retriable error; an existing one is deduplicated and goes on, also after kill -9")


@pytest.mark.seconds(8)
def test_expired_before_a_crash(test):
    with Server(test, 64, {"producer.id.expiration.ms": 2000}) as server:
        client = server.wire()
        jobs = create(client, "jobs", 32)
        for offsets in (range(80), range(80, 160)):
            for offset in offsets:
                produce_to_all(client, jobs, first_batch(client), offset)
            time.sleep(3)  # The expiration itself; a longer pause changes nothing.
        client = server.crash()
        produce_to_all(client, jobs, first_batch(client), 160)


@pytest.mark.slow
@pytest.mark.parametrize("age_ms", [
    pytest.param(3 * 86_400_000, id="recovery_of_300000_expired_ids_in_one_partition", marks=pytest.mark.seconds(6)),
    pytest.param(600_000, id="recovery_of_300000_recent_ids_in_one_partition", marks=pytest.mark.seconds(6)),
])
def test_recovery(test, age_ms):
    count, began = 300_000, now_ms() - age_ms
    with Server(test, 32) as server:
        jobs = create(server.wire(), "jobs")
        server.kill()
        with open(server.partition("jobs") / f"{0:020}.log", "wb") as segment:
            segment.writelines(frames.batch([b"job"], began + n, (10**6 + n, 0, 0), n, epoch=0) for n in range(count))
        client = server.crash()
        equal(client.offset_for("jobs", 0, -1), (0, count), "log end")
        # The newest of the recent producers wrote five minutes ago, so all that fit may still retry.
        equal(client.produce(*jobs[0], first_batch(client)), (NOT_ENOUGH_REPLICAS, -1) if age_ms < 3_600_000 else (0, count), "a new producer")


def test_a_retry_is_refused_across_restarts_after_its_entry_was_dropped(test):
    with Server(test, 24) as server:
        client = server.wire()
        jobs, orders, producer = create(client, "jobs", 100), create(client, "orders"), client.new_producer()
        payment = frames.batch([b"pay"], now_ms() - 3_600_000, (*producer, 0))
        equal(client.produce(*orders[0], payment), (0, 0), "the batch with an old timestamp")

        def flood():
            topics = each_partition(["jobs"], len(jobs), records=first_batch(client))
            return any(it["error"] for it in partitions_of(client.call("Produce", transactional_id=None, acks=1, timeout_ms=120_000, topics=topics)))
        next(filter(None, (flood() for _ in range(3000))))
        for offset in (1, 2, 3):
            server.stop()
            server.start()
            client = server.wire()
            if offset == 1:
                flood()
            equal(client.produce(*orders[0], payment)[0], NOT_ENOUGH_REPLICAS, "the retry")
            equal(client.produce(*orders[0], build([b"plain"])), (0, offset), "a batch that makes the next snapshot differ")
        test.prove("the retry is not stored again, although no snapshot has its producer any more")
