"""Kills a weir server again and again under load, and holds it to everything that it has answered.

A round: load for a moment, a rush at its end, then kill -9, or kill -9 again during the recovery, or SIGTERM and kill -9 during the stop, or
a clean stop; then a start on the same directories, and every check of checks.py with the load going on. At the end
everything is answered, read once more, stopped cleanly, and judged by Kafka's own DumpLogSegments. WEIR_SEED sets the schedule and
all of the load. How fast it serves again is reported, not judged, but for a limit on a hang."""

import random
import re
import statistics
import threading
import time

import pytest

from crash import checks, load, tails
from weirtest import brokers
from weirtest.frames import Client, Failure, Unanswered, batch, values_of
from weirtest.kit import wait_until
from weirtest.wire import Wire

KILL, RECOVERY, STOP, CLEAN = "kill -9", "kill -9 in recovery", "kill -9 in stop", "clean stop"
HANG = 600  # seconds until a start or a stop counts as none
LOADED_CHECK_SECONDS = 3


class Rounds:
    def __init__(self, test, count):
        self.test, self.count, self.random, base = test, count, random.Random(test.seed), test.scratch
        self.dirs = [base / "broker" / "data" / name for name in ("a", "b")]
        overrides = {
            "log.dirs": ",".join(map(str, self.dirs)),
            "log.retention.check.interval.ms": "1000",
            "log.initial.task.delay.ms": "0",
            "offsets.topic.segment.bytes": str(1 << 20),
            # Snapshots of the metadata, while things die.
            "metadata.log.max.record.bytes.between.snapshots": "30000",
            "auto.create.topics.enable": "false",
        }
        self.broker = brokers.Broker("weir", base / "broker", overrides, budget="64MiB")
        self.client = Client(self.broker.bootstrap)
        self.ledger = load.Ledger(base)
        self.checker = checks.Checker(self.ledger, self.broker.bootstrap)
        self.starts, self.stops, self.served = [0.1], [0.05], []
        self.deaths = dict.fromkeys((KILL, RECOVERY, STOP, CLEAN), 0)
        self.load = None

    def schedule(self):
        """Every kind in turn, in a random order, so that a short run has them all."""
        while True:
            kinds = [KILL, KILL, RECOVERY, RECOVERY, STOP, STOP, CLEAN]
            self.random.shuffle(kinds)
            yield from kinds

    def run(self):
        tails.create(self.client, [load.PROBE[0]], 1, {})
        for topic, (count, configs) in load.TOPICS.items():
            tails.create(self.client, [topic], count, configs)
        for group in (load.GROUP, load.SIMPLE_GROUP):
            self.commit_once(group)
        self.load = load.Load(self.ledger, self.broker.bootstrap, self.test.seed)
        for number, kind in zip(range(1, self.count + 1), self.schedule()):
            began = time.monotonic()
            time.sleep(self.random.uniform(0.3, 2.0))
            self.load.rush(True)
            time.sleep(self.random.uniform(0.02, 0.25))
            how = self.die(kind)
            self.load.rush(False)
            seconds = serving(self.broker, self.client, self.ledger)
            self.served.append(seconds)
            self.starts.append(seconds)
            read = self.checker.records_read
            self.check_under_load()
            print(f"round {number:3}: {how}; serves after {seconds * 1000:.0f} ms; {self.checker.records_read - read:,} records "
                  f"read back; {time.monotonic() - began:.1f} s", flush=True)
            if self.ledger.failures:
                raise Failure(self.ledger.failures[0])
            for worker in self.load.all():
                worker.lives()
        self.finish()

    def commit_once(self, group):
        """The load never replaces this commit, so every compaction has to keep it."""
        wire = Wire(self.broker.bootstrap)
        wait_until(lambda: wire.find_coordinator(group) == 0 and wire.commit(group, *load.PROBE, 0) == 0, f"a commit of {group}")
        wire.close()
        self.ledger.commits[(group, *load.PROBE)] = 0

    def check_under_load(self):
        """Producers stop after a while. Otherwise a slow check leaves more records to the next one, which is slower still."""
        timer = threading.Timer(LOADED_CHECK_SECONDS, self.load.hold, [True])
        timer.start()
        self.checker.check(self.load.admin)
        timer.cancel()
        timer.join()
        self.load.hold(False)

    def die(self, kind):
        broker = self.broker
        if broker.process.poll() is not None:
            raise Failure(f"the broker ended by itself with {broker.process.returncode}:\n{broker.tail()}")
        self.deaths[kind] += 1
        if kind == CLEAN:
            began = time.monotonic()
            code = broker.stop(HANG)
            self.stops.append(time.monotonic() - began)
            if code != 0:
                raise Failure(f"clean stop: exit code {code}\n{broker.tail()}")
            return f"{kind} in {self.stops[-1] * 1000:.0f} ms"
        if kind == STOP:
            pause = self.random.uniform(0, 1.1 * statistics.median(self.stops))
            broker.process.terminate()
            time.sleep(pause)
            state = "was still stopping" if broker.process.poll() is None else "had stopped"
            broker.kill()
            return f"{kind} after {pause * 1000:.0f} ms ({state})"
        broker.kill()
        if kind == KILL:
            return kind
        pauses = []
        for _ in range(self.random.choice((1, 1, 2, 3))):
            broker.launch()
            pauses.append(self.random.uniform(0, 1.2 * statistics.median(self.starts)))
            time.sleep(pauses[-1])
            if broker.process.poll() is not None:
                raise Failure(f"the broker ended with {broker.process.returncode} at its start:\n{broker.tail()}")
            broker.kill()
        return f"{kind} after " + ", ".join(f"{p * 1000:.0f} ms" for p in pauses)

    def finish(self):
        self.load.finish(300)
        self.checker.check(self.load.admin, last=True)
        self.checker.all_answered()
        if self.ledger.failures:
            raise Failure(self.ledger.failures[0])
        self.die(CLEAN)
        serving(self.broker, self.client, self.ledger)
        self.checker.check(self.load.admin, last=True)
        self.no_leftovers()
        self.die(CLEAN)
        self.files = dump(self.test, self.dirs)

    def no_leftovers(self):
        """Folders of partitions that there are, and of no others: what was to be deleted is deleted in the end."""
        shown = self.client.topics()
        wanted = {f"{topic}-{p}" for topic, (_, count) in shown.items() for p in range(count)} | {"__cluster_metadata-0"}
        deadline = time.monotonic() + 300
        while True:
            there = {entry.name for d in self.dirs for entry in d.iterdir() if entry.is_dir()}
            if there == wanted:
                return
            if time.monotonic() > deadline:
                raise Failure(f"folders left over: {sorted(there - wanted)[:10]}, missing: {sorted(wanted - there)[:10]}")
            time.sleep(0.2)

    def summary(self):
        served = sorted(s * 1000 for s in self.served)
        return {"deaths": self.deaths, "answered": self.ledger.counts, "records read": self.checker.records_read,
                "doubled by plain producers": self.checker.doubled,
                "dumped files": getattr(self, "files", 0),
                "serving again, ms": {"min": round(served[0]), "median": round(statistics.median(served)), "max": round(served[-1])}
                if served else None}


