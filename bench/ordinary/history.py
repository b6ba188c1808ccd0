"""Counts what the client programs report. Each of their lines has a method's name, the time in milliseconds, a topic and further arguments."""

import bisect
import math
from collections import Counter, defaultdict

from ordinary.plan import Group

# The default of max.partition.fetch.bytes. In a *round*, a member gets this much from each of its partitions.
PARTITION_FETCH_BYTES = 1 << 20


class Member:
    """What a consumer has received since its last assignment."""

    def __init__(self, group: Group) -> None:
        self.round_bytes = math.ceil(group.topic.partitions / group.members) * PARTITION_FETCH_BYTES
        self.times_ms: list[int] = []
        self.totals_bytes = [0]
        self.total_when_served = Counter[int]()

    def receive(self, at_ms: int, index: int, created_ms: int, size_bytes: int) -> int:
        """Returns the whole rounds that other partitions have delivered while this record was the next of its partition."""
        total_when_due = max(self.total_when_served[index], self.totals_bytes[bisect.bisect(self.times_ms, created_ms)])
        rounds = (self.totals_bytes[-1] - total_when_due) // self.round_bytes
        self.times_ms.append(at_ms)
        self.totals_bytes.append(self.totals_bytes[-1] + size_bytes)
        self.total_when_served[index] = self.totals_bytes[-1]
        return rounds


class History:
    def __init__(self, groups: tuple[Group, ...]) -> None:
        self.groups = {it.topic.name: it for it in groups}
        self.members: dict[tuple[str, str], Member] = {}
        self.counts: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.acknowledged: Counter[str] = Counter()
        self.positions: Counter[tuple[str, int]] = Counter()
        self.latencies_ms: defaultdict[str, list[float]] = defaultdict(list)
        self.working: set[tuple[str, str]] = set()
        # When all clients had started to work. It is infinite during a deployment.
        self.deployed_ms = math.inf

    def add(self, line: str) -> None:
        name, at_ms, *arguments = line.split()
        getattr(self, name)(int(at_ms), *arguments)

    def connected(self, _: int, topic: str, client: str) -> None:
        self.working.add((topic, client))

    def assigned(self, at_ms: int, topic: str, member: str) -> None:
        self.connected(at_ms, topic, member)
        self.members[topic, member] = Member(self.groups[topic])
        self.counts["rebalances"] += at_ms > self.deployed_ms

    def produced(self, at_ms: int, topic: str, latency_us: str) -> None:
        self.acknowledged[topic] += 1
        self.fetched(at_ms, topic, latency_us)

    def fetched(self, at_ms: int, topic: str, latency_us: str) -> None:
        latency_ms = int(latency_us) / 1000
        if at_ms - latency_ms > self.deployed_ms:
            self.latencies_ms[topic].append(latency_ms)

    def consumed(self, at_ms: int, topic: str, member: str, index: str, offset: str, created_ms: str, size_bytes: str) -> None:
        key, group = (topic, int(index)), self.groups[topic]
        self.counts["records delivered again"] += int(offset) < self.positions[key]
        self.counts["lost records"] += max(0, int(offset) - self.positions[key])
        self.positions[key] = max(self.positions[key], int(offset) + 1)
        rounds = self.members[topic, member].receive(at_ms, int(index), int(created_ms), int(size_bytes))
        self.counts["least-served partition"] = max(self.counts["least-served partition"], rounds)
        if not group.pause_ms and not group.bytes_per_s and int(created_ms) > self.deployed_ms:
            self.latencies_ms[f"{topic}, end to end"].append(at_ms - int(created_ms))

    def failed(self, at_ms: int, topic: str, call: str, error: str) -> None:
        self.counts[f"{call} errors" if at_ms > self.deployed_ms else "errors during deployments"] += 1
        self.errors[f"{topic}: {call}: {error}"] += 1
