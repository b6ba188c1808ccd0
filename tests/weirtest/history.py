"""Compares what clients were told with what a log holds. A log is {(partition, offset): value}; each check returns the violations."""

import collections
import math
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from weirtest.kit import check


class Partition(NamedTuple):
    """A topic that is created again has other partitions."""

    topic: str
    index: int
    topic_id: bytes

    def __repr__(self) -> str:
        return f"{self.topic}-{self.index}"


Log = dict[tuple[Partition, int], bytes]


@dataclass
class Transaction:
    """It commits an offset for the group `name`. If its commit was sent and not acknowledged, it may have either outcome."""

    name: str
    commit_sent_s: float = math.inf
    acknowledged: bool = False


@dataclass
class Write:
    """`offset` is None without an acknowledgement. `leader_epoch`: as the acknowledging broker had last reported it."""

    partition: Partition
    key: bytes | None = None
    transaction: Transaction | None = None
    sent_s: float = field(default_factory=time.monotonic)
    offset: int | None = None
    leader_epoch: int = -1
    acknowledged_s: float = math.inf


@dataclass
class Poll:
    """A read_committed fetch that moved a consumer from `start` to `end`. `records`: [(offset, value)]."""

    partition: Partition
    leader_epoch: int
    start: int
    end: int
    records: list[tuple[int, bytes]]
    received_s: float = field(default_factory=time.monotonic)


@dataclass
class Deletion:
    """DeleteRecords or retention may remove the records that are below an offset and were sent before a time."""

    topic: str
    index: int | None = None
    below: float = math.inf
    before_s: float = math.inf

    def covers(self, write: Write, offset: int) -> bool:
        topic, index, _ = write.partition
        return topic == self.topic and self.index in (None, index) and offset < self.below and write.sent_s < self.before_s


@dataclass
class History:
    """What clients sent and were told, and which losses the operator has accepted. Every value is unique."""

    writes: dict[bytes, Write] = field(default_factory=dict)
    polls: list[Poll] = field(default_factory=list)
    transactions: list[Transaction] = field(default_factory=list)
    deletions: list[Deletion] = field(default_factory=list)
    # The last leader epoch before an unclean election.
    unclean_epochs: dict[Partition, int] = field(default_factory=dict)
    # When the deletion of a topic id was requested.
    topics_deleted_s: dict[bytes, float] = field(default_factory=dict)

    def is_durable(self, event: Write | Poll) -> bool:
        """False if its topic was deleted or an unclean election followed."""
        return event.partition.topic_id not in self.topics_deleted_s and event.leader_epoch > self.unclean_epochs.get(event.partition, -1)


def check_history(history: History, log: Log, groups_with_offset: set[str]) -> list[str]:
    """`log`: all partitions, read with read_committed while no transaction is open."""
    audit = _Audit(history, log, groups_with_offset)
    return [*audit.check_writes(), *audit.check_reads(), *audit.check_polls(), *audit.check_transactions()]


