"""Generates applications of consumers from seeds. `python3 applications.py FIRST_SEED COUNT` prints one on each line.

The simulations of the memory policies and the runs on real consumers read the same lines. A service adds a JVM, data and producers."""

import dataclasses
import random
import sys

KIB, MIB = 1 << 10, 1 << 20
LIMIT_BYTES = 32 * MIB
PATTERNS = ("steady", "workers", "aligned", "seeking", "idling", "restarting")
# These bound the memory of the stock consumers, and the time to write the backlog.
MAX_HOT_PARTITIONS, MAX_BATCHES = 600, 30_000
KEEPING = ("cache", "window", "late_cache", "batch", "nothing")
COLLECTORS = {8: ("Serial", "Parallel", "G1"), 17: ("Serial", "Parallel", "G1", "Z"), 25: ("Serial", "Parallel", "G1", "Z")}
# What fills a service's heap: nothing, its own data, or the fetches of many partitions.
FILLINGS = ("roomy", "data", "fetches")
# By collector: the largest percentage of -Xmx that data can fill while the service still does more than collect.
FULLEST = {"G1": 92, "Serial": 85, "Parallel": 70, "Z": 70}
# The classes and the clients of a service, and the future and the callback of a record that it sends.
BASE_BYTES, SENT_RECORD_BYTES = 10 * MIB, 200
MAX_BURST_RECORDS, MAX_BURST_BYTES = 100_000, 80 * MIB


@dataclasses.dataclass(frozen=True)
class Application:
    """Each consumer reads all partitions of one topic. Partition n is on broker n % brokers, and consumer n on thread n % threads.

    steady:     works for `poll_ms` on each full poll, and in proportion on a shorter one.
    workers:    instead pauses each partition for the time of its records.
    aligned:    pauses the partitions that are more than a poll ahead of the slowest one, as Flink and Streams do.
    seeking:    after each `period_polls` full polls, rewinds one partition by a poll.
    idling:     the consumers read their whole backlog one after another, and go on polling.
    restarting: after each `period_polls` full polls, closes the consumer and continues with a new one."""

    seed: int
    consumers: int
    threads: int
    brokers: int
    partitions: int
    hot_partitions: int  # The first partitions have `backlog_batches` each, and the others have one batch.
    backlog_batches: int
    batch_records: int
    record_bytes: int
    ratio: int
    codec: str
    poll_records: int
    pattern: str
    poll_ms: int
    period_polls: int

    @property
    def batch_bytes(self) -> int:
        """As compressed."""
        return self.batch_records * self.record_bytes // self.ratio

    @property
    def paused_partitions(self) -> int:
        return self.consumers * self.partitions * (self.pattern in ("workers", "aligned"))

    @property
    def soft_bytes(self) -> int:
        """The guide's sizing rule for the soft limit."""
        readers = self.consumers + self.paused_partitions
        return readers * (3 * self.batch_bytes + 300 * KIB * (self.codec != "none")) + self.consumers * self.record_bytes

    @property
    def hard_bytes(self) -> int:
        """The guide's sizing rule for the hard limit, without its term for zstd. Applications that lack that memory may only be slower."""
        return max(3 * self.batch_bytes * (self.consumers + self.paused_partitions), 8 * self.record_bytes)

    @property
    def stock_bytes(self) -> int:
        """One fetch of each partition with a backlog by each stock consumer."""
        return self.consumers * self.hot_partitions * min(MIB, self.backlog_batches * self.batch_bytes)

    def __str__(self) -> str:
        return " ".join(f"{name}={value}" for name, value in dataclasses.asdict(self).items())


