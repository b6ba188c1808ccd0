"""A broker under measurement: its settings, its topics, and the CPU time of a turn."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from featured.requests import ask
from paired import COMPILING, Figures
from weirtest import brokers, logins, measure, server_log
from weirtest.encrypted import Listeners
from weirtest.kit import equal, wait_until
from weirtest.messages import Connection

WEIR, KAFKA = "weir", "kafka-4.4.0"
# The time of a JVM's compilers is counted in ticks of 10 ms.
TURN_SECONDS = 0.3
SCRAM = "SCRAM-SHA-256"
HOUR_MS = 3_600_000
LATEST = -1
COMMON = {
    **brokers.NO_SYNCS,
    # What a Java client and Kafka agree on by default.
    "ssl.cipher.suites": "TLS_AES_256_GCM_SHA384",
    # The files of a turn are gone before the next one.
    "log.segment.delete.delay.ms": 100, "log.initial.task.delay.ms": 100,
    "transaction.state.log.num.partitions": 8, "share.coordinator.state.topic.num.partitions": 8, "group.streams.initial.rebalance.delay.ms": 0,
    # Every change of a group is assigned at once, and members outlast the other broker's warm-up.
    **{f"group.{kind}.{name}": value for kind in ("consumer", "streams") for name, value in (
        ("assignment.interval.ms", 0), ("assignor.offload.enable", "false"), ("session.timeout.ms", HOUR_MS), ("max.session.timeout.ms", HOUR_MS))}}

# Further properties, for a kind of broker and its directory. Adjacent rows with the same function share their brokers.
Settings = Callable[[str, Path], Mapping[str, object]]


def default_settings(kind: str, directory: Path) -> Mapping[str, object]:
    return {}


class Server:
    """`stack` holds what ends together with the broker."""

    def __init__(self, kind: str, directory: Path, settings: Settings, stack: contextlib.ExitStack) -> None:
        self.kind, self.directory, self.stack, self._numbers = kind, directory, stack, itertools.count()
        self.listeners = Listeners(directory, SSL="SSL", SASL="SASL_PLAINTEXT")
        scram = {"sasl.enabled.mechanisms": f"PLAIN,{SCRAM}", f"{SCRAM.lower()}.sasl.jaas.config": logins.jaas(SCRAM)}
        # A compiler thread that ends would take its time out of the subtraction.
        self.broker = brokers.Broker(kind, directory, {**self.listeners.properties(SASL=scram), **COMMON, **settings(kind, directory)},
                                     ports=self.listeners.ports, java_options=["-XX:-UseDynamicNumberOfCompilerThreads"], nofile=20_000)
        stack.callback(self.broker.remove)
        stack.callback(self.broker.kill)
        self.address: str = self.broker.bootstrap
        self.client = Connection(self.address)

    def check_log(self) -> None:
        if problems := server_log.check(self.broker):
            raise RuntimeError(problems)

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def measure(self, work: Callable[[], float]) -> Figures:
        """`work` returns the number of its operations."""
        with measure.CpuTime(self.broker.pid) as cpu:
            operations = work()
        return {"rate": operations / cpu.working, COMPILING: cpu.compiling}

    def repeat(self, step: Callable[[], object], operations: int = 1) -> Figures:
        """A turn of as many steps as fit, each of which is so many operations."""
        return self.measure(lambda: operations * repeated(step))

    def create_topics(self, count: int, partitions: int, config: Mapping[str, object] | None = None) -> list[str]:
        """Returns their names once all partitions have a leader."""
        names = [self.name("topic") for _ in range(count)]
        configs = [{"name": name, "value": str(value)} for name, value in (config or {}).items()]
        ask(self.client, "CreateTopics", topics=[
            {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": configs} for name in names])
        wait_until(lambda: self.end_offsets(names, partitions), "the leaders", pause=0.01)
        return names

    def delete_topics(self, names: Sequence[str]) -> None:
        ask(self.client, "DeleteTopics", topics=[{"name": name} for name in names], timeout_ms=60_000)

    def await_removal(self) -> None:
        """Waits until no topic of `create_topics` has files."""
        wait_until(lambda: not any(self.broker.data.glob("topic*")), "the removal of the topics' files", pause=0.02)

    @contextlib.contextmanager
    def topics(self, count: int, partitions: int, config: Mapping[str, object] | None = None) -> Iterator[list[str]]:
        """A broker has one such set at a time."""
        names = self.create_topics(count, partitions, config)
        yield names
        self.delete_topics(names)
        self.await_removal()

    @contextlib.contextmanager
    def topic(self, partitions: int, config: Mapping[str, object] | None = None) -> Iterator[str]:
        with self.topics(1, partitions, config) as (name,):
            yield name

    def topic_id(self, topic: str) -> bytes:
        return bytes(self.client.topics([topic])[topic][0])

    def end_offsets(self, topics: Sequence[str], partitions: int) -> list[int]:
        """Empty if a partition has no leader."""
        wanted = [{"partition_index": index, "timestamp": LATEST} for index in range(partitions)]
        response = self.client.ask("ListOffsets", replica_id=-1, topics=[{"name": name, "partitions": wanted} for name in topics])
        found = [it for topic in response["topics"] for it in topic["partitions"]]
        return [] if any(it["error_code"] for it in found) else [it["offset"] for it in found]

    def check_count(self, topic: str, partitions: int, records: int) -> None:
        equal(sum(self.end_offsets([topic], partitions)), records, f"the records in {topic}")

    def append(self, topics: Sequence[str], partitions: int, batch: bytes, times: int = 1) -> None:
        """Appends the batch to every partition."""
        for _ in range(times):
            ask(self.client, "Produce", version=9, acks=-1, timeout_ms=60_000, topic_data=[
                {"name": name, "partition_data": [{"index": index, "records": batch} for index in range(partitions)]} for name in topics])

    def segments(self, topic: str) -> list[Path]:
        return list(self.broker.data.glob(f"{topic}-*/*.log"))

    def stored_bytes(self, topic: str) -> int:
        return sum(it.stat().st_size for it in self.segments(topic))

    def new_group(self) -> str:
        """The name of a group that does not exist yet, and whose coordinator is ready."""
        group = self.name("group")
        wait_until(lambda: not self.client.find_coordinator(group) and not self.client.committed(group, "none", 0)[0], "the coordinator")
        return group


def repeated(step: Callable[[], object]) -> int:
    """Repeats the step for the time of a turn, and returns how often it ran."""
    deadline, count = time.monotonic() + TURN_SECONDS, 0
    while time.monotonic() < deadline:
        step()
        count += 1
    return count
