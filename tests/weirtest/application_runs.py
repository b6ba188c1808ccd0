"""Runs generated applications on the stock Java consumer and under either limit, and compares the runs at the same number of records."""

import contextlib
import dataclasses
import json
import random
from collections.abc import Iterator
from pathlib import Path

from weirtest import agent, batches, brokers
from weirtest.applications import LIMIT_BYTES, MIB, Application, Service
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import WAIT, check, equal
from weirtest.weir import Weir

SOURCES = brokers.ROOT / "tests/java/generated"
TOPIC = "generated"
WORK_MS = 4000
READ_BYTES, MAX_READ_BYTES = 600 * MIB, 3600 * MIB
SERVICE_RECORDS = 60_000
BATCH_PERCENTS = (70, 80, 90, 100)
# What two runs of the same program may differ by, with the classes of an agent.
NOISE_BYTES = 3 * MIB
# The live heap of a roomy service stays below this share.
HEALTHY_SHARE = 0.7


@dataclasses.dataclass(frozen=True)
class Run:
    ms: int
    records: int
    least_records: int
    received_bytes: int
    samples: list[list[int]]  # The growth of the live heap and the bytes that the limit reports. An idling application is idle at the last one.
    emptied: list[int]  # The same after the consumers have discarded their records.

    @property
    def heap_bytes(self) -> int:
        return max(heap for heap, _ in self.samples)

    @property
    def used_bytes(self) -> int:
        return max(used for _, used in self.samples)

    def __str__(self) -> str:
        return (f"heap {self.heap_bytes // MIB} MiB (finally {self.samples[-1][0] // MIB}, emptied {self.emptied[0] // MIB}), "
                f"reported {self.used_bytes // MIB} MiB, {self.records} records in {self.ms} ms, least-served {self.least_records}, "
                f"received {self.received_bytes // MIB} MiB")


@dataclasses.dataclass(frozen=True)
class ServiceRun:
    """Its time, records and polls are those after a warm-up."""

    ms: int
    records: int
    polls: int
    withheld_polls: int
    failed_sends: int
    live_bytes: int  # The highest sample, or 0 for a run without samples.
    held_ms: int
    forced_ms: int