def generate(seed: int) -> Application:
    """An application within both sizing rules. Consecutive seeds take the patterns in turn, and three of four rounds need the limit."""
    choose, pattern = random.Random(seed).choice, PATTERNS[seed % len(PATTERNS)]
    needs_limit = seed // len(PATTERNS) % 4 < 3
    while True:
        consumers, partitions = choose((1, 2, 4, 10, 24, 50)), choose((1, 6, 12, 24, 96, 150))
        codec = choose(("none", choose(("gzip", "snappy", "lz4", "zstd"))))
        ratio = 1 if codec == "none" else choose((2, 4, 100 if codec == "zstd" else 10))
        record_bytes = choose((200, 1000, 1000, 10_000, 200_000))
        batch_records = max(1, choose((16_000, 16_000, 100_000, 900_000)) // record_bytes)
        backlog_bytes = MIB if pattern == "idling" else 3 * MIB * min(ratio, 10)
        application = Application(
            seed=seed, consumers=consumers, threads=choose((consumers, consumers, 1 + consumers // 4)), brokers=choose((1, 1, 3, 6)),
            partitions=partitions, hot_partitions=choose((partitions, partitions, 1 + partitions // 8)),
            backlog_batches=backlog_bytes // (batch_records * record_bytes), batch_records=batch_records, record_bytes=record_bytes,
            ratio=ratio, codec=codec, poll_records=500 if pattern == "idling" else choose((5, 50, 500)), pattern=pattern,
            poll_ms=choose({"workers": (100, 500), "idling": (0,)}.get(pattern, (5, 20, 100))), period_polls=choose((20, 100)))
        hot = application.hot_partitions
        is_affordable = consumers * hot <= MAX_HOT_PARTITIONS and hot * application.backlog_batches <= MAX_BATCHES
        fits = max(application.soft_bytes, application.hard_bytes) <= LIMIT_BYTES
        if is_affordable and fits and needs_limit == (application.stock_bytes > 2 * LIMIT_BYTES):
            return application


@dataclasses.dataclass(frozen=True)
class Service:
    """A steady application whose polls cost `poll_ms` each, whatever their size. It parses each record to `growth` times its size.

    It keeps `kept_bytes`: a cache that it loads before its first poll or after it, a sliding window of its parsed records, or batches of
    them. Twice, its producers send a burst that fits in buffer.memory. Nothing is acknowledged meanwhile, because the sender holds a
    lock that the callbacks take, or because the broker pauses.

    Each consumer may pause its first partition for ever: `early`, before its first poll, or `late`, with unread records."""

    application: Application
    filling: str
    pause: str
    acks: str
    jdk: int
    collector: str
    heap_mib: int
    keeping: str
    kept_bytes: int
    growth: int
    producers: int
    burst_records: int
    sent_bytes: int
    sent_codec: str
    callbacks_keep: bool
    obstacle: str
    max_block_ms: int

    @property
    def linked_bytes(self) -> int:
        """The part of a cache that is a list of small objects. It makes a concurrent cycle as long as one over a much larger heap."""
        return min(self.kept_bytes, 100 * MIB) * (self.keeping == "cache" and self.collector == "Z" and self.filling == "roomy")

    def __str__(self) -> str:
        words = {**vars(self), "linked_bytes": self.linked_bytes}
        return " ".join([str(words.pop("application")), *(f"{name}={value}" for name, value in words.items())])


def generate_service(seed: int) -> Service:
    """Consecutive seeds take KEEPING in turn, and each such round takes the next of FILLINGS."""
    filling = FILLINGS[seed // len(KEEPING) % len(FILLINGS)]
    return _roomy_service(seed) if filling == "roomy" else _filled_service(seed, filling)


def _filled_service(seed: int, filling: str) -> Service:
    """One consumer beside data that fills up to 92 % of the heap, or whose fetches and data together fill 80 % of it."""
    choose, keeping, is_wide = random.Random(seed).choice, KEEPING[seed % len(KEEPING)], filling == "fetches"
    jdk, pause = choose(tuple(COLLECTORS)), choose(("early", "late") if is_wide else ("none", "early", "late"))
    collector = "G1" if is_wide else choose(("G1", "G1", *COLLECTORS[jdk]))
    heap_mib = 128 if is_wide and keeping == "nothing" else 256
    partitions = (48 if pause == "early" else 24) if is_wide else 1 + (pause != "none")
    application = Application(
        seed=seed, consumers=1, threads=1, brokers=1, partitions=partitions, hot_partitions=partitions, backlog_batches=60, batch_records=20,
        record_bytes=5000, ratio=1, codec="none", poll_records=500, pattern="steady", poll_ms=20, period_polls=1)
    # The stock consumer holds one response while it receives the next, and a third for a partition that it has paused late.
    fetched_bytes = (2 + (pause == "late")) * application.stock_bytes
    percent = 80 if is_wide else min(FULLEST[collector], choose((80, 85, 89, 92, 92)))
    kept_bytes = heap_mib * MIB * percent // 100 - (BASE_BYTES + fetched_bytes if is_wide else BASE_BYTES // 2)
    burst_bytes = 0 if is_wide else heap_mib * MIB * (FULLEST[collector] + 1 - percent) // 100
    return Service(
        application=application, filling=filling, pause=pause, acks=choose(("0", "all")), jdk=jdk, collector=collector, heap_mib=heap_mib,
        # A service that keeps no records still has its data.
        keeping="cache" if keeping == "nothing" else keeping, kept_bytes=max(0, kept_bytes), growth=1, producers=int(not is_wide),
        burst_records=burst_bytes // (1000 + SENT_RECORD_BYTES), sent_bytes=1000, sent_codec="none", callbacks_keep=False,
        obstacle=choose(("lock", "pause")), max_block_ms=choose((1000, 2000)))


def _roomy_service(seed: int) -> Service:
    """A service whose polls, burst and data together should fill 45 to 62 % of its heap."""
    choose, keeping = random.Random(seed).choice, KEEPING[seed % len(KEEPING)]
    jdk = choose(tuple(COLLECTORS))
    collector, heap_mib = choose(COLLECTORS[jdk]), choose((128, 128, 256, *([] if keeping in ("batch", "nothing") else [512, 1024, 4096])))
    # ZGC rounds objects of a few hundred KiB up to pages of 2 MiB.
    live_bytes = heap_mib * MIB * choose((45, 55, 62)) // 100 - BASE_BYTES - 20 * MIB * (collector == "Z")
    # Without data of its own, a service fills its heap with polls or else with a burst.
    is_sender = keeping == "nothing" and seed % 2 == 0
    while True:
        consumers, partitions, record_bytes = choose((1,) if is_sender else (1, 2, 4, 12, 20)), choose((1, 1, 4, 12)), choose((1000, 10_000, 10_000))
        codec, batch_records = choose(("none", "lz4", "zstd")), choose((100_000, 900_000)) // record_bytes
        ratio = 1 if codec == "none" else 10
        application = Application(
            seed=seed, consumers=consumers, threads=consumers, brokers=1, partitions=partitions, hot_partitions=partitions,
            backlog_batches=6 * MIB * ratio // (batch_records * record_bytes), batch_records=batch_records, record_bytes=record_bytes,
            ratio=ratio, codec=codec, poll_records=500, pattern="steady", poll_ms=choose((40, 100)) * (1 + consumers // 2), period_polls=1)
        poll_bytes = min(application.poll_records * record_bytes, partitions * MIB * ratio)
        free_bytes = live_bytes - 2 * application.stock_bytes - consumers * poll_bytes
        if free_bytes > 0:
            break
    producers, sent_bytes, callbacks_keep = choose((1, 4) if is_sender else (0, 1, 1, 4)), choose((100, 1000, 1000)), choose((False, False, True))
    burst_bytes = min(MAX_BURST_BYTES, free_bytes * (100 if keeping == "nothing" else choose((20, 50, 80))) // 100) * (producers > 0)
    return Service(
        application=application, filling="roomy", jdk=jdk, collector=collector, heap_mib=heap_mib, keeping=keeping,
        kept_bytes=0 if keeping == "nothing" else free_bytes - burst_bytes, growth=choose((1, 1, 4)), producers=producers,
        burst_records=min(MAX_BURST_RECORDS, burst_bytes // (sent_bytes * (1 + callbacks_keep) + SENT_RECORD_BYTES)), sent_bytes=sent_bytes,
        sent_codec=choose(("none", "none", "lz4")), callbacks_keep=callbacks_keep, obstacle=choose(("lock", "pause")),
        max_block_ms=choose((200, 1000, 2000, 2000, 2000, 10_000)), pause=choose(("none", "early")) if partitions > 1 else "none",
        acks=choose(("0", "all")))


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    print(*map(generate, range(first, first + count)), sep="\n")
