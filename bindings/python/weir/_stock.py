"""confluent-kafka's own Consumer: converts the subclasses that exist already."""

import contextlib

from weir import _escapes
from weir._consumer import Consumer


def take_over(stock: type) -> None:
    """Puts weir's consumer before `stock` in the bases of each subclass, such as that of OpenTelemetry's instrumentation.

    A class that has instances is left alone, because these have librdkafka's state only.
    """
    in_use = _escapes.watch(stock)
    subclasses: list[type] = stock.__subclasses__()
    for subclass in subclasses:
        # weir's consumer keeps its state in the instance's dictionary.
        if subclass.__dictoffset__ and not any(issubclass(it, subclass) for it in in_use):
            index = subclass.__bases__.index(stock)
            with contextlib.suppress(TypeError):
                subclass.__bases__ = (*subclass.__bases__[:index], Consumer, *subclass.__bases__[index:])
