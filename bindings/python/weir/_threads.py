"""Threads and waits that also work under gevent and eventlet, which turn the threads of the `threading` module into greenlets."""

import importlib
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

# The bounds of a greenlet's pause between two checks. It grows with the wait, so that an idle consumer costs little.
_MIN_PAUSE_SECONDS, _MAX_PAUSE_SECONDS = 0.001, 0.02


def _is_patched(module: str) -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def _has_eventlet_threads() -> bool:
    patcher = sys.modules.get("eventlet.patcher")
    return patcher is not None and bool(patcher.is_monkey_patched("thread"))


def _original(name: str) -> Any:
    """An attribute of `_thread` as it was before it was patched."""
    if _has_eventlet_threads():
        return getattr(sys.modules["eventlet.patcher"].original("_thread"), name)
    if _is_patched("_thread"):
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    return getattr(importlib.import_module("_thread"), name)


def start(name: str, run: Callable[[], None]) -> None:
    """Starts a daemon thread of the operating system, which runs even if the program never yields."""
    if _is_patched("_thread") or _has_eventlet_threads():
        _original("start_new_thread")(run, ())
    else:
        threading.Thread(target=run, name=name, daemon=True).start()


def reentrant_lock() -> Any:
    """A lock between threads. A greenlet must not yield while it holds it."""
    return _original("RLock")()


def is_cooperative() -> bool:
    """Whether other greenlets may be waiting for this thread."""
    gevent = sys.modules.get("gevent")
    return gevent is not None and (_is_patched("socket") or _is_patched("time") or isinstance(gevent.getcurrent(), gevent.Greenlet))


def pause(waiting_since: float, most_seconds: float) -> None:
    """Lets the other greenlets run."""
    seconds = min(max((time.monotonic() - waiting_since) / 8, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)
    sys.modules["gevent"].sleep(min(seconds, most_seconds))


class Flag:
    """Like `threading.Event`, for one waiting thread."""

    def __init__(self) -> None:
        self.is_set = False
        self._lock = _original("allocate_lock")()
        self._lock.acquire()

    def set(self) -> None:
        was_set, self.is_set = self.is_set, True
        if not was_set:
            self._lock.release()

    def wait(self, seconds: float) -> bool:
        """Blocks the whole thread."""
        return self.is_set or bool(self._lock.acquire(timeout=seconds))

    def wait_cooperatively(self, seconds: float) -> bool:
        began = time.monotonic()
        if not is_cooperative():
            return self.wait(seconds)
        while not self.is_set and time.monotonic() < began + seconds:
            pause(began, seconds)
        return self.is_set
