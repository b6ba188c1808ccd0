"""The speed gates of `run.py --check`: least ratios to a peer that is measured in the same run."""

import statistics
from collections.abc import Mapping
from typing import NamedTuple


class Gate(NamedTuple):
    name: str
    peer: str
    least: float
    goal: float | None = None


FULL_SPEED = Gate("produce at full speed, per CPU-second", "bare server", 0.85)
PACED = Gate("paced produce, per CPU-second", "bare server", 0.75, goal=0.9)
COMPRESSED = {codec: Gate(f"{codec} produce, per CPU-second", "warm Kafka", 1.5, goal=3) for codec in ("lz4", "zstd")}
FETCH = Gate("fetch, per second", "sendfile loop", 0.8, goal=1)
FETCH_CPU = Gate("fetch, per CPU-second", "warm Kafka", 1, goal=3)
UNCACHED_CPU = Gate("uncached fetch, per CPU-second", "warm Kafka", 1, goal=3)
UNCACHED_RATE = Gate("uncached fetch, per second", "warm Kafka", 1)
CONSUME_CPU = Gate("librdkafka's fetch, per CPU-second", "warm Kafka", 1, goal=3)
CONSUME_RATE = Gate("librdkafka's fetch, per second", "warm Kafka", 1)
NO_REGRESSION = 0.95


def against_earlier(load: str) -> Gate:
    return Gate(f"{load}, per CPU-second", "earlier build", NO_REGRESSION)


def of(load: Mapping[str, object]) -> Gate:
    """The gate that a produce load counts towards."""
    return COMPRESSED[str(load["codec"])] if "codec" in load else PACED if "rate" in load else FULL_SPEED


def judge(measured: list[tuple[Gate, list[float]]]) -> tuple[list[list[str]], bool]:
    """From the ratios of each load: a table, and whether a gate is missed. A gate takes the geometric mean of its loads' medians."""
    rows, missed = [["gate", "peer", "loads", "weir × peer", "at least", "result"]], False
    for gate in dict.fromkeys([FULL_SPEED, PACED, *COMPRESSED.values(), *(it for it, _ in measured)]):
        ratio, result = "-", "not measured"
        if medians := [statistics.median(ratios) for it, ratios in measured if it == gate and ratios]:
            mean = statistics.geometric_mean(medians)
            missed |= mean < gate.least
            ratio, result = f"{mean:.2f}", "MISSED" if mean < gate.least else "holds"
            if gate.goal:
                result += f"; goal of {gate.goal} {'met' if mean >= gate.goal else 'not met'}"
        rows.append([gate.name, gate.peer, str(len(medians)), ratio, str(gate.least), result])
    return rows, missed
