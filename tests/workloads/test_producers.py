"""Idempotent producers come and go without locking out new ones, and their state fits the budget during recovery."""

import time

import pytest

from weirtest import frames
from weirtest.batches import build, now_ms
from weirtest.budgeted import Server, create, produce_to_all
from weirtest.kit import equal


def first_batch(client):
    return build([b"job"], producer=(*client.new_producer(), 0))


@pytest.mark.parametrize("budget, count, width", [
    pytest.param(None, 600, 32, id="600_short_lived_on_32_partitions"),
    pytest.param(32, 3000, 100, id="300000_entries_in_32_mib", marks=pytest.mark.seconds(15)),
])
def test_short_lived(test, budget, count, width):
    with Server(test, budget) as server:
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
        produce_to_all(client, jobs, first_batch(client), count)
