"""The healthy clients: librdkafka at a fixed offered rate, each in its own process and on its own link."""

import contextlib
import functools
import itertools
import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition

from weirtest import brokers
from weirtest.kit import WAIT, check
from weirtest.links import Host

ONE, ALL, BACKLOG, LARGE = "acks-1", "acks-all", "backlog", "large"
RECORD_BYTES, LARGE_BYTES, MAX_BATCH_BYTES = 20_000, 10_000_000, 16 << 20


class Figures(NamedTuple):
    mb_per_second: float
    p99_ms: float
    errors: frozenset[str]


@dataclass
class Tally:
    """What one client has seen since the last mark."""

    began: float = field(default_factory=time.monotonic)
    bytes: int = 0
    waits: list[float] = field(default_factory=list)
    errors: set[str] = field(default_factory=set)
    # When the unfinished records were due. They count with their age, so that a stall cannot hide them.
    pending: set[float] = field(default_factory=set)

    def count(self, size: int, wait: float) -> None:
        self.bytes += size
        self.waits.append(wait)

    def mark(self) -> Figures:
        now = time.monotonic()
        waits = sorted([*self.waits, *(now - due for due in self.pending)]) or [now - self.began]
        figures = Figures(self.bytes / 1e6 / (now - self.began), 1000 * waits[len(waits) * 99 // 100], frozenset(self.errors))
        self.began, self.bytes, self.waits, self.errors = now, 0, [], set()
        return figures


def produce(topic: str, acks: str, size: int, mb_per_second: float, bootstrap: str, tally: Tally) -> Iterator[None]:
    producer = Producer({"bootstrap.servers": bootstrap, "acks": acks, "message.max.bytes": MAX_BATCH_BYTES, "log_level": 0})

    def delivered(due: float, error: object, _: object) -> None:
        tally.pending.remove(due)
        if error:
            tally.errors.add(str(error))
        else:
            tally.count(size, time.monotonic() - due)
    value = os.urandom(size)
    for due in itertools.count(time.monotonic(), size / 1e6 / mb_per_second):
        while (early := due - time.monotonic()) > 0:
            producer.poll(min(early + 0.001, 0.05))
            yield
        tally.pending.add(due)
        producer.produce(topic, value, on_delivery=functools.partial(delivered, due))


def tail(bootstrap: str, tally: Tally) -> Iterator[None]:
    """A record's wait is the time since it was produced."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": f"tail-{os.getpid()}", "log_level": 0})
    consumer.subscribe([ONE])
    while True:
        if (record := consumer.poll(0.05)) is not None:
            if record.error():
                tally.errors.add(str(record.error()))
            else:
                tally.count(len(record), time.time() - record.timestamp()[1] / 1000)
        yield


def read_backlog(mb_per_second: float, bootstrap: str, tally: Tally) -> Iterator[None]:
    """Reads the topic again and again, with a short queue so that a slow fetch shows."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False, "log_level": 0,
                         "queued.max.messages.kbytes": 1024, "fetch.queue.backoff.ms": 10, "fetch.wait.max.ms": 10})
    consumer.assign([start := TopicPartition(BACKLOG, 0, 0)])
    end, due = consumer.get_watermark_offsets(start, WAIT)[1], time.monotonic()
    while True:
        time.sleep(max(0, due - time.monotonic()))
        asked = time.monotonic()
        while (record := consumer.poll(0.05)) is None:
            yield
        if record.error():
            tally.errors.add(str(record.error()))
        tally.count(len(record), time.monotonic() - asked)
        due = max(due, asked - 0.1) + len(record) / 1e6 / mb_per_second
        if record.offset() == end - 1:
            consumer.seek(start)
        yield


CLIENTS: dict[str, Callable[[str, Tally], Iterator[None]]] = {
    "acks=1": functools.partial(produce, ONE, "1", RECORD_BYTES, 3),
    "acks=all": functools.partial(produce, ALL, "all", RECORD_BYTES, 1),
    "tailing group": tail,
    "backlog reader": functools.partial(read_backlog, 20),
    "large batch": functools.partial(produce, LARGE, "all", LARGE_BYTES, 4),
}


def _serve(name: str, bootstrap: str, pipe: Connection) -> None:
    brokers.die_with_parent()
    tally = Tally()
    for _ in CLIENTS[name](bootstrap, tally):
        if pipe.poll():
            pipe.recv()
            pipe.send(tally.mark())


class Bystanders:
    """They run until `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack, hosts: dict[str, Host], bootstrap: str) -> None:
        self.pipes: dict[str, Connection] = {}
        for name, host in hosts.items():
            self.pipes[name], theirs = multiprocessing.Pipe()
            process = multiprocessing.get_context("fork").Process(target=_serve, args=(name, bootstrap, theirs), daemon=True)
            with host.entered(), theirs:
                process.start()
            stack.callback(process.kill)

    def mark(self) -> dict[str, Figures]:
        """Each client's figures since the last mark."""
        for pipe in self.pipes.values():
            pipe.send(None)
        return {name: pipe.recv() for name, pipe in self.pipes.items()}

    def await_progress(self) -> None:
        """Waits until each client has moved records, without an error."""
        idle, deadline = set(self.pipes), time.monotonic() + 2 * WAIT
        while idle:
            check(time.monotonic() < deadline, "no progress:", *idle)
            time.sleep(0.1)
            for name, it in self.mark().items():
                check(not it.errors, name, *it.errors)
                idle -= {name} if it.mb_per_second else set()
