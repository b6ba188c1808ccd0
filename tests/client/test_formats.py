"""Records cross between weir-client, the Java client and librdkafka unchanged, and equal keys reach equal partitions."""

import random
import time

import pytest

from client import peers
from client.lines import Record
from client.peers import JAVA, OURS, RDKAFKA
from client.shared import KAFKA_4, TOOLS, on
from weirtest import kit

PARTITIONS = 7


def sample(seed):
    rng, now = random.Random(seed), int(time.time() * 1000)
    records = [
        Record(now, None, b"no key"),
        Record(now - 5000, b"tombstone", None),
        Record(now + 1, b"empty value", b""),
        Record(now, b"", b"empty key"),
        Record(now, b"headers", b"v", ((b"a", b"1"), (b"a", b"2"), (b"null", None), (b"empty", b""), ("größe".encode(), b"\0\xff"))),
        # Several blocks of every codec, compressible and not.
        Record(now, b"text", b"0123456789" * 20_000),
        Record(now, b"noise", rng.randbytes(150_000)),
    ]
    # Keys of every length modulo 4, with high bits: the cases of murmur2.
    return records + [Record(now + rng.randrange(-999, 999), rng.randbytes(1 + i % 23), b"value %d " % i * 10) for i in range(300)]


def produce(t, client, topic, codec, records):
    """Returns the partition and offset of each record."""
    properties = {"compression.type": codec, "linger.ms": 20, "enable.idempotence": "true"}
    if client == JAVA:
        out = t.tool(TOOLS, "Peer", "produce", topic, f"bootstrap.servers={t.bootstrap}", *(f"{k}={v}" for k, v in properties.items()),
                     stdin="".join(record.line() + "\n" for record in records))
        return [tuple(map(int, line.split()[1:])) for line in out.splitlines() if line.startswith("acked ")]
    peer = peers.producer(t, client, topic, properties)
    peer.send(records)
    peer.close()
    return peer.acked


@on(KAFKA_4)
@pytest.mark.seconds(15)
@pytest.mark.usefixtures("programs")
def test_records_of_and_for_java_and_librdkafka(t):
    seed = t.seed
    records, topic = sample(seed), t.topic(partitions=PARTITIONS)
    readers = [peers.consumer(t, client, [topic]) for client in (OURS, JAVA, RDKAFKA)]
    expected = []
    for codec in kit.CODECS:
        placed = {client: produce(t, client, topic, codec, records) for client in (OURS, JAVA, RDKAFKA)}
        for positions in placed.values():
            expected += [(topic, *position, record) for position, record in zip(positions, records, strict=True)]
        ours, java = ([(r.key, p) for (p, _), r in zip(placed[client], records, strict=True) if r.key is not None] for client in (OURS, JAVA))
        kit.equal(ours, java, f"partitions by key, seed {seed}")
    t.prove(f"{len(ours)} keys reach the same of {PARTITIONS} partitions as with Java")
    peers.wait_for(readers, lambda: all(len(reader.records) >= len(expected) for reader in readers), f"{len(expected)} records")
    for reader in readers:
        reader.close()
        # The sort is stable, so the order within each partition is compared too.
        kit.equal(sorted(reader.records, key=lambda r: r[1]), sorted(expected, key=lambda r: r[1:3]), f"read by {reader.client}, seed {seed}")
    t.prove(f"each of the three clients reads {len(expected)} records that the three wrote with {', '.join(kit.CODECS)}")
