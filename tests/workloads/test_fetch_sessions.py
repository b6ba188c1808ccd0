"""A wide fetch session, of which the broker visits only the partitions that have changed."""

import random
import time

import pytest

from weirtest import batches
from weirtest.budgeted import Server, create
from weirtest.kit import equal
from weirtest.messages import Connection
from weirtest.sharing import partitions_of

pytestmark = pytest.mark.external
PARTITIONS = 300


@pytest.mark.seconds(20)
def test_no_append_is_missed(test):
    with Server(test, 64) as server:
        # The timeout is shorter than the time after which an idle session is woken anyway.
        producer, consumer, chance = Connection(server.bootstrap), Connection(server.bootstrap, 8), random.Random(test.seed)
        create(producer, "t", PARTITIONS)
        topic_id, batch = producer.topics()["t"][0], batches.build([b"value"])
        ends, positions, session = [0] * PARTITIONS, [0] * PARTITIONS, {"session_id": 0, "session_epoch": 0}

        def fetch(named, appended=(), max_wait_ms=60_000, pause_s=0):
            """Returns the partitions with records."""
            partitions = [{"partition": it, "fetch_offset": positions[it], "partition_max_bytes": 1 << 20} for it in named]
            consumer.begin("Fetch", **session, max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=len(batch) * chance.randint(1, 4),
                           topics=[{"topic_id": topic_id, "partitions": partitions}])
            time.sleep(pause_s)
            for index in appended:
                equal(producer.produce("t", index, batch), (0, ends[index]), "Produce")
                ends[index] += 1
            equal((response := consumer.finish())["error_code"], 0, "Fetch")
            session.update(session_id=response["session_id"], session_epoch=session["session_epoch"] + 1)
            for it in partitions_of(response):
                positions[it["partition_index"]] += len(it["records"]) // len(batch)
            return [it["partition_index"] for it in partitions_of(response) if it["records"]]

        moved = fetch(range(PARTITIONS), max_wait_ms=0)
        # During the pause, the broker takes the session for abandoned.
        for pause_s in [0] * 200 + [16] + [0] * 20:
            moved = fetch(moved, chance.choices(range(PARTITIONS), k=chance.randint(1, 6)), pause_s=pause_s)
            while positions != ends:
                moved = fetch(moved)
    test.prove(f"seed {test.seed}: {sum(ends)} appends reach a session of {PARTITIONS} partitions")