class _Audit:
    def __init__(self, history: History, log: Log, groups_with_offset: set[str]) -> None:
        self.history, self.log, self.groups_with_offset, self.values = history, log, groups_with_offset, set(log.values())
        known = [(place, history.writes[value]) for place, value in sorted(log.items()) if value in history.writes]
        self.latest_by_key = {(partition, write.key): offset for (partition, offset), write in known if write.key}
        self.committed = (groups_with_offset | {it.name for it in history.transactions if it.acknowledged}
                          | {write.transaction.name for _, write in known if write.transaction})

    def is_compactable(self, write: Write, offset: int) -> bool:
        return self.latest_by_key.get((write.partition, write.key), -1) > offset

    def is_removable(self, write: Write, offset: int) -> bool:
        return self.is_compactable(write, offset) or any(it.covers(write, offset) for it in self.history.deletions)

    def must_be_kept(self, write: Write) -> bool:
        return write.offset is not None and self.history.is_durable(write) and not self.is_removable(write, write.offset)

    def check_writes(self) -> list[str]:
        kept = {value: it for value, it in self.history.writes.items() if self.must_be_kept(it)}
        plain = {value: (it.partition, it.offset) for value, it in kept.items() if not it.transaction}
        committed = {value: (it.partition, it.offset) for value, it in kept.items() if it.transaction and it.transaction.acknowledged}
        # Each producer has an order of its own. Both calls report the same duplicates.
        return list(dict.fromkeys(check_acknowledged(plain, self.log) + check_acknowledged(committed, self.log)))

    def check_reads(self) -> Iterator[str]:
        reads = [((poll.partition, offset), value, poll.received_s) for poll in self.history.polls for offset, value in poll.records]
        for place, value, read_s in reads + [(place, value, math.inf) for place, value in self.log.items()]:
            write = self.history.writes.get(value)
            if not write or write.partition[:2] != place[0][:2]:
                yield f"unexpected: {value!r} is at {place}"
            # Produce names a topic, so a request that overlaps a deletion may reach the next topic of that name.
            elif write.partition != place[0] and write.acknowledged_s < self.history.topics_deleted_s.get(write.partition.topic_id, math.inf):
                yield f"resurrected: {value!r} of a deleted topic is at {place}"
            elif transaction := write.transaction:
                if transaction.commit_sent_s == math.inf or transaction.name not in self.committed:
                    yield f"aborted read: {value!r} of {transaction.name} at {place}"
                elif read_s < transaction.commit_sent_s:
                    yield f"uncommitted read: {value!r} of {transaction.name} at {place}"

    def check_polls(self) -> Iterator[str]:
        writes = self.history.writes
        # Acknowledgements and earlier polls stand in for the records that have been removed since.
        held = {(it.partition, it.offset): value for value, it in writes.items() if self.history.is_durable(it)} | self.log
        for poll in self.history.polls:
            offsets = [offset for offset, _ in poll.records]
            if poll.end <= poll.start or offsets != sorted(set(offsets)):
                yield f"backward: a poll of {poll.partition} went from {poll.start} to {poll.end} with the offsets {offsets[:20]}"
            if not self.history.is_durable(poll):
                continue
            for offset, value in poll.records:
                place = (poll.partition, offset)
                is_gone = place not in self.log and value in writes and not self.is_removable(writes[value], offset)
                if held.setdefault(place, value) != value or is_gone:
                    yield f"phantom: {value!r} was read at {place}, which holds {self.log.get(place)!r}"
            for offset in sorted(set(range(poll.start, poll.end)) - set(offsets)):
                write = writes.get(self.log.get((poll.partition, offset)))
                if write and not self.is_compactable(write, offset):
                    yield f"skipped: {poll.partition, offset} by a poll from {poll.start} to {poll.end}"

    def check_transactions(self) -> Iterator[str]:
        for value, write in self.history.writes.items():
            if write.transaction and write.transaction.name in self.committed and self.must_be_kept(write) and value not in self.values:
                yield f"torn transaction: {write.transaction.name} lacks {value!r} at {write.partition, write.offset}"
        for name in sorted(self.committed - self.groups_with_offset):
            yield f"torn transaction: {name} lacks its offset commit"
        for transaction in self.history.transactions:
            if transaction.commit_sent_s == math.inf and transaction.name in self.groups_with_offset:
                yield f"aborted read: the offset commit of {transaction.name}"


def check_acknowledged(acknowledged, log):
    """`acknowledged`: {value: (partition, offset)} in the order of sending. The offset is None if the client did not learn it."""
    places = collections.defaultdict(list)
    for place, value in sorted(log.items()):
        places[value].append(place)
    found = [f"duplicated: {value!r} is at {at}" for value, at in places.items() if len(at) > 1]
    previous = {}
    for value, (partition, offset) in acknowledged.items():
        at = places.get(value)
        if not at:
            found.append(f"lost: {value!r}, acknowledged at {partition, offset}")
        elif at[0][0] != partition or offset not in (None, at[0][1]):
            found.append(f"moved: {value!r} is at {at[0]}, acknowledged at {partition, offset}")
        elif at[0] < previous.get(partition, at[0]):
            found.append(f"reordered: {value!r} is at {at[0]}, before a record that was sent earlier")
        else:
            previous[partition] = at[0]
    return found


def check_nothing_else(acknowledged, log):
    """For a log in which every record must have been acknowledged, such as a transactional one read with read_committed."""
    return [f"unexpected: {value!r} is at {place}" for place, value in sorted(log.items()) if value not in acknowledged]


def check_consumed(consumed, log):
    """`consumed`: [((partition, offset), value)]. A consumer sees all of the log, and nothing that is truncated later."""
    found = [f"phantom: {value!r} was read at {place}, which holds {log.get(place)!r}" for place, value in consumed if log.get(place) != value]
    return found + [f"skipped: {place}" for place in sorted(log.keys() - dict(consumed).keys())]


def check_commits(acknowledged, stored):
    """Both are {(group, partition): offset}."""
    return [f"commit lost: {key} is at {stored.get(key)}, acknowledged at {offset}" for key, offset in acknowledged.items()
            if stored.get(key) != offset]


def expect_none(violations, what):
    check(not violations, f"{what}: {len(violations)} violations\n" + "\n".join(violations[:10]))


def expect_exactly(acknowledged, log, what):
    expect_none(check_acknowledged(acknowledged, log) + check_nothing_else(acknowledged, log), what)
