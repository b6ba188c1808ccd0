"""Compares the results of an overloaded day with those on Kafka."""

import re
from dataclasses import dataclass, field

from overloaded.plan import Day
from overloaded.rounds import MIB

PLAIN, QUEUED, AGENT = "kafka", "queued", "agent"
# The agent's options in the search for harm.
AGENT_OPTIONS = {"default": "", "auto": "memory=auto"}
MIN_BYTES_RATIO, MIN_BYSTANDER_RATIO = 0.85, 0.9
SERVED = "served"


@dataclass
class Result:
    """`counts` has the senders' counts by topic. `out_of_memory` includes the errors that the agent has caught in a full heap."""

    counts: dict[str, dict[str, int]]
    out_of_memory: int = 0
    log: str = ""
    # The broker's CPU time during the load. It is 0 if that is unknown, because the broker may have exited.
    cpu_s: float = 0
    # Allocations that the agent has caught in a heap with enough free bytes. Before Java 21, G1 cannot make a gap for a large array.
    without_gap: int = 0

    def acknowledged(self, topic: str) -> int:
        return self.counts[topic].get("acknowledged", 0)

    def load_bytes(self, day: Day) -> int:
        return sum(self.acknowledged(it.topic) * it.size_bytes for it in day.load)

    def total(self, name: str) -> int:
        return sum(it.get(name, 0) for it in self.counts.values())


def had_room(day: Day, gc_log: str) -> bool:
    """Whether the log has full collections, and each has left twice the day's largest request free."""
    live_mib = [int(it) for it in re.findall(r"Pause Full .*->(\d+)M", gc_log)]
    return bool(live_mib) and (day.heap_mib - max(live_mib)) * MIB >= 2 * max(it.size_bytes for it in day.load + day.bystanders)


def cpu_ratio(ours: Result, plain: Result) -> float | None:
    """None unless both times are known, and plain Kafka has acknowledged every attempt."""
    is_comparable = ours.cpu_s and plain.cpu_s and all(set(it) == {"acknowledged"} for it in plain.counts.values())
    return ours.cpu_s / plain.cpu_s if is_comparable else None


def misses(day: Day, ours: Result, plain: Result, queued: Result) -> list[str]:
    missed = [f"{ours.out_of_memory} OutOfMemoryErrors"] if ours.out_of_memory else []
    if ours.load_bytes(day) < MIN_BYTES_RATIO * queued.load_bytes(day):
        missed.append(f"acknowledged {ours.load_bytes(day) / queued.load_bytes(day):.2f} × the bytes of queued.max.request.bytes")
    for topic in (it.topic for it in day.bystanders):
        if ours.acknowledged(topic) < MIN_BYSTANDER_RATIO * (best := max(it.acknowledged(topic) for it in (plain, queued))):
            missed.append(f"{topic}: {ours.acknowledged(topic)} records, on Kafka {best}")
    if not day.is_short and ours.counts != plain.counts:
        missed.append(f"the pool is not short, but the counts are {ours.counts}, on Kafka {plain.counts}")
    return missed


@dataclass
class Service:
    """What a broker made of a day's rounds. Each case that it has reached has an outcome, which is SERVED or says what has failed."""

    outcomes: dict[str, str] = field(default_factory=dict)
    # By case: what a consumer reads, or what a response lists.
    records: dict[str, str] = field(default_factory=dict)
    # The rest is evidence, and no part of the verdict.
    seconds: dict[str, float] = field(default_factory=dict)
    retries: dict[str, dict[str, int]] = field(default_factory=dict)
    # By the JVM's name of their cause. The run itself inspects the heap twice.
    full_collections: dict[str, int] = field(default_factory=dict)
    state_share: float = 0
    cpu_s: float = 0
    log: str = ""

    def served(self) -> list[str]:
        return [case for case, outcome in self.outcomes.items() if outcome == SERVED]


def harms(ours: Service, plain: Service) -> list[str]:
    """Only the cases that plain Kafka has served prove anything."""
    found: list[str] = []
    for case in plain.served():
        if case not in ours.outcomes:
            return found or [f"{case}: not reached"]
        if ours.outcomes[case] != SERVED:
            found.append(f"{case}: {ours.outcomes[case]}")
        elif ours.records.get(case) != plain.records.get(case):
            found.append(f"{case}: the log has {ours.records.get(case)}, on Kafka {plain.records.get(case)}")
    return found
