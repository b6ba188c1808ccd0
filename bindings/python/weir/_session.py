"""The poll loop: collects messages, and runs rebalances and callbacks between them."""

import contextlib
import functools
import math
import re
import sys
import time
import weakref
from collections.abc import Callable, Iterable
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from weir import _native, _oauth, _threads
from weir._config import Config
from weir._interruptions import Interruptions
from weir._link import CLOSED, SLICE_SECONDS, Link
from weir._native import Message
from weir._partitions import NO_POSITION, Partitions, Positions, absolute, topic_partition
from weir._reports import WARNING, Reports
from weir._types import Committed, End, Event, Failure, Key, Rebalance, exception

# The most records that are copied in one native call.
_CHUNK_RECORDS = 1000
# librdkafka gives these to `error_cb`, not to the caller of `poll`.
_CONNECTION_FAILURES = ("Authentication", "Connection", "Timeout", "Tls")


class Session:
    """Methods that may run a rebalance callback take `owner`, its first argument. Keeping it would delay freeing the consumer."""

    def __init__(self, config: Config, link: Link) -> None:
        values = config.values
        self._config, self._link = config, link
        # librdkafka waits this long for the coordinator.
        self.coordinator_seconds: float = values["session.timeout.ms"] / 1000
        self.partitions = Partitions(link, values["enable.auto.offset.store"], "enable.auto.offset.store" not in config.given)
        self._reports = Reports(config, link, self.partitions)
        self._max_copied_bytes = link.native.counters()["limit_bytes"] // 4
        self._served, self._interruptions = time.monotonic(), Interruptions()
        self._callbacks: dict[str, Callable[..., Any] | None] = {}
        self._is_subscribed = self._has_joined = self._has_overrun = False
        self._rebalance: Rebalance | None = None
        # What the group has given this member, which the program need not have assigned.
        self._owned: set[Key] = set()
        self._has_reassigned = self._is_closing = False
        self._deferred: list[Callable[[], None]] = []
        callback = config.callbacks.get("oauth_cb")
        self._stop_oauth = callback and _oauth.start(link, callback, values["sasl.oauthbearer.config"], self._reports.errors)
        stopped = _threads.Flag()
        self._stop_commits = weakref.finalize(self, stopped.set)
        if values["enable.auto.commit"] and values["auto.commit.interval.ms"] and values["group.id"]:
            arguments = (weakref.WeakMethod(self._commit_progress), values["auto.commit.interval.ms"] / 1000, stopped)
            _threads.start("weir-auto-commit", functools.partial(_repeat, *arguments))

    def _commit_progress(self) -> None:
        """As in librdkafka, this needs no poll."""
        if not self._rebalance and not self._is_closing:
            # The consumer has just been closed, or its queue of commits is full and the next interval makes up for this one.
            with contextlib.suppress(KafkaException, RuntimeError):
                if not self.is_lost:
                    self.partitions.commit_progress()

    def collect(self, owner: object, count: int, timeout: float | None) -> list[Message]:
        """Returns nothing if a callback, a signal handler or another thread closes the consumer meanwhile."""
        messages: list[Message] = []
        deadline = math.inf if timeout is None or timeout < 0 else time.monotonic() + timeout
        try:
            self._link.native.finish_messages()
            self.partitions.unreturned[id(messages)] = messages
            self._fill(owner, messages, count, deadline)
            if self._is_closing:
                self.partitions.take_back(messages)
                return []
        except BaseException as error:
            self.partitions.take_back(messages)
            if self._is_closing and error.args == (CLOSED,):
                return []
            raise
        finally:
            self.partitions.unreturned.pop(id(messages), None)
        if messages:
            self._served = time.monotonic()
            self._interruptions.watch(sys._getframe(1).f_back)
        # Another thread may still be reading the list, and the program may change its own.
        return messages.copy()

    def _fill(self, owner: object, messages: list[Message], count: int, deadline: float) -> None:
        """Nothing is revoked, and no callback runs, once the first message has been collected."""
        link, copied_bytes = self._link, 0
        # A greenlet does not wait in the native library, which would stop all others.
        slice_seconds, began = 0 if _threads.is_cooperative() else SLICE_SECONDS, time.monotonic()
        while len(messages) < count and not self._is_closing:
            if (free_bytes := min(self._max_copied_bytes, link.native.copy_share_bytes(bool(messages))) - copied_bytes) <= 0:
                break
            if not messages and (message := self._serve(owner)) is not None:
                messages.append(message)
                continue
            left = max(deadline - time.monotonic(), 0)
            wanted = min(count - len(messages), _CHUNK_RECORDS)
            size_bytes, event = link.native.poll(messages, wanted, free_bytes, min(left, slice_seconds))
            copied_bytes += size_bytes
            if isinstance(event, End):
                messages.append(_end_message(event))
            elif event is not None:
                link.queue(event)
                if messages and not isinstance(event, Committed):
                    break
            elif not left and not size_bytes:
                break
            elif not slice_seconds and not size_bytes:
                _threads.pause(began, left)

    def _serve(self, owner: object) -> Message | None:
        """Handles the events up to one that the program gets as a message, and then the timers."""
        now, link = time.monotonic(), self._link
        self._has_overrun |= now - self._served > self._config.values["max.poll.interval.ms"] / 1000
        self._served = now
        self._report_missing_topics()
        while event := link.next_event():
            if (message := self._handle(owner, event)) is not None:
                return message
        self._reports.serve(now)
        link.native.allow_take(0 if link.events else SLICE_SECONDS)
        return None

    def _report_missing_topics(self) -> None:
        """librdkafka tells the program once that a subscribed topic does not exist, whereas weir-client only waits for it."""
        link = self._link
        if link.topic_lookup is None:
            return
        try:
            is_done, value = link.native.wait(link.topic_lookup, 0)
        except KafkaException:
            # The connection's failure reaches error_cb.
            link.topic_lookup = None
            return
        if is_done:
            link.topic_lookup = None
            for topic, code, _ in value.topics:
                if code == KafkaError.UNKNOWN_TOPIC_OR_PART:
                    link.queue(Failure("Broker", code, f"Subscribed topic not available: {topic}", False, (topic, None, None)))
        elif value is not None:
            link.queue(value)

    def _handle(self, owner: object, event: Event) -> Message | None:
        if isinstance(event, End):
            return _end_message(event)
        if isinstance(event, Committed):
            self._on_commit(*self.partitions.finish_commit(event))
        elif isinstance(event, Failure):
            return self._failure_message(event)
        elif event.kind == "lost" and self._has_overrun:
            self._has_overrun = False
            self._link.events.appendleft(event)
            reason = f"Application maximum poll interval ({self._config.values['max.poll.interval.ms']}ms) exceeded"
            return Message(value=reason.encode(), error=KafkaError(KafkaError._MAX_POLL_EXCEEDED, reason))
        else:
            self._run_rebalance(owner, event)
        return None

    def _failure_message(self, failure: Failure) -> Message | None:
        error = failure.error()
        if failure.kind == "Closed":
            raise RuntimeError(CLOSED)
        if failure.kind == "Internal":
            raise KafkaException(error)
        if failure.kind in _CONNECTION_FAILURES:
            self._reports.errors.append(error)
            return None
        if error.code() == KafkaError.FENCED_INSTANCE_ID:
            error = KafkaError(KafkaError._FATAL, f"Fatal error: {error.str()}", fatal=True)
        return Message(*failure.place, value=error.str().encode(), error=error)

    def _on_commit(self, error: KafkaError | None, positions: Positions) -> None:
        if callback := self._config.callbacks.get("on_commit"):
            callback(error, [topic_partition(*it) for it in positions])
        elif error is not None and error.code() != KafkaError._NO_OFFSET:
            self._reports.log(WARNING, "COMMITFAIL", f"Offset commit failed: {error.str()}")

    def _run_rebalance(self, owner: object, event: Rebalance) -> None:
        """The group's decision applies unless the callback changes the assignment itself, also if the callback raises."""
        self._rebalance, self._has_reassigned, self._has_joined, self._has_overrun = event, False, True, False
        (self._owned.update if event.kind == "assign" else self._owned.difference_update)(event.keys)
        try:
            # librdkafka runs no callback after a fatal error.
            if (callback := self._callbacks[event.kind]) and not self._link.native.is_fenced():
                callback(owner, [topic_partition(key) for key in event.keys])
        finally:
            if self._link.is_open:
                self._finish_rebalance(event)

    def _finish_rebalance(self, event: Rebalance) -> None:
        try:
            if not self._has_reassigned:
                removed = event.keys if self._config.is_cooperative else list(self.partitions.assigned)
                self._change(removed, [(key, NO_POSITION) for key in event.keys if event.kind == "assign"])
        finally:
            self._rebalance = None
            self._link.native.answer(event.id)
        while self._deferred:
            self._deferred.pop(0)()

    def _change(self, removed: list[Key], added: Positions) -> None:
        try:
            self._commit_automatically(removed)
        finally:
            self.partitions.change(removed, added)

    def _commit_automatically(self, keys: Iterable[Key]) -> None:
        """Waits for the result, because whoever reads these partitions next starts from it, also after a seek backwards."""
        offsets_of = self.partitions.processed if self._interruptions.any_since(self._served) else self.partitions.stored
        if self._config.values["enable.auto.commit"] and not self.is_lost and absolute(positions := offsets_of(keys)):
            error = None
            try:
                self.partitions.commit(positions, self.coordinator_seconds)
            except KafkaException as failed:
                error = failed.args[0]
            self._on_commit(error, positions)

    @property
    def is_lost(self) -> bool:
        return (self._rebalance is not None and self._rebalance.kind == "lost") or self._link.native.has_lost_partitions()

    def commit_obstacle(self, commits_stored: bool) -> Failure | None:
        """Why librdkafka would not send a commit. It sends given offsets even if their partitions are lost."""
        if self._link.native.is_fenced():
            return Failure("Fenced", None, "another consumer joined with the same group.instance.id", False, (None, None, None))
        if commits_stored and self.partitions.assigned and self.is_lost:
            return Failure("Lost", None, "the consumer is no longer a member of its group; poll to join again", False, (None, None, None))
        return None

    def reassign(self, removed: list[Key], added: Positions, is_incremental: bool) -> None:
        """A change that the program asks for."""
        action = "Failed to set assignment"
        if self._has_joined and not self._is_closing and is_incremental != self._config.is_cooperative:
            methods = "assign() when rebalance protocol type is EAGER" if is_incremental else "incremental_assign() or incremental_unassign()"
            raise exception(KafkaError._STATE, action, f"changes to the current assignment must be made using {methods}")
        assigned, keys = self.partitions.assigned, [key for key, _ in added]
        if len(set(keys)) < len(keys):
            raise exception(KafkaError._INVALID_ARG, action, "a partition is named twice")
        if is_incremental and any(key in assigned for key in keys):
            raise exception(KafkaError._CONFLICT, action, "a partition is already part of the current assignment")
        if any(key not in assigned for key in removed):
            raise exception(KafkaError._INVALID_ARG, action, "a partition is not in the current assignment")
        self._change(removed, added)
        self._has_reassigned = True

    def subscribe(self, topics: list[str], callbacks: dict[str, Callable[..., Any] | None]) -> None:
        if not topics or "" in topics or len(set(topics)) < len(topics):
            raise exception(KafkaError._INVALID_ARG, "Failed to set subscription", "it needs at least one topic, and each only once")
        if self._deferred:
            self._deferred.append(lambda: self.subscribe(topics, callbacks))
            return
        if not self._is_subscribed:
            self._change(list(self.partitions.assigned), [])
        if any(topic.startswith("^") for topic in topics):
            # weir-client matches the whole name. librdkafka does so only under the consumer protocol, and otherwise searches it.
            form = "(?:{})" if self._config.values["group.protocol"] == "consumer" else ".*(?:{}).*"
            self._link.native.subscribe_pattern("|".join(form.format(it) if it.startswith("^") else re.escape(it) for it in topics))
            dropped = set[Key]()
        else:
            self._link.native.subscribe(topics)
            dropped = {key for key in self._owned if key[0] not in topics}
        # The group revokes them only after a request, and the program expects none of their records meanwhile.
        self.partitions.hold(dropped, self._owned - dropped)
        self._is_subscribed, self._callbacks = True, callbacks
        self._link.topic_lookup = self._link.native.cluster([it for it in topics if not it.startswith("^")], -1)

    def unsubscribe(self, owner: object) -> None:
        if self._rebalance:
            self._deferred.append(lambda: self.unsubscribe(owner))
        elif self._is_subscribed:
            self._leave(owner, self._link.native.unsubscribe)

    def close(self, owner: object) -> None:
        if self._is_closing or not self._link.is_open:
            return
        if self._rebalance:
            self._deferred.append(lambda: self.close(owner))
            return
        self._is_closing = True
        try:
            self._leave(owner, lambda: self._link.native.close(self.coordinator_seconds))
            self._reports.flush_log()
        finally:
            self._stop_commits()
            if self._stop_oauth:
                self._stop_oauth()
            self._link.release()

    def _leave(self, owner: object, start: Callable[[], _native.Request[None]]) -> None:
        """Runs the callbacks that leaving the group causes. The first exception of one is raised once the consumer has left."""
        link, raised = self._link, list[Exception]()

        def handle_events() -> None:
            while event := link.next_event():
                try:
                    if isinstance(event, Rebalance):
                        self._run_rebalance(owner, event)
                    elif isinstance(event, Committed):
                        self._handle(owner, event)
                except Exception as error:  # noqa: BLE001
                    raised.append(error)

        link.topic_lookup = None
        # This is decided first, because the exception of a callback says nothing about the messages.
        if not self._interruptions.any_since(self._served):
            link.native.finish_messages()
        handle_events()
        try:
            if not self._owned:
                # No revocation will commit these.
                self._commit_automatically(self.partitions.assigned)
        except Exception as error:  # noqa: BLE001
            raised.append(error)
        self._is_subscribed, request, is_done = False, start(), False
        began = time.monotonic()
        while not is_done:
            try:
                is_done, event = link.wait_briefly(request, began)
            except KafkaException as failed:
                self._reports.log(WARNING, "LEAVE", f"Leaving the group failed: {failed.args[0].str()}")
                is_done, event = True, None
            if event is not None:
                link.queue(event)
            handle_events()
        self._has_joined, self._owned, self.partitions.assigned = False, set(), {}
        if raised:
            raise raised[0]


def _repeat(method: weakref.WeakMethod[Callable[[], None]], seconds: float, stopped: _threads.Flag) -> None:
    while not stopped.wait(seconds) and (call := method()):
        call()
        del call


def _end_message(end: End) -> Message:
    reason = f"Fetch reached end of partition at offset {end.offset}"
    return Message(*end.key, end.offset, value=reason.encode(), error=KafkaError(KafkaError._PARTITION_EOF, reason))
