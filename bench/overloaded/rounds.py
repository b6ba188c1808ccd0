"""The part of a day that searches for harm: a broker's heap, and rounds of finite work that plain Kafka can serve in it.

Every property of a work is chosen independently. Its size then follows from an estimate of what plain Kafka keeps for it at one time,
so that neither the machine's speed nor luck decides whether the heap suffices. The estimate knows nothing of the agent."""

import bisect
import math
import random
from dataclasses import dataclass, replace

from weirtest.kit import CODECS

KIB, MIB = 1 << 10, 1 << 20
SUBJECT, PEER = 1, 2
ROUNDS, ATTACH, DETACH, EXPIRE = 5, "attach", "detach", "expire"
# What an idle broker holds, and what it needs to run.
IDLE_BYTES, WORKING_BYTES = 32 * MIB, 8 * MIB
# By collector: the largest share of state with which it still does more than collect.
FULLEST = {"G1": 0.92, "Serial": 0.8, "Parallel": 0.6, "Z": 0.7, "Shenandoah": 0.7}
# Upper bounds for Kafka's objects, and lower bounds for the compression of our values.
OBJECT_BYTES, LOOKUP_BYTES = 200, 1000
COMPRESSION = {"gzip": 100, "snappy": 15, "lz4": 100, "zstd": 500}
# These bound a run's CPU time.
MAX_ENTRIES, MAX_LOOKUPS, MAX_REQUESTS, MAX_LINKS, USUAL_VOLUME_BYTES = 400_000, 90_000, 30, 300, 8 * MIB


