"""The most frequent small requests, for counting what the broker does for each."""

import itertools
from collections.abc import Callable
from typing import Any

from weirtest import wire
from weirtest.kit import check, equal, wait_until

VALUE = bytes(1000)
WARM_UP = 10


class Consumer:
    """Fetches a topic in a fetch session."""

    def __init__(self, client: Any, topic: str) -> None:
        self.client, self.topic, self.session, self.epoch = client, topic, 0, 0
        self.send(0, max_wait_ms=0)
        self.receive()

    def send(self, offset: int, max_bytes: int = 1 << 20, max_wait_ms: int = 100_000) -> None:
        partition = {"index": 0, "leader_epoch": -1, "offset": offset, "log_start": -1, "max_bytes": max_bytes}
        self.client.send("Fetch", replica=-1, max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=50 << 20, isolation=0, session=self.session,
                         epoch=self.epoch, topics=[{"name": self.topic, "partitions": [partition]}], forgotten=[], rack="")

    def receive(self) -> int:
        """The number of whole batches in the response."""
        response = self.client.receive("Fetch")
        check(response["session"] and not response["error"], "Fetch:", response)
        self.session, self.epoch = response["session"], self.epoch + 1
        return len(wire.batches(response["topics"][0]["partitions"][0]["records"]))


class Requests:
    """The requests of one application, which has a topic and a group of this name. Each method checks its response."""

    def __init__(self, connect: Callable[[], Any], name: str) -> None:
        self.client, self.consumer, self.name = connect(), Consumer(connect(), name), name
        self.producer, self.sequences, self.end = self.client.new_producer(), itertools.count(), 0
        wait_until(lambda: self.client.find_coordinator(name) == 0 and self.client.commit(name, name, 0, 0) == 0, "the coordinator")
        for request in [self.produce, self.tail, self.fetch, self.commit] * WARM_UP:
            request()

    def produce(self) -> None:
        batch = wire.batch([VALUE], producer=(*self.producer, next(self.sequences)))
        equal(self.client.produce(self.name, 0, batch), (0, self.end), "Produce")
        self.end += 1

    def fetch(self) -> None:
        """One batch from the middle of the log, without a fetch session."""
        equal(len(wire.batches(self.client.fetch(self.name, 0, 1, 1100)[-1])), 1, "the batches")

    def commit(self) -> None:
        equal(self.client.commit(self.name, self.name, 0, self.end), 0, "OffsetCommit")

    def tail(self, pause: Callable[[], None] = lambda: None) -> None:
        """A fetch in a session, and after `pause` the produce request that ends its wait."""
        self.consumer.send(self.end)
        pause()
        self.produce()
        equal(self.consumer.receive(), 1, "the batches")
