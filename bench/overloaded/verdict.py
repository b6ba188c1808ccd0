"""Compares the results of an overloaded day with those on Kafka."""

from dataclasses import dataclass

from overloaded.plan import Day

PLAIN, QUEUED, AGENT = "kafka", "queued", "agent"
MIN_RATIO = 0.9


@dataclass
class Result:
    """`counts` has the senders' counts by topic. `out_of_memory` includes the errors that the agent has caught."""

    counts: dict[str, dict[str, int]]
    out_of_memory: int = 0
    log: str = ""

    def acknowledged(self, topic: str) -> int:
        return self.counts[topic].get("acknowledged", 0)

    def load_bytes(self, day: Day) -> int:
        return sum(self.acknowledged(it.topic) * it.size_bytes for it in day.load)

    def total(self, name: str) -> int:
        return sum(it.get(name, 0) for it in self.counts.values())


def misses(day: Day, ours: Result, plain: Result, queued: Result) -> list[str]:
    missed = [f"{ours.out_of_memory} OutOfMemoryErrors"] if ours.out_of_memory else []
    if ours.load_bytes(day) < MIN_RATIO * queued.load_bytes(day):
        missed.append(f"acknowledged {ours.load_bytes(day) / queued.load_bytes(day):.2f} × the bytes of queued.max.request.bytes")
    for topic in (it.topic for it in day.bystanders):
        if ours.acknowledged(topic) < MIN_RATIO * (best := max(it.acknowledged(topic) for it in (plain, queued))):
            missed.append(f"{topic}: {ours.acknowledged(topic)} records, on Kafka {best}")
    if not day.is_short and ours.counts != plain.counts:
        missed.append(f"the pool is not short, but the counts are {ours.counts}, on Kafka {plain.counts}")
    return missed
