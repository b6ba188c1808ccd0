"""Puts weir's consumer in the place of confluent-kafka's."""

import multiprocessing.spawn
import sys
import types
from typing import Any

from confluent_kafka import cimpl

from weir import _config, _memory, _stock
from weir._consumer import Consumer

_STOCK = cimpl.Consumer


def install(*, buffer_memory: int | str | None = None, memory: int | str | None = None) -> None:
    """Makes `confluent_kafka.Consumer`, and the classes built on it, weir's consumer in this process and its multiprocessing children.

    `memory` limits all later consumers of a process together; an invalid size raises ValueError.
    `buffer_memory` applies to each consumer whose configuration has no `buffer.memory`. Call this before the program creates a
    consumer: one that exists already has no limit, which is reported on standard error.
    """
    if memory is not None:
        _memory.set_limit(memory)
    if buffer_memory is not None:
        _config.DEFAULTS["buffer.memory"] = str(buffer_memory)
    if cimpl.Consumer is not _STOCK:
        return
    _rebind(_STOCK, Consumer)
    _stock.take_over(_STOCK)
    _install_in_children()


def _rebind(stock: type, replacement: type) -> None:
    """Also reaches the modules that have already run `from confluent_kafka import Consumer`."""
    for module in list(sys.modules.values()):
        if issubclass(type(module), types.ModuleType):
            # Plain attribute access would load a lazy module.
            names = object.__getattribute__(module, "__dict__")
            if names is not globals():
                names.update({name: replacement for name, value in list(names.items()) if value is stock})


class _InstallWhenUnpickled:
    def __reduce__(self) -> tuple[Any, ...]:
        return _install_with, (_config.DEFAULTS.get("buffer.memory"), _memory.limit())


def _install_with(buffer_memory: str | None, memory: str | None) -> None:
    install(buffer_memory=buffer_memory, memory=memory)


def _install_in_children() -> None:
    """A child that is not forked starts a new interpreter, which unpickles this data before it imports the program."""
    stock = multiprocessing.spawn.get_preparation_data

    def get_preparation_data(name: str) -> dict[str, Any]:
        return {**stock(name), "weir": _InstallWhenUnpickled()}

    multiprocessing.spawn.get_preparation_data = get_preparation_data
