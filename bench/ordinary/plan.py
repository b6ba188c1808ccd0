"""Derives a day from a seed: its brokers, clients and events. bench/README.md lists the ranges."""

import random
from dataclasses import dataclass, replace

from weirtest.kit import CODECS

JAVA, LIBRDKAFKA, LIGHT = "java", "librdkafka", "light"
KB, MB = 1000, 1_000_000
# The chart passes its container limit, from which weir derives this budget.
BUDGETS_MIB, CHART_LIMIT = {"default": 256, "chart": 512, "guide": 64}, "2GiB"
MAX_TURN_RECORDS, MAX_RECORDS_PER_S = 2000, 200
BACKLOG_BYTES, BACKLOG_RECORD_BYTES, CATCH_UP_BYTES_PER_S = 12 * MB, 10 * KB, 600 * KB


@dataclass(frozen=True)
class Topic:
    name: str
    partitions: int
    replicas: int
    has_backlog: bool


@dataclass(frozen=True)
class Producer:
    """Sends `records` in each turn, and then waits for the next of `gaps_ms`."""

    library: str
    topic: Topic
    codec: str
    record_bytes: int
    records: int
    gaps_ms: tuple[int, ...]


@dataclass(frozen=True)
class Group:
    """Each member processes `bytes_per_s`, or any rate if that is 0. After each `work_ms`, it does not poll for `pause_ms`."""

    library: str
    topic: Topic
    members: int
    auto_commit: bool
    bytes_per_s: int
    pause_ms: int
    work_ms: int = 8000


@dataclass(frozen=True)
class Fleet:
    """Light clients, each of which produces or fetches `size_bytes` once in a period. Their turns cover the share `spread` of it."""

    role: str
    topic: Topic
    clients: int
    size_bytes: int
    period_s: int
    spread: float
    acks: int = -1


@dataclass(frozen=True)
class Event:
    """`name` is a method of events.Operator."""

    name: str
    arguments: tuple[object, ...] = ()

    def __repr__(self) -> str:
        return f"{self.name}({', '.join(map(str, self.arguments))})"


@dataclass(frozen=True)
class Day:
    seed: int
    brokers: int
    budget: str
    tls: bool
    round_trip_ms: int
    age_days: int
    producers: tuple[Producer, ...]
    groups: tuple[Group, ...]
    fleets: tuple[Fleet, ...]
    events: tuple[Event, ...]

    @property
    def topics(self) -> list[Topic]:
        return [it.topic for it in self.producers] + [it.topic for it in self.fleets]

    def __str__(self) -> str:
        return (f"seed {self.seed}: {self.brokers} × {BUDGETS_MIB[self.budget]} MiB, {'TLS' if self.tls else 'plaintext'}, {self.round_trip_ms} ms, "
                f"{sum(it.clients for it in self.fleets)} light clients; {', '.join(map(str, self.events))}")


def generate(seed: int) -> Day:
    chance = random.Random(seed)
    brokers, libraries = chance.choice((1, 3)), (JAVA, LIBRDKAFKA)
    shapes = [("steady", it) for it in libraries] + [(it, chance.choice(libraries)) for it in chance.sample(("periodic", "bursty", "idle"), 2)]
    habits = chance.sample(("tailing", "tailing", "lagging", "pausing"), len(shapes))
    producers, groups = [], []
    for (shape, library), habit in zip(shapes, habits):
        # The topic with the backlog leaves one broker free, so that it can be reassigned.
        lags = habit == "lagging"
        topic = Topic(f"{shape}-{library}-{habit}", chance.choice((3, 6)), min(brokers, 2 if lags else 3), lags)
        producers.append(_producer(chance, library, topic, shape))
        groups.append(Group(chance.choice(libraries), topic, members=chance.choice((1, 2)), auto_commit=chance.random() < 0.5,
                            bytes_per_s=CATCH_UP_BYTES_PER_S if lags else 0, pause_ms=1000 * chance.randint(3, 15) if habit == "pausing" else 0))
    events = _events(chance, brokers, next(it.topic for it in groups if it.topic.has_backlog))
    day = Day(seed, brokers, budget=chance.choice(list(BUDGETS_MIB)), tls=chance.random() < 0.25, round_trip_ms=chance.choice((0, 0, 2, 10, 50)),
              age_days=chance.randint(60, 180) if any(it.name == "restart" for it in events) else 0,
              producers=tuple(producers), groups=tuple(groups), fleets=_fleets(chance, brokers), events=events)
    return _with_pause(chance, day)


