"""The assigned partitions and their stored and committed offsets, by librdkafka's rules."""

import contextlib
import itertools
import math
import time
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, OFFSET_INVALID, OFFSET_STORED, KafkaError, KafkaException, TopicPartition

from weir import _threads
from weir._link import Link
from weir._native import Message
from weir._types import Committed, Failure, Key, Position, exception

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
    submitted_offset: int = OFFSET_INVALID
    """That of the latest commit, unless it is known to have failed."""


class Partitions:
    """During a rebalance callback, `assigned` is what the program has asked for, which is not yet what the group has decided."""

    def __init__(self, link: Link, stores_automatically: bool, awaits_processing: bool) -> None:
        """With `awaits_processing`, no automatic commit covers a message that the program may still be processing."""
        self._awaits_processing = awaits_processing
        self.assigned: dict[Key, Partition] = {}
        # What the running calls of `poll` and `consume` have collected, by the id of the list.
        self.unreturned: dict[int, list[Message]] = {}
        self._link, self._stores_automatically = link, stores_automatically
        self._paused: set[Key] = set()
        self._topics: set[str] = set()
        self._commits: dict[int, Positions] = {}
        self._commit_ids = itertools.count()
        self._lock = _threads.reentrant_lock()

    def change(self, removed: Iterable[Key], added: Positions) -> None:
        """A partition that is in both starts anew."""
        starts = {key: (_checked(key, offset), epoch) for key, (offset, epoch, _) in added}
        with self._lock:
            before, gone = self.assigned, set(removed)
            after = {key: it for key, it in before.items() if key not in gone}
            for key, (offset, epoch, metadata) in added:
                after[key] = Partition((OFFSET_STORED if offset == OFFSET_INVALID else offset, epoch, metadata))
                if offset == OFFSET_INVALID and key in before:
                    starts[key] = (OFFSET_STORED, None)
            wanted = {key: starts.get(key, (OFFSET_INVALID, None)) for key in after}
            self._link.native.assign([(key, offset, epoch) for key, (offset, epoch) in wanted.items()])
            self.assigned = dict(sorted(after.items()))
            self._topics.update(topic for topic, _ in starts)
            self._link.native.pause([key for key in starts if key in self._paused])
            self._link.native.resume([key for key in starts if key not in self._paused])

    def watermarks(self, key: Key, seconds: float) -> tuple[int, int]:
        began = time.monotonic()

        def find(end: int) -> int:
            left = seconds if seconds < 0 else max(began + seconds - time.monotonic(), 0)
            return dict(self._link.look_up(partial(self._link.native.list_offsets, [(key, end)]), left)).get(key, NO_POSITION)[0]

        return find(OFFSET_BEGINNING), find(OFFSET_END)

    def seek(self, key: Key, position: Position) -> None:
        offset, leader_epoch, _ = position
        action = f"Failed to seek to offset {offset}"
        if not (partition := self.assigned.get(key)):
            raise self._not_assigned(key, action)
        if offset == OFFSET_STORED:
            raise exception(KafkaError._INVALID_ARG, action)
        if self._stores_automatically:
            partition.stored = dict(self.stored([key])).get(key, NO_POSITION)
            # A seek back to a message that is being processed asks for another attempt.
            if self._awaits_processing and dict(self._link.native.unfinished()).get(key, math.inf) <= offset < partition.stored[0]:
                partition.stored = (offset, None, None)
        self._link.native.seek(key, OFFSET_STORED if offset == OFFSET_INVALID else _checked(key, offset), leader_epoch)

    def _not_assigned(self, key: Key, action: str) -> KafkaException:
        return exception(KafkaError._STATE if key[0] in self._topics else KafkaError._UNKNOWN_PARTITION, action)

    def take_back(self, messages: list[Message]) -> None:
        """Undoes the delivery of `messages`, which the program has not seen."""
        for key, position in _first_positions(messages).items():
            if partition := self.assigned.get(key):
                if self._stores_automatically:
                    partition.stored = position
                # Another thread may be closing the consumer.
                with contextlib.suppress(KafkaException, RuntimeError):
                    self._link.native.seek(key, position[0], None)

    def set_paused(self, keys: list[Key], is_paused: bool) -> None:
        """A pause outlasts the partition's assignment, and in `on_assign` may precede it."""
        with self._lock:
            native = self._link.native
            known = [key for key in keys if key[0] in self._topics or native.partition_state(key)]
            (self._paused.update if is_paused else self._paused.difference_update)(known)
            (native.pause if is_paused else native.resume)(self._being_read(keys))

    def hold(self, held: set[Key], others: set[Key]) -> None:
        """Stops delivering `held` until they are assigned again, and undoes that for `others`."""
        with self._lock:
            self._link.native.pause(self._being_read(held))
            self._link.native.resume(self._being_read(others - self._paused))

    def _being_read(self, keys: Iterable[Key]) -> list[Key]:
        return [key for key in keys if key in self.assigned and self._link.native.partition_state(key)]

    def positions(self, keys: Iterable[Key]) -> Positions:
        """After the records that the program has got. Another thread or a signal handler may ask while a batch is being collected."""
        native, batches = self._link.native, self.unreturned.copy()
        states = [(key, native.partition_state(key)) for key in keys]
        batches |= self.unreturned
        native.wait_for_polls()
        first = _first_positions([message for batch in batches.values() for message in batch])
        return [(key, first.get(key) or (state and state.consumed) or NO_POSITION) for key, state in states]

    def store(self, positions: Positions) -> None:
        """It is an error only if none of the partitions is assigned."""
        if self._stores_automatically:
            raise exception(KafkaError._INVALID_ARG, "StoreOffsets failed", "enable.auto.offset.store must be false")
        has_stored = not positions
        for key, position in positions:
            if partition := self.assigned.get(key):
                partition.stored, has_stored = position, True
        if not has_stored:
            raise self._not_assigned(positions[-1][0], "StoreOffsets failed")

    def stored(self, keys: Iterable[Key]) -> Positions:
        """The stored offsets of those that are assigned."""
        assigned = self.assigned
        keys = [key for key in keys if key in assigned]
        positions = self.positions(keys) if self._stores_automatically and keys else [(key, NO_POSITION) for key in keys]
        return [(key, assigned[key].stored if position is NO_POSITION else position) for key, position in positions]

    def processed(self, keys: Iterable[Key]) -> Positions:
        """The stored offsets, without the messages of the latest poll unless the program has committed those itself."""
        assigned, stored = self.assigned, self.stored(keys)
        if not self._awaits_processing:
            return stored
        limits = {key: max(offset, assigned[key].submitted_offset) for key, offset in dict(self._link.native.unfinished()).items() if key in assigned}
        return [(key, (limits[key], None, None) if limits.get(key, math.inf) < position[0] else position) for key, position in stored]

    def uncommitted(self) -> Positions:
        """All stored offsets, with NO_POSITION for one that is not beyond the committed offset."""
        assigned = self.assigned
        return [(key, position if position[0] > assigned[key].committed_offset else NO_POSITION) for key, position in self.stored(assigned)]

    def commit_progress(self) -> None:
        """The periodic commit. It runs beside the program's calls, and must not follow their commits with an older offset."""
        before = self.assigned
        stored = self.processed(before)
        with self._lock:
            kept = [(key, position, before[key]) for key, position in stored if self.assigned.get(key) is before[key]]
            if progress := [(key, position) for key, position, it in kept if position[0] > max(it.committed_offset, it.submitted_offset, -1)]:
                self.commit_async(progress)

    def _note_submitted(self, positions: Positions, has_failed: bool = False) -> None:
        for key, (offset, _, _) in absolute(positions):
            if (partition := self.assigned.get(key)) and (not has_failed or partition.submitted_offset == offset):
                partition.submitted_offset = OFFSET_INVALID if has_failed else offset

    def note_committed(self, positions: Positions) -> None:
        for key, (offset, _, _) in positions:
            if offset >= 0 and (partition := self.assigned.get(key)):
                partition.committed_offset = offset

    def commit(self, positions: Positions, seconds: float) -> None:
        if not (valid := absolute(positions)):
            raise exception(KafkaError._NO_OFFSET, "Commit failed")
        try:
            with self._lock:
                self._note_submitted(valid)
                request = self._link.native.commit(valid, seconds)
            self._link.wait(request)
        except BaseException as failed:
            self._note_submitted(valid, has_failed=True)
            if isinstance(failed, KafkaException) and failed.args[0].code() == KafkaError._TIMED_OUT:
                raise exception(KafkaError._WAIT_COORD, "Commit failed", failed.args[0].str()) from None
            raise
        self.note_committed(valid)

    def commit_async(self, positions: Positions, obstacle: Failure | None = None) -> None:
        """A `Committed` event follows, also if there is nothing to commit or `obstacle` prevents it."""
        commit_id = next(self._commit_ids)
        self._commits[commit_id] = positions
        if not (valid := absolute(positions)) or obstacle:
            self._link.queue(Committed(commit_id, obstacle))
            return
        try:
            with self._lock:
                self._link.native.commit_async(valid, commit_id)
                self._note_submitted(valid)
        except KafkaException:
            del self._commits[commit_id]
            raise

    def finish_commit(self, event: Committed) -> tuple[KafkaError | None, Positions]:
        positions = self._commits.pop(event.id)
        if event.failure:
            self._note_submitted(positions, has_failed=True)
            return event.failure.of_commit().error(), positions
        self.note_committed(positions)
        return (None if absolute(positions) else KafkaError(KafkaError._NO_OFFSET)), positions


def _checked(key: Key, offset: int) -> int:
    if _TAIL_BASE < offset < 0 and offset not in (OFFSET_BEGINNING, OFFSET_END, OFFSET_STORED, OFFSET_INVALID):
        raise exception(KafkaError._INVALID_ARG, f"{key[0]} [{key[1]}] has invalid start offset {offset}")
    return offset


def _first_positions(messages: list[Message]) -> dict[Key, Position]:
    first: dict[Key, Position] = {}
    for message in reversed(messages):
        topic, partition, offset = message.topic(), message.partition(), message.offset()
        if message.error() is None and topic is not None and partition is not None and offset is not None:
            first[topic, partition] = (offset, None, None)
    return first


def absolute(positions: Positions) -> Positions:
    return [(key, position) for key, position in positions if position[0] >= 0]
