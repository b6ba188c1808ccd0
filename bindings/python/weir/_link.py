"""The native consumer, with the waits for its requests and the events that have yet to be handled."""

import ctypes
import math
import os
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, cast

from confluent_kafka import KafkaError, KafkaException

from weir import _memory, _native, _threads
from weir._config import Config
from weir._types import Cluster, Event, exception

# Python handles a signal between native calls, so none of them blocks for longer.
SLICE_SECONDS = 0.1
CLOSED = "Consumer closed"

_LOGIN_PAUSE_SECONDS = 0.5
_LINKS: weakref.WeakSet[Link] = weakref.WeakSet()


def _nothing() -> None:
    return None


class Link:
    def __init__(self, config: Config) -> None:
        native = _memory.open_consumer(config)
        self._native: _native.Consumer | None = native
        self._why_unusable = CLOSED
        self.take: Callable[[], _native.Message | Event | None] = native.take
        self.events: deque[Event] = deque()
        self.probe: _native.Request[Cluster] | None = None
        self.topic_lookup: _native.Request[Cluster] | None = None
        _LINKS.add(self)

    @property
    def is_open(self) -> bool:
        return self._native is not None

    @property
    def native(self) -> _native.Consumer:
        if (native := self._native) is None:
            raise RuntimeError(self._why_unusable)
        return native

    def queue(self, event: Event) -> None:
        """Makes the next poll handle `event` before it returns a record."""
        self.events.append(event)
        self.native.allow_take(0)

    def next_event(self) -> Event | None:
        try:
            return self.events.popleft()
        except IndexError:
            return None

    def wait_briefly(self, request: _native.Request[Any], waiting_since: float) -> tuple[bool, Any]:
        """Like the native `wait`, for one slice. Under gevent, the other greenlets run meanwhile."""
        if not _threads.is_cooperative():
            return self.native.wait(request, SLICE_SECONDS)
        _threads.pause(waiting_since, SLICE_SECONDS)
        return self.native.wait(request, 0)

    def wait[T](self, request: _native.Request[T]) -> T:
        began = time.monotonic()
        while True:
            is_done, value = self.wait_briefly(request, began)
            if is_done:
                return cast(T, value)
            if value is not None:
                self.queue(value)

    def look_up[T](self, start: Callable[[float], _native.Request[T]], seconds: float) -> T:
        """As in librdkafka, a refused login does not end a lookup before its timeout. Negative `seconds` mean no limit."""
        deadline = time.monotonic() + seconds if seconds >= 0 else math.inf
        while True:
            try:
                return self.wait(start(seconds))
            except KafkaException as failed:
                if (error := failed.args[0]).code() not in (KafkaError._AUTHENTICATION, KafkaError._SSL):
                    raise
            time.sleep(max(min(deadline - time.monotonic(), _LOGIN_PAUSE_SECONDS), 0))
            if seconds >= 0 and (seconds := deadline - time.monotonic()) <= 0:
                raise exception(KafkaError._TIMED_OUT, "No broker accepts the login", error.str())

    def release(self) -> None:
        self._native, self.take, self.probe, self.topic_lookup = None, _nothing, None, None

    def abandon(self) -> None:
        """A forked child lacks the consumer's thread, which may have held locks. Its objects must be neither used nor freed."""
        if self._native is not None:
            ctypes.pythonapi.Py_IncRef(ctypes.py_object((self._native, self.probe, self.topic_lookup)))
            self._why_unusable = "Consumer was created before fork(): create another one in this process"
            self.release()


def _abandon_all() -> None:
    for link in _LINKS:
        link.abandon()


os.register_at_fork(after_in_child=_abandon_all)
