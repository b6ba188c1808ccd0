"""Work whose CPU time must grow no faster than its input. Each measurement has a new broker."""

import datetime
import random
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from featured import admin, clients, groups, storage
from featured.server import HOUR_MS, WEIR, Server, Settings, default_settings
from weirtest import batches, brokers, measure, sharing
from weirtest.kit import equal

FACTOR, MAX_COST_FACTOR = 10, 12
MAX_RECORD_LOCKS = 10_000


class Growth(NamedTuple):
    name: str
    small: int
    # Returns the CPU-seconds for an input of that size.
    cost: Callable[[Server, int], float]
    settings: Settings = default_settings


def deleting_acls(server: Server, count: int) -> float:
    for first in range(0, count, 100):
        admin.create_acls(server, range(first, first + 100))
    with measure.CpuTime(server.broker.pid) as cpu:
        for number in range(count):
            admin.delete_acls(server, [number])
    return float(cpu.total)


def with_many_locks(kind: str, directory: Path) -> Mapping[str, object]:
    return {"group.share.partition.max.record.locks": MAX_RECORD_LOCKS, "group.share.max.partition.max.record.locks": MAX_RECORD_LOCKS,
            "group.share.record.lock.duration.ms": HOUR_MS, "group.share.max.record.lock.duration.ms": HOUR_MS}


def acknowledging(server: Server, count: int) -> float:
    """One member acquires all records, and accepts them one by one in random order."""
    server.append(topics := server.create_topics(1, 1), 1, batches.build([b"record"] * 100), count // 100)
    session = groups.share_session(server, topics[0])
    equal(len(sharing.acquired(session.take(max_records=count, batch_size=count))), count, "the acquired records")
    with measure.CpuTime(server.broker.pid) as cpu:
        for offset in random.Random(1).sample(range(count), count):
            equal(session.acknowledge({0: [(offset, offset, [sharing.ACCEPT])]}), {0: 0}, "the error codes of ShareAcknowledge")
    return float(cpu.total)


def creating_topics(server: Server, count: int) -> float:
    with measure.CpuTime(server.broker.pid) as cpu:
        for _ in range(count):
            server.create_topics(1, 1)
    return float(cpu.total)


def starting(server: Server, partitions: int) -> float:
    return 1 / next(storage.startup(server, partitions, is_clean=False))()["rate"]


def resetting_groups(server: Server, count: int) -> float:
    """The time lies within two partitions, and after the last record of two others. The CPU time is that of the command and the broker."""
    [topic], first_ms = server.create_topics(1, 4), batches.now_ms() - HOUR_MS
    server.append([topic], 4, batches.build([bytes(100)] * 100, first_ms))
    server.append([topic], 2, batches.build([bytes(100)] * 100, first_ms + 100))
    names = [server.new_group() for _ in range(count)]
    for group in names:
        groups.commit_request(server, group, topic, 4)()
    time = datetime.datetime.fromtimestamp(0, datetime.UTC) + datetime.timedelta(milliseconds=first_ms + 150)
    with measure.CpuTime(server.broker.pid) as cpu:
        seconds = clients.run([brokers.BINARY, "group", "reset-offsets", "-b", server.address, "--all-groups", "--all-topics", "--execute",
                               "--to-datetime", time.isoformat(timespec="milliseconds")])
    equal({tuple(server.client.committed(group, topic, index)[1] for index in range(4)) for group in names}, {(150, 150, 100, 100)}, "the offsets")
    return float(cpu.total) + seconds


def producing_json(server: Server, count: int) -> float:
    return count / clients.produce_lines(server, WEIR, 100, count, is_json=True)["rate"]


ROWS = [
    Growth("deleting ACLs one by one", 1000, deleting_acls, admin.with_authorizer),
    Growth("share acknowledgements out of order", MAX_RECORD_LOCKS // FACTOR, acknowledging, with_many_locks),
    Growth("creating topics one by one", 1000, creating_topics),
    Growth("startup after kill -9, by partitions", 1000, starting),
    Growth("resetting groups by time", 50, resetting_groups),
    Growth("weir produce -J, by lines", 100_000, producing_json),
]