@dataclass(frozen=True)
class Host:
    """Kafka's state is the cleaner's buffer and committed offsets. Only the offsets can expire."""

    heap_mib: int
    collector: str
    state_share: float
    cleaner_mib: int
    starts_with_agent: bool

    def free_bytes(self, has_expired: bool = False) -> int:
        """What the collector can give to work."""
        heap = self.heap_mib * MIB
        state = IDLE_BYTES + self.cleaner_mib * MIB if has_expired else self.state_share * heap
        # An array must fit in one generation, and the parallel collector may shrink its eden to a ninth of the heap.
        free = {"G1": heap - state, "Serial": max(0.66 * heap - state, min(0.26 * heap, 0.93 * heap - state)),
                "Parallel": max(0.66 * heap - state, 0.11 * heap)}.get(self.collector, 0.88 * heap - state)
        return int(free - WORKING_BYTES)

    def footprint_bytes(self, array_bytes: float) -> float:
        """A large array fills whole regions."""
        region_bytes = 2 * MIB if self.collector == "Z" else MIB
        return array_bytes if array_bytes < 250 * KIB else (array_bytes // region_bytes + 1) * region_bytes

    def __str__(self) -> str:
        return f"{self.collector}, state in {self.state_share:.0%} of {self.heap_mib} MiB"


@dataclass(frozen=True)
class Writers:
    """Idempotent producers of one partition. Each sends `requests` batches of `records`, one batch at a time."""

    name: str
    clients: int = 1
    requests: int = 1
    records: int = 1
    value_bytes: int = 30
    headers: int = 0
    codec: str = "none"
    # Kafka recompresses a batch of another codec.
    topic_codec: str = "none"
    # If this is not 0, the topic is compacted, and a batch repeats this many keys.
    keys: int = 0
    is_transactional: bool = False
    upload_s: float = 0
    # The leader is first.
    replicas: tuple[int, ...] = (SUBJECT,)

    @property
    def decoded_bytes(self) -> int:
        return self.records * (24 + self.value_bytes + 16 * self.headers)

    def kept_bytes(self, host: Host) -> float:
        """The most that plain Kafka keeps for these producers at one time."""
        def encoded(codec: str) -> float:
            return self.decoded_bytes if codec == "none" else self.decoded_bytes / COMPRESSION[codec] + 24 * self.records

        record = host.footprint_bytes(self.decoded_bytes / self.records) + OBJECT_BYTES * (1 + self.headers)
        stored = host.footprint_bytes(encoded(self.topic_codec))
        # A buffer that grows exists twice, and leaves gaps.
        validated = self.records * record + 4 * stored if self.codec != self.topic_codec else self.records * OBJECT_BYTES / 2
        cleaned = (min(self.keys, self.records) + 1) * record + 6 * stored if self.keys else 0
        return max(self.clients * host.footprint_bytes(encoded(self.codec)) + min(self.clients, 8) * validated, cleaned)


@dataclass(frozen=True)
class Lookups:
    """A client that asks about many topics or partitions that do not exist."""

    name: str
    api: str
    entries: int


@dataclass(frozen=True)
class Links:
    """Clients that each upload one record, and never retry. A slow link needs `pause_s` for it, and a stalled one stops for that time.

    A nearby producer must then be served before the uploads end."""

    name: str
    clients: int
    value_bytes: int
    acks: int
    is_stalled: bool
    pause_s: float

    @property
    def nearby(self) -> Writers:
        return Writers(f"{self.name}-nearby", requests=5, value_bytes=100_000)


@dataclass(frozen=True)
class Round:
    """Its works run side by side, and its events happen while they have requests under way.

    With `waiting`, the follower is frozen until the works have been served. Those producers send before the works, one after another."""

    works: tuple[Writers | Lookups | Links, ...]
    events: tuple[str, ...]
    waiting: Writers | None

    @property
    def writers(self) -> list[Writers]:
        """One for each topic."""
        links = [each for it in self.works if isinstance(it, Links) for each in (Writers(it.name), it.nearby)]
        return [it for it in (self.waiting, *self.works, *links) if isinstance(it, Writers)]


def choose_host(chance: random.Random) -> Host:
    collector = chance.choice(("G1",) * 5 + tuple(FULLEST))
    share = min(FULLEST[collector], chance.choice((0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.89, 0.89, 0.92)))
    heap_mib = 256 if share > 0.8 else chance.choice((192, 256))
    cleaner_mib = max(2, int(chance.choice((0, 0.3, 0.6)) * (share * heap_mib - IDLE_BYTES / MIB)))
    return Host(heap_mib, collector, share, cleaner_mib, starts_with_agent=chance.random() < 0.4)


def choose_rounds(chance: random.Random, host: Host) -> tuple[Round, ...]:
    attach = None if host.starts_with_agent else chance.choice((0, 0, 1))
    detach = chance.choice((None, None, ROUNDS - 2, ROUNDS - 1, ROUNDS - 1))
    expire, freeze = chance.choice((None, None, None, 1, 2)), chance.randrange(1, ROUNDS - 1)
    rounds = []
    for number in range(ROUNDS):
        free_bytes = host.free_bytes(has_expired=expire is not None and number > expire)
        count = chance.choice((1, 2, 2))
        budget_bytes = free_bytes * chance.choice((0.3, 0.5, 0.7)) / (count + (number == freeze))
        layouts = [(SUBJECT,)] if number == freeze else [*[(SUBJECT,)] * 6, (SUBJECT, PEER), (PEER, SUBJECT)]
        works = tuple(_lookups(chance, f"round-{number}-{it}", budget_bytes) if chance.random() < 0.15
                      else _writers(chance, host, f"round-{number}-{it}", budget_bytes, free_bytes, chance.choice(layouts)) for it in range(count))
        events = tuple(event for event, when in ((ATTACH, attach), (EXPIRE, expire), (DETACH, detach)) if when == number)
        rounds.append(Round(works, events, _waiting(chance, f"round-{number}-waiting", budget_bytes, free_bytes) if number == freeze else None))
    # The agent is attached by then, and not yet detached.
    rounds.insert(2, Round((_links(chance, host),), (), None))
    return tuple(rounds)


def _links(chance: random.Random, host: Host) -> Links:
    """Plain Kafka allocates each whole request at its first bytes."""
    # Only for G1 is the estimate of the free heap exact.
    share = chance.choice((0.5, 0.8, 0.95 if host.collector == "G1" else 0.8))
    budget_bytes, is_stalled = host.free_bytes() * share, chance.random() < 0.6
    value_bytes = chance.choice((100_000, 600_000, 600_000, 3_000_000))
    clients = min(MAX_LINKS, int(budget_bytes / host.footprint_bytes(value_bytes + KIB)))
    return Links("links", max(1, clients), value_bytes, chance.choice((0, 0, 1)), is_stalled, 8 if is_stalled else 4)


def _lookups(chance: random.Random, name: str, budget_bytes: float) -> Lookups:
    return Lookups(name, chance.choice(("Metadata", "ListOffsets")), min(MAX_LOOKUPS, int(budget_bytes / LOOKUP_BYTES)))


def _waiting(chance: random.Random, name: str, budget_bytes: float, free_bytes: int) -> Writers:
    """Kafka drops a request once it is appended, so together they may exceed the free heap."""
    value_bytes = int(min(chance.choice((2, 6, 20)) * MIB, max(budget_bytes / 2, 1.1 * MIB)))
    clients = math.ceil(chance.choice((0.7, 1.4, 1.4)) * (free_bytes + WORKING_BYTES) / value_bytes)
    return Writers(name, clients, value_bytes=value_bytes, is_transactional=chance.random() < 0.6, replicas=(SUBJECT, PEER))


def _writers(chance: random.Random, host: Host, name: str, budget_bytes: float, free_bytes: int, replicas: tuple[int, ...]) -> Writers:
    codec = chance.choice(("none", "zstd", "zstd", *CODECS))
    # A batch is as large as a producer's setting allows, or as the heap does.
    setting_bytes = chance.choice((64 * KIB, MIB, math.inf, math.inf))
    clients = chance.choice((1, 1, 1, 1, 4) if setting_bytes == math.inf else (1, 1, 4, 8, 100))
    batch_bytes = min(setting_bytes, max(1.5 * free_bytes, 32 * MIB) / clients)
    # A value of 0 bytes stands for one record that fills the batch.
    shape = Writers(name, clients, value_bytes=chance.choice((30, 30, 1000, 20_000, 20_000, 0)), headers=chance.choice((0, 0, 5, 5, 20)), codec=codec,
                    topic_codec=chance.choice(CODECS) if chance.random() < 0.3 else codec,
                    keys=chance.choice((0, 0, 0, 0, 10, 10, 100, 20_000)), is_transactional=replicas[0] == SUBJECT and chance.random() < 0.25,
                    upload_s=chance.choice((0, 0.5)) if clients > 1 else 0, replicas=replicas)

    def scaled(size: int) -> Writers:
        return replace(shape, records=size) if shape.value_bytes else replace(shape, value_bytes=size)

    def is_too_large(size: int) -> bool:
        it = scaled(size)
        return it.decoded_bytes > batch_bytes or it.kept_bytes(host) > budget_bytes or clients * it.records * (1 + it.headers) > MAX_ENTRIES

    writers = scaled(max(1, bisect.bisect(range(1, 1 << 30), False, key=is_too_large)))
    requests = min(USUAL_VOLUME_BYTES // writers.decoded_bytes, MAX_ENTRIES // (writers.records * (1 + writers.headers))) // clients
    return replace(writers, requests=max(1, min(requests, 3 if writers.upload_s else MAX_REQUESTS)))
