"""Compares the result of a day on weir with those on Kafka. Each function returns what misses its gate."""

from dataclasses import dataclass, field

from ordinary.plan import Day

MAX_BUDGET_SHARE, MIN_SAMPLES = 0.5, 100
LATENCY_MARGINS_MS = {"median": 2, "p99": 50}
# The counts that are 0 even on a busy machine: on any day, and on a day whose brokers and leaders stay in place.
ALWAYS_ZERO = ("dropped packets", "lost records", "duplicates, java", "produce errors")
ZERO_IN_PLACE = ("commit errors", "poll errors", "duplicates, librdkafka", "duplicates, light", "disconnections, light")


@dataclass
class Result:
    """A count that is missing is 0. `errors` and `warnings` only explain the counts."""

    counts: dict[str, int]
    limits: dict[str, int] = field(default_factory=dict)
    latencies_ms: dict[str, dict[str, float]] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)
    warnings: dict[str, int] = field(default_factory=dict)
    records: int = 0
    budget_share: float = 0


def is_gated(ours: Result) -> bool:
    """Limits may act on a day that needs much memory, but no day may lose records."""
    return ours.budget_share < MAX_BUDGET_SHARE or ours.counts.get("lost records", 0) > 0


def limits(ours: Result) -> list[str]:
    return [f"a limit acted: {name}: {count}" for name, count in ours.limits.items()]


def counts(ours: Result, kafka: list[Result]) -> list[str]:
    """A count may exceed the higher of Kafka's by as much as Kafka's runs differ."""
    missed = []
    for name, count in ours.counts.items():
        theirs = [it.counts.get(name, 0) for it in kafka]
        if count - max(theirs) > max(theirs) - min(theirs):
            missed.append(f"{name}: {count}, on Kafka {' and '.join(map(str, theirs))}")
    return missed


def counts_alone(ours: Result, day: Day) -> list[str]:
    is_in_place = day.brokers == 1 and all(it.name != "restart" for it in day.events)
    return [f"{name}: {count}" for name, count in ours.counts.items() if name in ALWAYS_ZERO or is_in_place and name in ZERO_IN_PLACE]


def latencies(ours: Result, kafka: Result) -> list[str]:
    return [f"{quantile} of {name}: {it[quantile]:.1f} ms, on Kafka {theirs[quantile]:.1f} ms"
            for name, it in ours.latencies_ms.items() if (theirs := kafka.latencies_ms.get(name)) and theirs["samples"] >= MIN_SAMPLES
            for quantile, margin_ms in LATENCY_MARGINS_MS.items() if it[quantile] > theirs[quantile] + margin_ms]
