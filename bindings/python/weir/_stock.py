"""confluent-kafka's own Consumer: converts the subclasses that exist already, and reports the consumers that escape the limit."""

import atexit
import contextlib
import gc
import os
import sys
from collections.abc import Iterable
from functools import partial

from weir._consumer import Consumer

_REPORTED: set[type] = set()
# The modules and names of the consumers that weir never replaces.
_OTHERS = [("confluent_kafka.cimpl", "ShareConsumer"), ("kafka.consumer.group", "KafkaConsumer"), ("aiokafka.consumer.consumer", "AIOKafkaConsumer")]


def take_over(stock: type) -> None:
    """Puts weir's consumer before `stock` in the bases of each subclass, such as that of OpenTelemetry's instrumentation.

    A class that has instances is left alone, because these have librdkafka's state only.
    """
    in_use = _escaping_classes(stock, gc.get_objects())
    subclasses: list[type] = stock.__subclasses__()
    for subclass in subclasses:
        # weir's consumer keeps its state in the instance's dictionary.
        if subclass.__dictoffset__ and not any(issubclass(it, subclass) for it in in_use):
            index = subclass.__bases__.index(stock)
            with contextlib.suppress(TypeError):
                subclass.__bases__ = (*subclass.__bases__[:index], Consumer, *subclass.__bases__[index:])
    _report(in_use, stock)

    # The stock class cannot be hooked, but each new instance is in the collector's youngest generation until its next run.
    def check_new_objects(phase: str = "start", _: object = None) -> None:
        if phase == "start":
            _report(_escaping_classes(stock, gc.get_objects(0)), stock)

    gc.callbacks.append(check_new_objects)
    atexit.register(check_new_objects)
    atexit.register(gc.callbacks.remove, check_new_objects)


def _escaping_classes(stock: type, objects: Iterable[object]) -> set[type]:
    """It asks for the objects' types, because `isinstance` would load a lazy proxy."""
    others = (getattr(sys.modules.get(module), name, None) for module, name in _OTHERS)
    bases, types = [stock, *(it for it in others if isinstance(it, type))], list(map(type, objects))
    return {it for base in bases for it in filter(partial(type.__subclasscheck__, base), types) if not issubclass(it, Consumer)}


def _report(classes: set[type], stock: type) -> None:
    for it in classes - _REPORTED:
        _REPORTED.add(it)
        reason = ("is confluent-kafka's own; call weir.install() before confluent_kafka is imported" if issubclass(it, stock)
                  else "weir cannot replace")
        line = f"weir: no memory limit applies to a consumer of the class {it.__module__}.{it.__qualname__}, which {reason}\n"
        # A collection may begin inside a write to sys.stderr, which is not reentrant.
        with contextlib.suppress(OSError):
            os.write(2, line.encode())