def serving(broker, client, ledger=None):
    """Starts the broker; returns the seconds from exec until Metadata, Produce (acks=all) and Fetch have succeeded."""
    client.close()
    broker.launch()
    began = time.monotonic()
    value = b"probe %d" % time.time_ns()
    while True:
        if broker.process.poll() is not None:
            raise Failure(f"the broker ended with {broker.process.returncode} at its start:\n{broker.tail()}")
        if time.monotonic() - began > HANG:
            raise Failure(f"the broker does not serve within {HANG} s:\n{broker.tail()}")
        try:
            if load.PROBE[0] not in client.topics([load.PROBE[0]]):
                raise Unanswered("no topic yet")
            error, offset = client.produce({load.PROBE: batch([value], int(time.time() * 1000))})[load.PROBE]
            if error:
                raise Unanswered(f"produce: error {error}")
            error, _, _, data = client.fetch(*load.PROBE, offset)
            if error:
                raise Unanswered(f"fetch: error {error}")
            if (offset, value) not in values_of(data):
                raise Failure(f"{load.PROBE} does not have at {offset} what was just acknowledged there")
            if ledger:
                ledger.probes.append((offset, value))
                ledger.count("probes")
            return time.monotonic() - began
        except Unanswered:
            client.close()
            time.sleep(0.002)


