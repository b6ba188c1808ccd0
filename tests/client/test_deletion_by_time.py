"""`weir records delete --older-than` and `weir group reset-offsets --by-duration` on generated logs, compared with what was written."""

import contextlib
import itertools
import json
import os
import pty
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from client.shared import ALL, KAFKA_3, WEIR, on
from client.test_admin_commands import Command
from weirtest import batches, brokers, frames, jvm, plugins, stores, tiered
from weirtest.cluster import JVM, Cluster
from weirtest.kit import CODECS, WAIT, check, equal, wait_until
from weirtest.weir import read_all
from weirtest.wire import Wire

DAY_MS, SEGMENT_BYTES = 86_400_000, 1 << 20
OLD, NEW, MIXED, UNDATED = "old", "new", "mixed", "undated"
LOCAL, TIERED, COMPACTED, TRANSACTIONAL = "local", "tiered", "compacted", "transactional"
CONFIGS = {
    TIERED: {"remote_storage_enable": "true", "local_retention_bytes": 1},
    COMPACTED: {"cleanup_policy": "compact,delete", "min_cleanable_dirty_ratio": 0.01},
}


class Log:
    """Partition 0 of a topic, with what was written to it. Old records are 8 to 60 days old, and new ones 1 hour to 6 days."""

    def __init__(self, rng: random.Random, topic: str, connect: Callable[[], Wire], kind: str = LOCAL) -> None:
        self.rng, self.topic, self.connect, self.kind, self.start = rng, topic, connect, kind, 0
        self.client, self.written = connect(), {}

    def _time(self, age: str) -> int:
        days = self.rng.uniform(8, 60) if age == OLD else self.rng.uniform(0.05, 6)
        return -1 if age == UNDATED else batches.now_ms() - int(days * DAY_MS)

    def append(self, age: str, value_bytes: int = 10) -> None:
        """One batch. A mixed one has old records and then new ones, or the reverse."""
        ages = self.rng.sample([OLD, NEW], 2) if age == MIXED else [age] * self.rng.randint(1, 5)
        first = self._time(ages[0])
        step, codec = self._time(ages[1]) - first if age == MIXED else 0, self.rng.choice(CODECS)
        key = b"%d" % self.rng.randrange(3) if self.rng.random() < 0.5 else self.rng.randbytes(8)
        batch = frames.batch([self.rng.randbytes(value_bytes // len(ages)) for _ in ages], first, step_ms=step, key=key,
                             codec=CODECS.index(codec), compress=batches.COMPRESS[codec])
        [base] = wait_until(lambda: (result := self.client.produce(self.topic, 0, batch))[0] == 0 and [result[1]], "Produce")
        self.written |= {base + n: (it, key) for n, it in enumerate(ages)}

    def fill(self, ages: list[str], segments: float) -> None:
        for _ in range(int(segments * 8)):
            self.append(self.rng.choice(ages), SEGMENT_BYTES // 8)

    def transact(self, producer, ages: list[str]) -> None:
        """Writes the records of a transaction, and leaves it open."""
        producer.begin_transaction()
        for age in ages:
            producer.produce(self.topic, b"t", partition=0, timestamp=self._time(age),
                             on_delivery=lambda error, record, age=age: self.written.update({record.offset(): (age, None)}))
        equal(producer.flush(WAIT), 0, "the unsent records")

    def begin(self, is_backfill: bool) -> None:
        """Deletes the first records. In a backfill, a deleted record is the only new one of the first segment."""
        for age in [NEW] if is_backfill else self.rng.choices([OLD, NEW, MIXED], k=self.rng.randint(0, 3)):
            self.append(age)
        self.start = len(self.written)
        self.fill([OLD], self.rng.uniform(1.2, 2) if is_backfill else self.rng.uniform(0, 1.5))
        equal(self.client.delete_records(self.topic, 0, self.start), (0, self.start), "DeleteRecords")

    def allowed_starts(self) -> tuple[range, bool]:
        """The offsets at which the records that are not old may begin, and whether the first of those is undated."""
        end = self.connect().offset_for(self.topic, 0, tiered.LATEST)[1]
        kept = sorted(offset for offset, (age, _) in self.written.items() if offset >= self.start and age != OLD)
        latest = {key: offset for offset, (_, key) in sorted(self.written.items())}
        lasting = [offset for offset in kept if self.kind != COMPACTED or latest[self.written[offset][1]] == offset]
        return range([*kept, end][0], [*lasting, end][0] + 1), bool(kept) and self.written[kept[0]][0] == UNDATED

    def violations(self, t, repeats: int = 1) -> list[str]:
        allowed, is_undated = self.allowed_starts()
        found, records = [], Command(t, "records")
        [reset] = Command(t, "group").json("reset-offsets", self.topic, "--topic", self.topic, "--by-duration", "P7D")
        offset = reset["offsets"][0]["new_offset"]
        # The broker's search also finds a transaction's marker, which is new. Starting there skips nothing.
        is_at_marker = self.kind == TRANSACTIONAL and offset not in self.written and offset < allowed[0]
        if offset not in allowed and not is_undated and not is_at_marker:
            found.append(f"the reset chose offset {offset}, not {allowed}")
        for _ in range(repeats):
            done = records.run("delete", self.topic, "--older-than", "7d", "--force")
            [start] = wait_until(lambda: (result := self.connect().offset_for(self.topic, 0, tiered.EARLIEST))[0] == 0 and [result[1]], "the start")
            if start > allowed[-1]:
                return [*found, f"LOSS: the log starts at {start}, not {allowed}, after exit code {done.returncode}"]
        if (start, done.returncode) != (self.start, 1) if is_undated else start not in allowed or done.returncode:
            found.append(f"the log starts at {start}, not {allowed}, after exit code {done.returncode}: {done.stderr}")
        return found


@contextlib.contextmanager
def repeatedly(step: Callable[[], object]) -> Iterator[None]:
    stopped = threading.Event()

    def run() -> None:
        while not stopped.is_set():
            step()
    with ThreadPoolExecutor(1) as pool:
        background = pool.submit(run)
        try:
            yield
        finally:
            stopped.set()
        background.result()


def live_producer(log: Log) -> contextlib.AbstractContextManager[None]:
    log.append(NEW)
    client = log.connect()
    return repeatedly(lambda: client.produce(log.topic, 0, frames.batch([b"live"], batches.now_ms(), key=b"live")))


def generate(t, rng: random.Random, kind: str, is_backfill: bool) -> Log:
    from confluent_kafka import Producer
    topic = t.topic(kind, segment_bytes=SEGMENT_BYTES, retention_ms=-1, **CONFIGS.get(kind, {}))
    log = Log(rng, topic, lambda: Wire(t.bootstrap), kind)
    log.begin(is_backfill)
    if kind == TRANSACTIONAL:
        log.producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": topic, "transaction.timeout.ms": 900_000})
        log.producer.init_transactions(WAIT)
        for ages in ([OLD], [OLD] * 3, rng.choices([OLD, NEW], k=3)):
            log.transact(log.producer, ages)
            rng.choice([log.producer.commit_transaction, log.producer.abort_transaction])(WAIT)
        log.transact(log.producer, rng.choices([OLD, NEW], k=4))
    ages = [NEW] if is_backfill else rng.choice([[OLD], [OLD, MIXED], [OLD, OLD, NEW, MIXED], [OLD] if kind == COMPACTED else [OLD, UNDATED]])
    log.fill(ages, rng.uniform(2.2, 3) if kind in CONFIGS else rng.uniform(0.2, 1))
    if kind == COMPACTED:
        wait_until(lambda: len(read_all(t, topic, start=log.start)) < len(log.written) - log.start, "compaction", pause=0.3)
    return log


@pytest.mark.seconds(45)
@pytest.mark.parametrize("kind", [pytest.param(kind, marks=[] if kind == WEIR else [pytest.mark.jvm]) for kind in ALL])
def test_only_old_records_of_generated_logs_are_deleted(test, kind):
    version = kind.removeprefix("kafka-")
    store = stores.Directory(test.scratch / "store") if kind == WEIR else plugins.Faulty(test.scratch / "store", version)
    properties = {
        **tiered.QUICK, **store.properties(), "log.cleaner.backoff.ms": 100, "offsets.topic.num.partitions": 1,
        "transaction.state.log.num.partitions": 1,
        **({} if kind == WEIR else {
            "remote.log.metadata.manager.listener.name": "PLAINTEXT", "rlmm.config.remote.log.metadata.topic.min.isr": 1,
            "rlmm.config.remote.log.metadata.topic.num.partitions": 1, "log.cleaner.dedupe.buffer.size": 4 << 20,
            "remote.fetch.max.wait.ms": 20_000, "broker.session.timeout.ms": 600_000})}
    options = {} if kind == WEIR else {"heap": "384m", "java_options": jvm.quick(version)}
    with brokers.shared(kind, properties, test.scratch / "broker", **options) as server:
        test.weir, test.bootstrap, rng = brokers.BINARY, server.bootstrap, random.Random(test.seed)
        shapes = itertools.product([True] + [False] * (8 if test.full else 1), (LOCAL, TIERED, COMPACTED, TRANSACTIONAL), (False, True))
        logs, found = [(generate(test, rng, storage, is_backfill), is_live) for is_backfill, storage, is_live in shapes], []
        for log, is_live in logs:
            if log.kind == TIERED:
                wait_until(lambda log=log: len(list((server.data / f"{log.topic}-0").glob("*.log"))) == 1, "the removal of local segments")
            with live_producer(log) if is_live else contextlib.nullcontext():
                found += [f"{log.kind}, {'live' if is_live else 'idle'}: {it}" for it in log.violations(test, 8 if is_live else 1)]
        check(not found, f"WEIR_SEED={test.seed}", "\n" + "\n".join(found))
    test.prove(f"in {len(logs)} logs, exactly the records before the first one that is not old were deleted (seed {test.seed})")


@contextlib.contextmanager
def at_the_confirmation(t, *arguments: str) -> Iterator[list[subprocess.CompletedProcess[str]]]:
    """Runs the body while `weir records delete` waits for a confirmation, and then confirms. The list gets the result."""
    keyboard, terminal = pty.openpty()
    command = [t.weir, "records", "delete", *arguments, "-b", t.bootstrap, "--format", "json"]
    with subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            prompt, result = b"", []
            while b"(y/n)" not in prompt:
                prompt += (part := os.read(process.stderr.fileno(), 4096))
                check(part, "no confirmation:", prompt)
            yield result
            os.write(keyboard, b"y\n")
            output = process.communicate(timeout=WAIT)
            result.append(subprocess.CompletedProcess(command, process.returncode, *output))
        finally:
            process.kill()


@pytest.mark.jvm
@pytest.mark.alone
@pytest.mark.seconds(60)
@pytest.mark.parametrize("version", ["4.4.0", pytest.param("3.9.2", marks=pytest.mark.full)])
def test_deletion_while_leaders_change(test, version):
    with Cluster(test, [JVM, WEIR], version, short_sessions=True) as cluster:
        cluster.weir, rng, leaders = str(brokers.BINARY), random.Random(test.seed), itertools.cycle([2, 1])
        topic = cluster.create_topic([[1, 2]], {"segment.bytes": SEGMENT_BYTES, "retention.ms": -1})
        log = Log(rng, topic, lambda: cluster.wait_leader(topic).wire())
        log.begin(is_backfill=True)
        for _ in range(3):
            log.fill([OLD], 6)
            log.append(MIXED)
            with repeatedly(lambda: cluster.move_leader(topic, 0, next(leaders))):
                equal(log.violations(cluster, 3), [], f"the violations with WEIR_SEED={test.seed}")
            log.client, log.start = log.connect(), max(log.written) + 1
            equal(log.client.delete_records(topic, 0, log.start), (0, log.start), "DeleteRecords")
        for leader in (1, 2):
            cluster.move_leader(topic, 0, 3 - leader)
            log.client = log.connect()
            log.append(OLD)
            with at_the_confirmation(cluster, topic, "--older-than", "7d") as done:
                cluster.move_leader(topic, 0, leader)
            equal((done[0].returncode, json.loads(done[0].stdout)[0]["log_start_offset"]), (0, max(log.written) + 1), done[0].stderr)
        test.prove("a deletion follows the leader while it reads, and after the confirmation")

        topic, other = (cluster.create_topic([ids], {"retention.ms": -1}, name) for name, ids in (("a", [2, 1]), ("b", [2])))
        cluster[1].stop()
        cluster.wait_isr(topic, 0, [2])
        old = frames.batch([b"old"] * 10, batches.now_ms() - 30 * DAY_MS)
        equal([cluster[2].wire().produce(name, 0, old)[0] for name in (topic, other)], [0, 0], "Produce")
        # Broker 1 returns without these records, after their leader has failed.
        with at_the_confirmation(cluster, topic, other, "--older-than", "7d", "--timeout", "10000") as done:
            cluster[2].kill()
            cluster[1].start()
            cluster.wait_fenced(2)
            wait_until(lambda: not cluster.elect(topic, 0, unclean=True), "an unclean election")
            client = cluster.wait_leader(topic, 0, [1]).wire()
            equal(client.produce(topic, 0, frames.batch([b"new"] * 20, batches.now_ms())), (0, 0), "Produce")
        truncated, offline = json.loads(done[0].stdout)
        check(done[0].returncode == 1 and "truncated" in truncated["error"] and "timed out" in offline["error"], done)
        equal(client.offset_for(topic, 0, tiered.EARLIEST), (0, 0), "the start of the new leader's log")
        test.prove("after an unclean election, the new records at the examined offsets are kept")


@on(*ALL)
def test_a_topic_that_is_created_again_during_the_confirmation_is_kept(t):
    topic, client = t.topic(), Wire(t.bootstrap)
    Log(random.Random(t.seed), topic, lambda: client).append(OLD)
    with at_the_confirmation(t, topic, "--older-than", "7d") as done:
        Command(t, "topic")("delete", topic)
        Command(t, "topic")("create", topic, "--partitions", 1)
        wait_until(lambda: client.produce(topic, 0, frames.batch([b"new"] * 20, batches.now_ms()))[0] == 0, "Produce")
    check(done[0].returncode == 1 and "created again" in done[0].stderr, done)
    equal(client.offset_for(topic, 0, tiered.EARLIEST), (0, 0), "the start of the new topic")
    t.prove("the confirmed offsets apply only to the topic that was examined")


@on(WEIR, KAFKA_3)
def test_a_batch_that_cannot_be_read_stops_only_its_partition(t):
    topic, client, records = t.topic(partitions=2), Wire(t.bootstrap), Command(t, "records")
    for index, size in enumerate((8 << 20, 10)):
        batch = frames.batch([bytes(size)], batches.now_ms() - 30 * DAY_MS)
        wait_until(lambda index=index, batch=batch: client.produce(topic, index, batch)[0] == 0, "Produce")
    arguments = ("delete", topic, "--older-than", "7d", "--force")
    results = json.loads(records.fails("buffer.memory", *arguments, "-X", "buffer.memory=4MiB", "--format", "json"))
    equal([(it["log_start_offset"], it["executed"]) for it in results], [(None, False), (1, True)], "the results")

    screen, terminal = pty.openpty()
    subprocess.run([t.weir, "records", *arguments, "-b", t.bootstrap], stdout=subprocess.DEVNULL, stderr=terminal, timeout=WAIT, check=True,
                   env={**os.environ, "TERM": "xterm"})
    os.close(terminal)
    check(b"Checking timestamps" in os.read(screen, 4096), "no progress on a terminal")
    equal(client.offset_for(topic, 0, tiered.EARLIEST), (0, 1), "the start with enough memory")
    t.prove("unread records are not deleted, and a terminal shows the progress")


@pytest.mark.seconds(8)
def test_a_reset_confirms_an_offset_of_a_tiered_topic_only_up_to_a_limit(test):
    with tiered.Tiered(test, stores.Directory(test.scratch / "store"), budget_mib=256) as server:
        test.weir, test.bootstrap = brokers.BINARY, server.bootstrap
        topic, client, group = test.topic(remote_storage_enable="true", retention_ms=-1), server.wire(), Command(test, "group")
        old = batches.build([bytes(1 << 20)] * 10, batches.now_ms() - 30 * DAY_MS, codec="zstd")
        for batch in [old] * 30 + [batches.build([b"new"])]:
            equal(client.produce(topic, 0, batch)[0], 0, "Produce")
        for start, is_confirmed in ((1, False), (100, True)):
            equal(client.delete_records(topic, 0, start), (0, start), "DeleteRecords")
            equal(group.rows("reset-offsets", "g", "--topic", topic, "--by-duration", "P7D")[0]["NEW-OFFSET"], "300", "the offset")
            equal(f"{topic}-0 rests on the broker's search" not in group.stderr, is_confirmed, group.stderr)
    test.prove("200 MiB are read to confirm an offset, and 299 MiB lead to a warning")


@on(*ALL)
@pytest.mark.seconds(15)
def test_a_reset_to_the_end_reads_from_the_start_and_names_what_it_leaves_out(t):
    group, client, old_ms = Command(t, "group"), Wire(t.bootstrap), batches.now_ms() - 30 * DAY_MS
    large = [batches.build([bytes(1 << 20)] * 10, old_ms + n * 1000, codec="zstd") for n in range(35)]
    for written, expected, says in (
        ([frames.batch([b"undated"], -1), frames.batch([b"old"], old_ms)], 0, "has no timestamp"),
        (large, 350, "not all were checked"),
        (large[::-1], 350, "reading up to"),
    ):
        topic = t.topic(retention_ms=-1)
        for batch in written:
            equal(client.produce(topic, 0, batch)[0], 0, "Produce")
        resets = group.json("reset-offsets", "-G", t.name("a"), "-G", t.name("b"), "--topic", topic, "--by-duration", "P7D")
        equal(([it["offsets"][0]["new_offset"] for it in resets], group.stderr.count(says)), ([expected] * 2, 1), group.stderr)
    t.prove("an undated record stops a reset, more than 256 MiB are read only after a notice, and groups share the search")
