"""The assigned partitions and their stored and committed offsets, by librdkafka's rules."""

import itertools
import threading
from collections.abc import Iterable
from dataclasses import dataclass

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, OFFSET_INVALID, OFFSET_STORED, KafkaError, TopicPartition

from weir._link import Link
from weir._types import Committed, Key, Position, exception

NO_POSITION: Position = (OFFSET_INVALID, None, None)
# An offset below this one counts back from the end of the partition.
_TAIL_BASE = -2000

Positions = list[tuple[Key, Position]]


def topic_partition(key: Key, position: Position = NO_POSITION) -> TopicPartition:
    offset, leader_epoch, metadata = position
    epoch = -1 if leader_epoch is None else leader_epoch
    return TopicPartition(*key, offset, leader_epoch=epoch) if metadata is None else TopicPartition(*key, offset, metadata, epoch)


@dataclass(slots=True)
class Partition:
    start: Position
    stored: Position = NO_POSITION
    committed_offset: int = OFFSET_INVALID


class Partitions:
    """During a rebalance callback, `assigned` is what the program has asked for, which is not yet what the group has decided."""

    def __init__(self, link: Link, stores_automatically: bool, lookup_seconds: float) -> None:
        self.assigned: dict[Key, Partition] = {}
        self._link, self._stores_automatically, self._lookup_seconds = link, stores_automatically, lookup_seconds
        self._paused: set[Key] = set()
        self._topics: set[str] = set()
        self._commits: dict[int, Positions] = {}
        self._commit_ids = itertools.count()
        self._lock = threading.RLock()

    def change(self, removed: Iterable[Key], added: Positions) -> None:
        """A partition that is in both starts anew."""
        starts = {key: (self._resolve(key, offset), epoch) for key, (offset, epoch, _) in added}
        with self._lock:
            before, gone = self.assigned, set(removed)
            after = {key: it for key, it in before.items() if key not in gone}
            for key, (offset, epoch, metadata) in added:
                after[key] = Partition((OFFSET_STORED if offset == OFFSET_INVALID else offset, epoch, metadata))
                if offset == OFFSET_INVALID and key in before:
                    starts[key] = (OFFSET_STORED, None)
            self._link.native.assign([(key, *starts.get(key, (OFFSET_INVALID, None))) for key in after])
            self.assigned = dict(sorted(after.items()))
            self._topics.update(topic for topic, _ in starts)
            self._link.native.pause([key for key in starts if key in self._paused])
            self._link.native.resume([key for key in starts if key not in self._paused])

    def _resolve(self, key: Key, offset: int) -> int:
        if offset <= _TAIL_BASE:
            low, high = self.watermarks(key, self._lookup_seconds)
            return max(low, high - (_TAIL_BASE - offset))
        if offset < 0 and offset not in (OFFSET_BEGINNING, OFFSET_END, OFFSET_STORED, OFFSET_INVALID):
            raise exception(KafkaError._INVALID_ARG, f"{key[0]} [{key[1]}] has invalid start offset {offset}")
        return offset

    def watermarks(self, key: Key, seconds: float) -> tuple[int, int]:
        low, high = (self._link.native.list_offsets([(key, end)], seconds) for end in (OFFSET_BEGINNING, OFFSET_END))
        return dict(self._link.wait(low)).get(key, NO_POSITION)[0], dict(self._link.wait(high)).get(key, NO_POSITION)[0]

    def seek(self, key: Key, position: Position) -> None:
        offset, leader_epoch, _ = position
        action = f"Failed to seek to offset {offset}"
        if key not in self.assigned:
            raise exception(KafkaError._STATE if key[0] in self._topics else KafkaError._UNKNOWN_PARTITION, action)
        if offset == OFFSET_STORED:
            raise exception(KafkaError._INVALID_ARG, action)
        self.stored(key)
        self._link.native.seek(key, OFFSET_STORED if offset == OFFSET_INVALID else self._resolve(key, offset), leader_epoch)

    def take_back(self, key: Key, offset: int) -> None:
        """Undoes the delivery of the records from `offset` on, which the program has not seen."""
        if partition := self.assigned.get(key):
            self._link.native.seek(key, offset, None)
            if self._stores_automatically:
                partition.stored = (offset, None, None)

    def set_paused(self, keys: list[Key], is_paused: bool) -> None:
        """A pause outlasts the partition's assignment."""
        with self._lock:
            (self._paused.update if is_paused else self._paused.difference_update)(key for key in keys if key[0] in self._topics)
            native = self._link.native
            (native.pause if is_paused else native.resume)([key for key in keys if key in self.assigned and native.partition_state(key)])

    def position(self, key: Key) -> Position:
        state = self._link.native.partition_state(key)
        return (state and state.consumed) or NO_POSITION

    def store(self, positions: Positions) -> None:
        """It is an error only if none of the partitions is assigned."""
        if self._stores_automatically:
            raise exception(KafkaError._INVALID_ARG, "StoreOffsets failed", "enable.auto.offset.store must be false")
        has_stored = not positions
        for key, position in positions:
            if partition := self.assigned.get(key):
                partition.stored, has_stored = position, True
        if not has_stored:
            raise exception(KafkaError._STATE if positions[-1][0][0] in self._topics else KafkaError._UNKNOWN_PARTITION, "StoreOffsets failed")

    def stored(self, key: Key) -> Position:
        if not (partition := self.assigned.get(key)):
            return NO_POSITION
        if self._stores_automatically and (position := self.position(key)) is not NO_POSITION:
            partition.stored = position
        return partition.stored

    def uncommitted(self, keys: Iterable[Key]) -> Positions:
        """The stored offsets of those that are assigned, with NO_POSITION for one that is not beyond the committed offset."""
        assigned = self.assigned
        stored = ((key, self.stored(key)) for key in keys if key in assigned)
        return [(key, position if position[0] > assigned[key].committed_offset else NO_POSITION) for key, position in stored]

    def note_committed(self, positions: Positions) -> None:
        for key, (offset, _, _) in positions:
            if offset >= 0 and (partition := self.assigned.get(key)):
                partition.committed_offset = offset

    def commit(self, positions: Positions, seconds: float) -> None:
        if not (valid := absolute(positions)):
            raise exception(KafkaError._NO_OFFSET, "Commit failed")
        self._link.wait(self._link.native.commit(valid, seconds))
        self.note_committed(valid)

    def commit_async(self, positions: Positions) -> None:
        """A `Committed` event follows, also if there is nothing to commit."""
        commit_id = next(self._commit_ids)
        self._commits[commit_id] = positions
        if not (valid := absolute(positions)):
            self._link.queue(Committed(commit_id, None))
            return
        try:
            self._link.native.commit_async(valid, commit_id)
        except BaseException:
            del self._commits[commit_id]
            raise

    def finish_commit(self, event: Committed) -> tuple[KafkaError | None, Positions]:
        positions = self._commits.pop(event.id)
        if event.failure:
            return event.failure.error(), positions
        self.note_committed(positions)
        return (None if absolute(positions) else KafkaError(KafkaError._NO_OFFSET)), positions


def absolute(positions: Positions) -> Positions:
    return [(key, position) for key, position in positions if position[0] >= 0]