def dump(test, dirs):
    """Kafka's own reader over every file. Returns how many it read."""
    partitions = sorted(d for top in dirs for d in top.iterdir() if d.is_dir())
    files = {suffix: [f for d in partitions if d.name != "__cluster_metadata-0" for f in sorted(d.glob("*" + suffix))]
             for suffix in (".log", ".index", ".timeindex", ".txnindex", ".snapshot")}
    metadata = [d for d in partitions if d.name == "__cluster_metadata-0"]
    decoded = [f for d in metadata for pattern in ("*.log", "*.checkpoint") for f in sorted(d.glob(pattern))]
    indexes = files[".index"] + files[".timeindex"]
    offsets = [f for f in files[".log"] if f.parent.name.startswith("__consumer_offsets-")]
    cleanable = [f for f in offsets if f != max(f.parent.glob("*.log"))]
    jobs = [(["--deep-iteration"], files[".log"]), (["--verify-index-only"], indexes), (["--index-sanity-check"], indexes),
            ([], files[".snapshot"] + files[".txnindex"]), (["--cluster-metadata-decoder"], decoded), (["--offsets-decoder"], offsets)]
    for options, names in jobs:
        # One file at a time, because the tools' JVM keeps the whole output in its heap.
        for name in names:
            code, out, err = test.tool("4.4.0", "DumpLogSegments", *options, "--files", str(name), ok=False, timeout=HANG)
            complaints = [line for line in err.splitlines() if line.strip() and not known(line) and not (name in cleanable and is_gap(line))]
            complaints += [line for line in out.splitlines() if "isvalid: false" in line or "invalid" in line.lower()
                           or "could not" in line.lower() or "not found" in line.lower() or "mismatch" in line.lower()]
            # The tool keeps one complaint for each offset, so a gap can hide a duplicate before it.
            dumped = [int(it) for it in re.findall(r"^\| offset: (\d+)", out, re.MULTILINE)]
            complaints += [f"offset {a} is followed by {b}" for a, b in zip(dumped, dumped[1:]) if a >= b]
            if code or complaints or "Dumping" not in out:
                raise Failure(f"DumpLogSegments {' '.join(options)} of {name} exits with {code}:\n" + "\n".join(complaints[:10]))
    return sum(len(names) for _, names in jobs)


def is_gap(line):
    """Whether the line reports skipped offsets, which compaction leaves."""
    found = re.fullmatch(r" *(\d+) is followed by (\d+)", line)
    return found and int(found[1]) < int(found[2])


def known(line):
    """Complaints of 4.4.0 that are false or none: the first offset of a segment that does not begin at 0, loggers."""
    return line.startswith(("Non-consecutive offsets in", "SLF4J", "WARNING:")) or "-1 is followed by" in line or "StatusLogger" in line


@pytest.mark.jvm
@pytest.mark.seconds(60)
@pytest.mark.timeout(3000)
def test_rounds_of_kill_9_under_load(test):
    rounds = Rounds(test, 60 if test.full else 7)
    rounds.run()
    test.prove(f"seed {test.seed}: {rounds.summary()}")


@pytest.mark.seconds(15)
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("case", [tails.many_tails, tails.old_log])
def test_recovery_reads_only_the_tails(test, case):
    # A budget that has room for the batches of 2,000 partitions and their logs.
    # The scrubber would add to the bytes that the process reads.
    broker = brokers.Broker("weir", test.scratch / "broker", {"scrub.bytes.per.second": 0}, budget="128MiB")
    tails.create(Client(broker.bootstrap), [load.PROBE[0]], 1, {})
    test.prove(case(broker, serving, not test.full))
