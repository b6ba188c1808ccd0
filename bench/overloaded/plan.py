"""Derives an overloaded day from a seed: the small producers of that seed's ordinary day, senders that can need more than the heap,
and rounds of finite work in a heap that Kafka's own state has filled."""

import math
import random
from dataclasses import dataclass

from ordinary import plan as ordinary
from ordinary.plan import KB, MB
from overloaded.rounds import MIB, PEER, SUBJECT, Host, Round, choose_host, choose_rounds

LOAD_S, MAX_CLIENTS = 24, 300


@dataclass(frozen=True)
class Senders:
    """Clients with one request at a time. Each begins a record once in `period_s`, or when its last one is acknowledged or has failed.

    The first records cover the share `spread` of the period. A link needs `upload_s` for one request."""

    topic: str
    clients: int
    size_bytes: int
    period_s: float
    # The leader is first. Every request has acks=all.
    replicas: tuple[int, ...] = (SUBJECT,)
    upload_s: float = 0
    timeout_s: float = 6
    retries: int = 1000
    spread: float = 1
    # The timeout in the request is the real one, as in Java's producer. Otherwise it is 30 s.
    states_timeout: bool = True
    shares_id: bool = False

    def __str__(self) -> str:
        return f"{self.clients} × {self.size_bytes / MB:g} MB in {self.upload_s:g} of {self.timeout_s:g} s"


@dataclass(frozen=True)
class Day:
    """The comparison of throughput runs `load` and `bystanders` in `heap_mib`. The search for harm runs `rounds` on `host`."""

    seed: int
    heap_mib: int
    load: tuple[Senders, ...]
    bystanders: tuple[Senders, ...]
    host: Host
    rounds: tuple[Round, ...]

    @property
    def pool_bytes(self) -> int:
        """What the guide recommends."""
        return self.heap_mib * MIB // 4

    @property
    def is_short(self) -> bool:
        """Whether all senders together can need more than the pool."""
        return sum(it.clients * it.size_bytes for it in self.load + self.bystanders) > self.pool_bytes

    def __str__(self) -> str:
        return f"seed {self.seed}: heap {self.heap_mib} MiB; {', '.join(map(str, self.load))}"


def generate(seed: int) -> Day:
    chance = random.Random(f"overloaded {seed}")
    heap_mib = chance.choice((128, 160))
    demand_bytes = heap_mib * MIB * chance.choice((0.15, 0.5, 0.75, 1, 1.5))
    kinds = chance.choice((1, 1, 2, 3))
    sizes = [it for it in (200 * KB, 900 * KB, 900 * KB, 3 * MB, 7 * MB, 20 * MB) if it <= demand_bytes / kinds]
    load = [_senders(chance, f"load-{number}", chance.choice(sizes), demand_bytes / kinds) for number in range(kinds)]
    if chance.random() < 0.25:
        size_bytes = int(heap_mib * MIB * chance.choice((0.3, 0.8, 0.95)))
        load.append(Senders("outlier", 1, size_bytes, period_s=LOAD_S, upload_s=3, retries=chance.choice((0, 3)), spread=0.2))
    steady = ordinary.generate(seed).producers[0]
    small = Senders("small", 1, steady.records * steady.record_bytes, steady.gaps_ms[0] / 1000, (SUBJECT, PEER))
    replicated = Senders("replicated", 1, chance.choice((500 * KB, 2 * MB)), 0.5, (PEER, SUBJECT))
    host = choose_host(chance)
    return Day(seed, heap_mib, tuple(load), (small, replicated), host, choose_rounds(chance, host))


def _senders(chance: random.Random, topic: str, size_bytes: int, demand_bytes: float) -> Senders:
    timeout_s = chance.choice((4, 6))
    return Senders(topic, min(MAX_CLIENTS, math.floor(demand_bytes / size_bytes)), size_bytes, period_s=0.75 * timeout_s,
                   upload_s=round(timeout_s * chance.choice((0.1, 0.3, 0.5, 0.5, 0.6)), 1), timeout_s=timeout_s,
                   retries=chance.choice((0, 3, 1000)), spread=chance.choice((1, 1, 0.1)),
                   states_timeout=chance.random() < 0.7, shares_id=chance.random() < 0.3)
