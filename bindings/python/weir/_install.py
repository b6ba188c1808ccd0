"""Puts weir's consumer in the place of confluent-kafka's."""

import importlib
import multiprocessing.spawn
import sys
import types
import warnings
from typing import Any

from confluent_kafka import cimpl

from weir import _config, _memory
from weir._consumer import Consumer

_STOCK = cimpl.Consumer
# The modules of confluent-kafka that derive a class from its Consumer.
_SUBCLASSES = {"confluent_kafka.deserializing_consumer": "DeserializingConsumer", "confluent_kafka.avro": "AvroConsumer"}


def install(*, buffer_memory: int | str | None = None, memory: int | str | None = None) -> None:
    """Makes `confluent_kafka.Consumer`, and the classes built on it, weir's consumer in this process and its multiprocessing children.

    `memory` limits all later consumers of a process together; an invalid size raises ValueError.
    `buffer_memory` applies to each consumer whose configuration has no `buffer.memory`. Call this before the program defines its own
    subclasses: one that exists already keeps the stock consumer, and causes a RuntimeWarning.
    """
    if memory is not None:
        _memory.set_limit(memory)
    if buffer_memory is not None:
        _config.DEFAULTS["buffer.memory"] = str(buffer_memory)
    if cimpl.Consumer is not _STOCK:
        return
    _rebind(_STOCK, Consumer)
    for module_name, class_name in _SUBCLASSES.items():
        if module := sys.modules.get(module_name):
            stock = getattr(module, class_name)
            _rebind(stock, getattr(importlib.reload(module), class_name))
    _install_in_children()
    for subclass in _foreign_subclasses(_STOCK):
        warnings.warn(f"{subclass} was defined before weir.install() and keeps the stock consumer", RuntimeWarning, stacklevel=2)


def _rebind(stock: type, replacement: type) -> None:
    """Also reaches the modules that have already run `from confluent_kafka import Consumer`."""
    for module in list(sys.modules.values()):
        if issubclass(type(module), types.ModuleType):
            # Plain attribute access would load a lazy module.
            names = object.__getattribute__(module, "__dict__")
            if names is not globals():
                names.update({name: replacement for name, value in list(names.items()) if value is stock})


def _foreign_subclasses(base: type) -> list[str]:
    found = []
    subclasses: list[type] = base.__subclasses__()
    for subclass in subclasses:
        if subclass.__module__ not in _SUBCLASSES:
            found.append(f"{subclass.__module__}.{subclass.__qualname__}")
        found += _foreign_subclasses(subclass)
    return found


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
