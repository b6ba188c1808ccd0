"""Finds out whether an exception has interrupted the work on the latest messages, even if the program has caught it since."""

import sys
import time
from types import CodeType, FrameType

# The ids of `sys.monitoring` that no kind of tool has reserved.
_TOOLS = (3, 4)
# When each function that calls a consumer has last caught an exception. A code object's hash is slow, so its id is the key.
_caught: dict[int, float] = {}


def _note(code: CodeType, _offset: int, _exception: BaseException) -> None:
    if id(code) in _caught:
        _caught[id(code)] = time.monotonic()


def _start_monitoring() -> None:
    for tool in [it for it in _TOOLS if sys.monitoring.get_tool(it) is None][:1]:
        sys.monitoring.use_tool_id(tool, "weir")
        sys.monitoring.register_callback(tool, sys.monitoring.events.EXCEPTION_HANDLED, _note)
        sys.monitoring.set_events(tool, sys.monitoring.events.EXCEPTION_HANDLED)


class Interruptions:
    """An exception that interrupts the work on a message reaches one of the functions that were waiting for that message."""

    def __init__(self) -> None:
        self._callers: list[CodeType] = []

    def watch(self, frame: FrameType | None) -> None:
        """`frame` is the program's call of the consumer."""
        if frame is None or (self._callers and self._callers[0] is frame.f_code):
            return
        if not _caught:
            _start_monitoring()
        self._callers = []
        while frame:
            self._callers.append(frame.f_code)
            _caught.setdefault(id(frame.f_code), 0)
            frame = frame.f_back

    def any_since(self, seconds: float) -> bool:
        """Also true in `except`, in `finally` and `__exit__` during an exception, and in an `atexit` handler after a crash."""
        return sys.exception() is not None or hasattr(sys, "last_exc") or any(_caught[id(it)] > seconds for it in self._callers)
