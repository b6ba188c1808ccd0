"""What a row of the benchmark consists of."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from featured.server import KAFKA, Server, Settings, default_settings
from paired import Gate, Turn

BROKER_GATE, SENDFILE_GATE = Gate(1.3, goal=2), Gate(1, goal=2)

# Prepares one input on a broker, yields its turn, and then cleans up. The turn's figure "rate" is operations per CPU-second.
Load = Callable[[Server, int], Iterator[Turn]]


class Row(NamedTuple):
    name: str
    # What the rate counts.
    operation: str
    # Describes an input, whose size takes the place of the braces.
    label: str
    sizes: tuple[int, int]
    load: Load
    gate: Gate = BROKER_GATE
    settings: Settings = default_settings
    peer: str = KAFKA
    # The load of a peer that is a client. It runs on weir's broker.
    peer_load: Load | None = None
    # False if every turn has a new process.
    can_warm_up: bool = True

    def title(self, size: int) -> str:
        return f"{self.name}, {self.label.format(size)}"
