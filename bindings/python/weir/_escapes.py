"""Reports the consumers that escape the memory limit.

Invariant: after `watch`, this code runs only in such a consumer's constructor, in the import of its package, and at exit.
A hook of the whole interpreter would slow down unrelated code, and one of the collector also loses the exceptions of signal handlers.
"""

import atexit
import contextlib
import functools
import gc
import inspect
import itertools
import os
import sys
from importlib import machinery
from types import ModuleType
from typing import Any

from weir._consumer import Consumer

# The modules and names of the consumers that weir never replaces.
_OTHERS = {"confluent_kafka.cimpl": "ShareConsumer", "kafka.consumer.group": "KafkaConsumer", "aiokafka.consumer.consumer": "AIOKafkaConsumer"}
_OTHER_REASON = "weir cannot replace"
_STOCK_REASON = "is confluent-kafka's own; call weir.install() before confluent_kafka is imported"
# CPython's Py_TPFLAGS_IMMUTABLETYPE, and the number of words between a type's object header and its tp_flags.
_IMMUTABLE, _WORDS_BEFORE_FLAGS = 1 << 8, 19

_WRAPPED: set[type] = set()
_REPORTED: set[type] = set()


def watch(stock: type) -> set[type]:
    """Reports the consumers that exist and returns their classes. Later ones are reported when they are created."""
    types, in_use = _types_of_all_objects(), set()
    for base, reason in {stock: _STOCK_REASON, **dict.fromkeys(_imported_others(), _OTHER_REASON)}.items():
        _wrap_constructor(base, reason)
        for it in set(filter(functools.partial(type.__subclasscheck__, base), types)):
            if not issubclass(it, Consumer):
                in_use.add(it)
                _report(it, reason)
    for module in _OTHERS.keys() - sys.modules.keys():
        _watch_import(module)
    atexit.register(_report_unwrapped)
    return in_use


def _types_of_all_objects() -> list[type]:
    """The list of objects lives only within one call of C code, so no other thread runs while it refers to that thread's
    unfinished tuples, which could then not be resized. `isinstance` would load a lazy proxy."""
    return list(map(type, itertools.chain.from_iterable(map(gc.get_objects, [None]))))


def _imported_others() -> list[type]:
    found = (getattr(sys.modules.get(module), name, None) for module, name in _OTHERS.items())
    return [it for it in found if isinstance(it, type)]


def _wrap_constructor(base: Any, reason: str) -> None:
    if base in _WRAPPED:
        return
    original = base.__init__

    @functools.wraps(original)
    def constructor(self: object, /, *arguments: object, **keywords: object) -> None:
        original(self, *arguments, **keywords)
        if not isinstance(self, Consumer):
            _report(type(self), reason)

    if not base.__flags__ & _IMMUTABLE:
        # `inspect.getfullargspec` does not look behind a wrapper.
        vars(constructor)["__signature__"] = inspect.signature(original)
        base.__init__ = constructor
    elif not _set_native_constructor(base, constructor):
        _write(f"this interpreter cannot report consumers of the class {base.__module__}.{base.__qualname__}, which have no memory limit")
    _WRAPPED.add(base)


def _set_native_constructor(base: Any, constructor: object) -> bool:
    """A class that is written in C refuses assignments, and a subclass would miss the references that the program already has.
    This function lifts that refusal for one assignment. It changes nothing unless the flags are where it expects them."""
    try:
        import ctypes
    except ImportError:
        return False
    flags = ctypes.c_ulong.from_address(id(base) + object.__basicsize__ + _WORDS_BEFORE_FLAGS * ctypes.sizeof(ctypes.c_void_p))
    if flags.value != base.__flags__:
        return False
    flags.value &= ~_IMMUTABLE
    try:
        base.__init__ = constructor
    finally:
        flags.value |= _IMMUTABLE
    return True


class _WrappingLoader(machinery.SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for it in _imported_others():
            _wrap_constructor(it, _OTHER_REASON)


def _watch_import(module: str) -> None:
    """Gives the module's directory a finder of its own, which no import from another directory uses. It imports nothing."""
    package, *inner, _ = module.split(".")
    spec = machinery.PathFinder.find_spec(package)
    for location in (spec.submodule_search_locations or []) if spec else []:
        if os.path.isdir(directory := os.path.join(location, *inner)):
            sys.path_importer_cache[directory] = machinery.FileFinder(
                directory, (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES), (_WrappingLoader, machinery.SOURCE_SUFFIXES),
                (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES))


def _report_unwrapped() -> None:
    """Covers a library from an archive, or from a directory that the program has added to its path."""
    for it in set(_imported_others()) - _WRAPPED:
        _report(it, "the program has imported and weir cannot replace")


def _report(kind: type, reason: str) -> None:
    if kind not in _REPORTED:
        _REPORTED.add(kind)
        _write(f"no memory limit applies to a consumer of the class {kind.__module__}.{kind.__qualname__}, which {reason}")


def _write(line: str) -> None:
    # The program may have closed or replaced sys.stderr.
    with contextlib.suppress(OSError):
        os.write(2, f"weir: {line}\n".encode())
