"""The memory limit and the threads that the consumers of this process share."""

import logging
import os
import sys
from typing import Any

from confluent_kafka import cimpl

from weir import _config, _native


class _Shared:
    def __init__(self, size: str | None) -> None:
        self.size, self.process, self.is_announced = size, _native.Process(size), False


_shared = _Shared(None)


def limit() -> str | None:
    """The limit as it was given."""
    return _shared.size


def set_limit(size: int | str) -> None:
    """Applies to the consumers that are created from now on. Raises ValueError for an invalid size."""
    global _shared
    if str(size) != _shared.size:
        former, _shared = _shared, _Shared(str(size))
        if count := former.process.counters()["consumers"]:
            print(f"weir: the memory limit {size} does not apply to the consumers that exist already ({count})", file=sys.stderr)


def status() -> dict[str, Any]:
    """Tells whether weir's consumer is in use in this process, and what its consumers take.

    `installed` is whether it has replaced `confluent_kafka.Consumer`, and `consumers` counts those that are open. `limit_bytes` is the
    limit for all of them, or None. `used_bytes`, `peak_bytes` and `waiters` describe that limit, and are 0 without one.
    """
    counters = _shared.process.counters()
    return {"installed": cimpl.Consumer.__module__.startswith("weir."), **counters, "limit_bytes": counters["limit_bytes"] or None}


def open_consumer(config: _config.Config) -> _native.Consumer:
    shared, values = _shared, config.values
    native = _native.Consumer(shared.process, list(config.properties.items()), values["enable.partition.eof"],
                              "oauth_cb" in config.callbacks, bool(values["debug"]))
    if "buffer.memory" not in config.properties:
        native.limit_prefetch(*_stock_prefetch(values))
    if not shared.is_announced:
        shared.is_announced = True
        _announce(native.counters()["limit_bytes"], shared.process.counters()["limit_bytes"])
    return native


def _stock_prefetch(values: dict[str, Any]) -> tuple[bool, int]:
    """librdkafka stops fetching at either of its two limits, and takes more than 200 bytes for each queued message."""
    size_bytes = min(values["queued.max.messages.kbytes"] * 1000, values["queued.min.messages"] * 200)
    return size_bytes < values["max.partition.fetch.bytes"], size_bytes


def _announce(buffer_bytes: int, limit_bytes: int) -> None:
    """A program that has a limit and has not set up logging gets the line on standard error."""
    line = f"Using weir's consumer with buffer.memory={buffer_bytes}" + f", within {limit_bytes} bytes for all consumers" * bool(limit_bytes)
    logger = logging.getLogger("weir")
    if (limit_bytes or "buffer.memory" in _config.DEFAULTS) and not logger.hasHandlers():
        print(f"weir: {line}", file=sys.stderr)
    else:
        logger.info(line)


def _start_afresh() -> None:
    """A forked child has neither the parent's threads nor its consumers."""
    global _shared
    _shared = _Shared(_shared.size)


os.register_at_fork(after_in_child=_start_afresh)
