"""Measures what a peer, a replica and another broker's partition cost, for the sizing table of docs/guide/size-memory.md."""

import json
import urllib.request

import pytest

from weirtest import measure, wire
from weirtest.budgeted import produce_to_all
from weirtest.cluster import MIB, WEIR, Cluster
from weirtest.kit import WAIT, check

pytestmark = pytest.mark.jvm

PEERS, PARTITIONS = 20, 3000


@pytest.mark.full
@pytest.mark.seconds(120)
def test_sizing(test):
    with Cluster(test, [WEIR] * (PEERS + 3), controller_properties={"broker.session.timeout.ms": 9000}) as cluster:
        node = cluster[1]

        def add(assignment, value_bytes):
            """Returns (charged without caches, RssAnon) of broker 1 after the new partitions have replicated a few batches."""
            topic = cluster.create_topic(assignment)
            for offset in range(3):
                for leader in {ids[0] for ids in assignment}:
                    led = [(topic, index) for index, ids in enumerate(assignment) if ids[0] == leader]
                    produce_to_all(cluster[leader].wire(), led, wire.batch([bytes(value_bytes)]), offset)
            with urllib.request.urlopen(f"http://{node.http}/memory", timeout=WAIT) as page:
                uses = {use["name"]: use["used"] for use in json.load(page)["pool"]["uses"] if use["name"] != "cache"}
            return sum(uses.values()), measure.rss_anon(node.pid)

        def report(what, count, before, after):
            charged, resident = ((now - then) / count for then, now in zip(before, after, strict=True))
            check(charged > 0, f"{what} is not charged")
            test.prove(f"{what}: {charged:.0f} bytes charged, {resident:.0f} bytes of RssAnon")
            return after

        now = add([[1, 2, 3], [2, 3, 1], [3, 1, 2]], 500_000)
        test.prove(f"base: {now[0] / MIB:.1f} MiB charged, {now[1] / MIB:.1f} MiB of RssAnon")
        now = report("a peer", PEERS, now, add([ids for peer in range(4, PEERS + 4) for ids in ([1, peer], [peer, 1])], 20_000))
        now = report("a replica", PARTITIONS, now, add([[(index + n) % 3 + 1 for n in range(3)] for index in range(PARTITIONS)], 100))
        elsewhere = [[(index + n) % PEERS + 4 for n in range(3)] for index in range(PARTITIONS)]
        report("a partition on other brokers", PARTITIONS, now, add(elsewhere, 100))
