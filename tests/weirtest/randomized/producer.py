"""An idempotent producer that sends each batch to every broker that claims the partition, until one acknowledges it."""

import contextlib
import itertools
import random
import threading
import time
from dataclasses import dataclass, field

from weirtest import batches, frames, wire
from weirtest.history import History, Partition, Write
from weirtest.load import Worker
from weirtest.randomized.consumer import fetch
from weirtest.randomized.schedule import COMPACTED, TOPICS
from weirtest.randomized.views import TIMEOUT_S, Response, Watcher

# OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH and UNKNOWN_PRODUCER_ID.
NEEDS_NEW_EPOCH = (45, 47, 59)
LOST_RESPONSE_PROBABILITY = 0.1


@dataclass
class Stream:
    """The producer's state in one partition. `batch` is pending, or empty."""

    epoch: int
    sequence: int = 0
    batch: bytes = b""
    writes: list[Write] = field(default_factory=list)


class Producer:
    """`written_s`: when each partition's last acknowledged batch was first sent. `errors`: its last error code."""

    def __init__(self, producer_id: int, history: History, chance: random.Random) -> None:
        self.id, self.history, self.chance, self.lock = producer_id, history, chance, threading.Lock()
        self.epochs, self.numbers = itertools.count(), itertools.count()
        self.streams: dict[Partition, Stream] = {}
        self.written_s: dict[Partition, float] = {}
        self.errors: dict[Partition, int] = {}

    def pending(self, partition: Partition) -> bytes:
        with self.lock:
            stream = self.streams[partition] = self.streams.get(partition) or Stream(next(self.epochs))
            if not stream.batch:
                values = [b"v%d" % next(self.numbers) for _ in range(self.chance.randint(1, 2))]
                key = self.chance.choice((b"a", b"b", b"c", values[0])) if partition.topic == COMPACTED else None
                stream.batch = frames.batch(values, batches.now_ms(), (self.id, stream.epoch, stream.sequence), key=key)
                stream.writes = [self.history.writes.setdefault(value, Write(partition, key)) for value in values]
            return stream.batch

    def complete(self, partition: Partition, batch: bytes, leader_epoch: int, response: Response) -> None:
        with self.lock:
            stream, self.errors[partition] = self.streams[partition], response["error"]
            if stream.batch is not batch:
                return
            if response["error"] in NEEDS_NEW_EPOCH:
                self.streams[partition] = Stream(next(self.epochs))
            elif not response["error"] and self.chance.random() > LOST_RESPONSE_PROBABILITY:
                for offset, write in enumerate(stream.writes, response["base_offset"]):
                    write.offset, write.leader_epoch, write.acknowledged_s = offset, leader_epoch, time.monotonic()
                stream.batch, stream.sequence = b"", stream.sequence + len(stream.writes)
                self.written_s[partition] = stream.writes[0].sent_s


class Sender(Worker):
    """The producer's connection to one broker."""

    pause = 0.7

    def __init__(self, watcher: Watcher, producer: Producer) -> None:
        self.watcher, self.producer, self.client = watcher, producer, frames.Client(watcher.node.bootstrap, TIMEOUT_S)
        self.confirmed: set[Partition] = set()

    def step(self) -> None:
        led = self.watcher.led(TOPICS)
        with contextlib.suppress(frames.Unanswered):
            # A broker can list a topic's new id while it still appends to the log of the deleted one.
            if new := {key: (epoch, 0) for key, epoch in led.items() if key not in self.confirmed}:
                errors = {key: it["error"] for key, it in fetch(self.client, new).items()}
                self.producer.errors |= errors
                self.confirmed |= {key for key, error in errors.items() if error in (wire.NONE, wire.OUT_OF_RANGE)}
            if ready := {key: epoch for key, epoch in led.items() if key in self.confirmed}:
                self._send(ready)

    def _send(self, epochs: dict[Partition, int]) -> None:
        sent, ids = {key: self.producer.pending(key) for key in epochs}, {key.topic: key.topic_id for key in epochs}
        topics = [{"name": name, "partitions": [{"index": key.index, "records": it} for key, it in sent.items() if key.topic == name]}
                  for name in ids]
        for topic in self.client.call("Produce", transactional_id=None, acks=-1, timeout_ms=1500, topics=topics)["topics"]:
            for response in topic["partitions"]:
                key = Partition(topic["name"], response["index"], ids[topic["name"]])
                self.producer.complete(key, sent[key], epochs[key], response)
