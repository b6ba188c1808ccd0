"""Reads with read_committed, by topic id, and records every poll."""

import contextlib
import random
import struct

from weirtest import frames, wire
from weirtest.history import History, Partition, Poll
from weirtest.kit import check
from weirtest.load import Worker
from weirtest.randomized.schedule import TOPICS
from weirtest.randomized.views import TIMEOUT_S, Response, Watcher
from weirtest.session import TRANSACTIONAL
from weirtest.tiered import EARLIEST

CONTROL = 0x20
REWIND_PROBABILITY = 0.02

frames.APIS["FetchById"] = (
    1, 13, True,
    (*frames.APIS["Fetch"][3][:7],
     ("topics", [(("id", "uuid"), ("partitions", [(("index", "i32"), ("leader_epoch", "i32"), ("offset", "i64"), ("last_epoch", "i32"),
                                                   ("log_start", "i64"), ("max_bytes", "i32"))]))]),
     ("forgotten", ["uuid"]), ("rack", "str")),
    (*frames.APIS["Fetch"][4][:3], ("topics", [(("id", "uuid"), dict(frames.APIS["Fetch"][4])["topics"][0][1])])))


def fetch(client: frames.Client, positions: dict[Partition, tuple[int, int]], max_wait_ms: int = 0) -> dict[Partition, Response]:
    """`positions`: (leader epoch, offset)."""
    topics: dict[bytes, list[Response]] = {}
    for key, (epoch, offset) in positions.items():
        topics.setdefault(key.topic_id, []).append(
            {"index": key.index, "leader_epoch": epoch, "offset": offset, "last_epoch": -1, "log_start": -1, "max_bytes": 1 << 20})
    response = client.call("FetchById", replica=-1, max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=1 << 24, isolation=1, session=0, epoch=-1,
                           topics=[{"id": key, "partitions": it} for key, it in topics.items()], forgotten=[], rack="")
    names = {key.topic_id: key.topic for key in positions}
    return {Partition(names[topic["id"]], it["index"], topic["id"]): it for topic in response["topics"] for it in topic["partitions"]}


def decode(partition: Partition, epoch: int, start: int, response: Response) -> Poll | None:
    """Drops markers and aborted records as the Java consumer does. None if there is no batch."""
    data, aborting, records, end = response["records"] or b"", set(), [], None
    aborted = sorted((it["first"], it["producer"]) for it in response["aborted"] or ())
    for at, base, last, size in wire.batches(data):
        batch, end = data[at:at + size], last + 1
        crc, attributes, producer = struct.unpack_from(">Ih20xq", batch, 17)
        check(frames.crc32c(batch[21:]) == crc, f"corrupt: the batch at {partition, base}")
        while aborted and aborted[0][0] <= last:
            aborting.add(aborted.pop(0)[1])
        if attributes & CONTROL:
            aborting.discard(producer)
        elif not (attributes & TRANSACTIONAL and producer in aborting):
            records += [it for it in frames.values_of(batch) if it[0] >= start]
    return None if end is None else Poll(partition, epoch, start, end, records)


class Poller(Worker):
    """Reads whatever one broker claims to lead. It sometimes starts again, to reach compacted and remote segments."""

    pause = 1

    def __init__(self, watcher: Watcher, history: History, chance: random.Random) -> None:
        self.watcher, self.history, self.chance, self.client = watcher, history, chance, frames.Client(watcher.node.bootstrap, TIMEOUT_S)
        self.positions: dict[Partition, int] = {}

    def step(self) -> None:
        wanted = {key: (epoch, self.positions.get(key, 0)) for key, epoch in self.watcher.led(TOPICS).items()}
        with contextlib.suppress(frames.Unanswered):
            for key, response in fetch(self.client, wanted).items():
                if poll := not response["error"] and decode(key, *wanted[key], response):
                    self.history.polls.append(poll)
                    self.positions[key] = 0 if self.chance.random() < REWIND_PROBABILITY else poll.end
                elif response["error"] == wire.OUT_OF_RANGE:
                    with contextlib.suppress(frames.Failure):
                        self.positions[key] = self.client.offsets([key[:2]], EARLIEST)[key[:2]]
