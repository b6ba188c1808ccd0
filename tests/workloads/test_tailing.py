"""A consumer that waits at the end of a log gets its batches from memory, and they are the bytes of the segments."""

import gzip
import random

from weirtest import frames, wire
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

WAITING = 'kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation="Fetch"}'
TOPICS = {"plain": {}, "stamped": {"message.timestamp.type": "LogAppendTime"}, "recompressed": {"compression.type": "lz4"},
          "rolling": {"segment.bytes": 1 << 20}}


def test_waiting_consumers_get_the_stored_bytes(test):
    server, choices = Weir(test), random.Random(test.seed)
    client, consumers = server.wire(), {topic: server.wire() for topic in TOPICS}
    producer, ends, received = client.new_producer(), dict.fromkeys(TOPICS, 0), dict.fromkeys(TOPICS, b"")
    for topic, config in TOPICS.items():
        equal(client.create_topic(topic, config=config), 0, "CreateTopics")
    for _ in range(40):
        for topic, consumer in consumers.items():
            partition = {"index": 0, "leader_epoch": -1, "offset": ends[topic], "log_start": -1, "max_bytes": 1 << 20}
            consumer.send("Fetch", replica=-1, max_wait_ms=100_000, min_bytes=1, max_bytes=1 << 20, isolation=0, session=0, epoch=-1,
                          topics=[{"name": topic, "partitions": [partition]}], forgotten=[], rack="")
        wait_until(lambda: float(server.metrics()[WAITING]) == len(TOPICS), "the fetches wait", pause=0.002)
        batches = {}
        for topic in TOPICS:
            value = choices.randbytes(choices.choice([1, 60_000, 70_000] if topic == "rolling" else [1, 1000, 20_000]))
            compression = choices.choice([{}, {"codec": 1, "compress": gzip.compress}])
            batches[topic, 0] = frames.batch([value], wire.TIME, (*producer, ends[topic]), base_offset=0, epoch=77, **compression)
        # The second request is a retry, which appends nothing.
        for _ in range(2):
            equal(frames.Client.produce(client, batches), {(topic, 0): (0, end) for topic, end in ends.items()}, "Produce")
        for topic, consumer in consumers.items():
            received[topic] += consumer.receive("Fetch")["topics"][0]["partitions"][0]["records"]
            ends[topic] += 1
    for topic, data in received.items():
        check(data == b"".join(it.read_bytes() for it in server.segments(topic)), f"the responses differ from the segments of {topic}")
    test.prove("with changed headers, recompression and retries, the responses equal the segments")