def _with_pause(chance: random.Random, day: Day) -> Day:
    """Half of the days whose leaders stay in place get log shippers with acks=0, and a pause. On other days, Kafka loses their records too."""
    if any(it.name != "redeployment" and (it.name, len(it.arguments)) != ("snapshot", 2) for it in day.events) or chance.random() >= 0.5:
        return day
    shippers = Fleet("produce", Topic("fleet-unacknowledged", 1, 1, False), chance.choice((50, 200)), 100 * KB, period_s=1, spread=1, acks=0)
    # Broker 1 leads their partition. A longer stop could end its session.
    pause = Event("pause", (1, chance.randint(10, 12), chance.randint(5, 6)))
    return replace(day, fleets=(*day.fleets, shippers), events=(*day.events, pause))


def _producer(chance: random.Random, library: str, topic: Topic, shape: str) -> Producer:
    turn_bytes, gaps_ms = {
        "steady": (chance.choice((2, 10)) * KB, (chance.choice((100, 200)),)),
        "periodic": (chance.choice((50, 200, 900)) * KB, (1000 * chance.randint(3, 12),)),
        "bursty": (chance.choice((1, 3)) * MB, tuple(1000 * chance.randint(4, 20) for _ in range(4))),
        "idle": (KB, (1000 * chance.randint(15, 30),)),
    }[shape]
    record_bytes = chance.choice([it for it in (100, KB, 10 * KB, 100 * KB, 900 * KB) if 1 <= turn_bytes // it <= MAX_TURN_RECORDS])
    records = min(turn_bytes // record_bytes, MAX_RECORDS_PER_S * max(gaps_ms) // 1000)
    return Producer(library, topic, chance.choice(CODECS), record_bytes, records, gaps_ms)


def _fleets(chance: random.Random, brokers: int) -> tuple[Fleet, ...]:
    fleets = []
    for role, most, most_bytes_per_s in ("produce", 400, 6 * MB), ("fetch", 100, 2 * MB):
        size_bytes, period_s = chance.choice((16, 64, 200, 500)) * KB, chance.randint(5, 15)
        clients = min(chance.randint(most // 10, most), most_bytes_per_s * period_s // size_bytes)
        topic = Topic(f"fleet-{role}", 3, min(brokers, 2), role == "fetch")
        fleets.append(Fleet(role, topic, clients, size_bytes, period_s, chance.choice((1, 1, 0.2))))
    idle = chance.choice((500, 500, 1000, 2000)) - sum(it.clients for it in fleets)
    return (*fleets, Fleet("produce", Topic("fleet-idle", 3, brokers, False), idle, size_bytes=100, period_s=300, spread=1))


def _events(chance: random.Random, brokers: int, movable: Topic) -> tuple[Event, ...]:
    snapshot = (chance.randint(1, brokers), chance.randint(2, 12))
    events = [Event("snapshot", snapshot), Event("redeployment"), Event("restart", (chance.randint(1, brokers),))]
    if brokers > 1:
        requests = [Event("election"), Event("reassignment", (movable.name, chance.choice((1, 2)) * MB))]
        # Snapshots have a schedule of their own, so an admin request can fall into one.
        events += [Event("rolling_restart"), *requests, *(Event("snapshot", (*snapshot, it)) for it in requests)]
    return tuple(chance.sample(events, chance.choice((1, 2))))