def round_records(application: Application) -> int:
    """The records of one whole fetch of each partition with a backlog, by each consumer."""
    smallest_batch_bytes = application.batch_bytes * (100 if application.codec == "none" else min(BATCH_PERCENTS)) // 100
    return application.consumers * application.hot_partitions * (MIB // smallest_batch_bytes) * application.batch_records


def goal_records(application: Application) -> int:
    """All records for an idling application. The others stop while there is a backlog.

    The stock consumer reads a whole fetch of each partition in turn, so its least-served partition is a matter of chance until the end
    of the first round. A run includes that round if it is affordable. An aligned application has a shorter round, because it pauses
    each partition after two polls. A run takes the time for that one."""
    hot = application.consumers * application.hot_partitions
    backlog = hot * application.backlog_batches * application.batch_records
    if application.pattern == "idling":
        return backlog + (application.consumers * application.partitions - hot) * application.batch_records
    workers = hot if application.pattern == "workers" else application.threads
    readable = min(backlog * 3 // 4, MAX_READ_BYTES // application.record_bytes)
    most = min(readable, workers * application.poll_records * WORK_MS // application.poll_ms)
    usual, one_round = min(most, READ_BYTES // application.record_bytes), round_records(application)
    aligned_round = min(readable, one_round, hot * 2 * application.poll_records) if application.pattern == "aligned" else 0
    return max(aligned_round, one_round if usual < one_round <= most else usual)


def fill(application: Application, leaders: list) -> None:
    """`leaders` has a Wire for each of the application's brokers. Compressed batches vary in size."""
    source = random.Random(application.seed)

    def batch(percent: int) -> bytes:
        random_bytes = application.record_bytes // application.ratio * percent // 100
        values = [source.randbytes(random_bytes).ljust(application.record_bytes) for _ in range(application.batch_records)]
        return batches.build(values, codec=application.codec)
    choices = [batch(percent) for percent in BATCH_PERCENTS]
    for partition in range(application.partitions):
        for _ in range(application.backlog_batches if partition < application.hot_partitions else 1):
            equal(leaders[partition % application.brokers].produce(TOPIC, partition, source.choice(choices))[0], 0, "the error of Produce")


@contextlib.contextmanager
def deployed(test, application: Application) -> Iterator[str]:
    """The address of brokers that have the application's backlog."""
    with contextlib.ExitStack() as stack:
        if application.brokers == 1:
            nodes = [Weir(test)]
            stack.callback(nodes[0].stop)
            equal(nodes[0].wire().create_topic(TOPIC, application.partitions), 0, "the error of CreateTopics")
        else:
            cluster = stack.enter_context(Cluster(test, [WEIR] * application.brokers))
            nodes = list(cluster.brokers.values())
            cluster.create_topic(cluster.spread(application.partitions, copies=1), name=TOPIC)
        fill(application, [it.wire() for it in nodes])
        yield nodes[0].bootstrap


def class_path(test, version: str) -> str:
    """Compiles the programs, if this test has not done so yet."""
    libraries = brokers.INTEROP / f"kafka-{version}/libs"
    names = ("kafka-clients", "slf4j-api", "zstd-jni", "lz4-java", "snappy-java")
    path = ":".join(str(it) for name in names for it in libraries.glob(f"{name}-*.jar"))
    if not (test.scratch / "Generated.class").exists():
        test.run("javac", *(f"-J{it}" for it in agent.QUICK), "--release", 8, "-proc:none", "-cp", path, "-d", ".", *SOURCES.glob("*.java"))
    return f".:{path}"


def run(test, application: Application, bootstrap: str, jar: Path | None, version: str, protocol: str = "classic") -> Run:
    """`jar` is the agent, or None for the stock consumer."""
    path = class_path(test, version)
    limit = [f"-javaagent:{jar}=memory={LIMIT_BYTES}"] * bool(jar)
    out = test.run("java", *agent.QUICK, "-XX:MarkSweepDeadRatio=0", "-Xmx3g", *limit, "-cp", path, "Generated", *str(application).split(),
                   f"bootstrap={bootstrap}", f"topic={TOPIC}", f"protocol={protocol}", f"goal={goal_records(application)}", timeout=4 * WAIT)
    return Run(**json.loads(out))


@contextlib.contextmanager
def deployed_service(test, service: Service) -> Iterator[list[str]]:
    """The words that name a service's brokers. Its producers have their own, so that a pause does not stop its consumers."""
    with deployed(test, service.application) as bootstrap:
        target = Weir(test, "target")
        try:
            equal(target.wire().create_topic(TOPIC, 1), 0, "the error of CreateTopics")
            yield [f"bootstrap={bootstrap}", f"target={target.bootstrap}", f"target_pid={target.pid}"]
        finally:
            target.kill()


def run_service(test, service: Service, deployment: list[str], jar: Path | None, samples: bool = False) -> ServiceRun:
    """With `jar`, it has memory=auto. A sample is a full collection, which would remove the garbage that the agent must cope with."""
    application = service.application
    goal = max(12 * application.consumers * application.poll_records,
               min(2 * service.heap_mib * MIB // service.growth // application.record_bytes, SERVICE_RECORDS))
    out = test.run(agent.java(service.jdk), "-XX:TieredStopAtLevel=1", f"-XX:+Use{service.collector}GC", f"-Xmx{service.heap_mib}m",
                   "-XX:+ExitOnOutOfMemoryError", *[f"-javaagent:{jar}=memory=auto"] * bool(jar),
                   "-cp", class_path(test, "4.4.0" if service.jdk == 25 else "3.9.2"), "Service", *str(service).split(), *deployment,
                   f"topic={TOPIC}", "protocol=classic", f"goal={goal}", f"samples={samples}", timeout=4 * WAIT)
    return ServiceRun(**json.loads(out))


def harms(service: Service, limited: ServiceRun, stock: ServiceRun) -> list[str]:
    """What a service has noticed of the agent. Its polls have a fixed cost, so their size stands for its throughput on any machine."""
    check(0 < stock.live_bytes < (HEALTHY_SHARE if service.filling == "roomy" else 1) * service.heap_mib * MIB
          and stock.failed_sends == stock.withheld_polls == 0,
          f"the service is not healthy without the agent: {stock}")
    found = {
        "a send fails": limited.failed_sends > 0,
        "a poll is empty while records remain": limited.withheld_polls > 0 or limited.held_ms > 0,
        "the polls are too small": limited.records * stock.polls < 0.8 * stock.records * limited.polls,
        "a collection is forced": limited.forced_ms > 0}
    return [name for name, applies in found.items() if applies]


def metrics_bytes(limited: Run, stock: Run) -> int:
    """Kafka creates the metrics of brokers and partitions after the start. No limit counts them, and they remain without any record."""
    return max(0, min(heap - used for heap, used in (limited.emptied, stock.emptied)))


def broken_invariants(application: Application, kind: str, limited: Run, stock: Run) -> list[str]:
    """The bounds and the progress that hold for any seed. A run itself fails if it skips or reorders a record, or misses its goal."""
    found = {
        "the live heap exceeds 1.5 times the limit": kind == "soft" and limited.heap_bytes - metrics_bytes(limited, stock) > 1.5 * LIMIT_BYTES,
        "the limit is exceeded": kind == "hard" and limited.used_bytes > LIMIT_BYTES,
        "a round misses a partition": limited.records >= round_records(application) and limited.least_records == 0 < stock.least_records}
    return [name for name, applies in found.items() if applies]


def faults(application: Application, kind: str, limited: Run, stock: Run) -> list[str]:
    """The invariants, and every comparison that does not concern speed. `kind` is soft or hard."""
    is_idle = application.pattern == "idling"
    error_bytes = max(max(used - heap, heap - metrics_bytes(limited, stock) - used) for heap, used in limited.samples)
    found = {
        "FetchedBytes is not the live heap": kind == "soft" and error_bytes > LIMIT_BYTES / 4,
        "a partition starves": limited.least_records < stock.least_records // 2,
        "too many bytes are received": limited.received_bytes > 1.25 * stock.received_bytes,
        "idle consumers hold more than stock ones": is_idle and limited.samples[-1][0] > stock.samples[-1][0] + NOISE_BYTES,
        "a small application holds more": not is_idle and stock.heap_bytes <= LIMIT_BYTES / 2 and limited.heap_bytes > stock.heap_bytes + NOISE_BYTES}
    return broken_invariants(application, kind, limited, stock) + [name for name, applies in found.items() if applies]
