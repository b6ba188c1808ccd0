"""A broker that sees 64 CPUs and many disks, and each kind of background work for it. `large_machine.c` delays or holds the calls."""

import contextlib
import glob
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from weirtest import frames, log_dirs, measure
from weirtest.batches import MIB, now_ms
from weirtest.brokers import NO_SYNCS, Broker
from weirtest.budgeted import create, produce_to_all
from weirtest.kit import equal, wait_until
from weirtest.weir import Weir
from weirtest.wire import Wire

HOLD = -1
Condition = Callable[[], bool]


class Machine:
    """`prefix` runs a command on this machine. `real` names what stays as it is: CPUS or FILES."""

    def __init__(self, directory: Path, *real: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.dir, library = directory, directory / "large_machine.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", *(f"-DREAL_{it}" for it in real), "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self.prefix = ["env", f"LD_PRELOAD={library}", f"RULE={directory / 'rule'}", f"HELD={directory / 'held'}"]

    @contextlib.contextmanager
    def delaying(self, milliseconds: int, calls: str, pattern: str) -> Iterator[None]:
        (self.dir / "held").write_text("")
        (self.dir / "rule").symlink_to(f"{milliseconds} {calls} {pattern}")
        try:
            yield
        finally:
            (self.dir / "rule").unlink()

    def held(self) -> list[Path]:
        """The paths of the calls that wait now."""
        return [Path(it) for it in (self.dir / "held").read_text().splitlines()]


class Disks(Broker):
    """A weir with the topic `t`. The method for each kind of work starts it, and returns the condition that it has ended."""

    metrics, metric = Weir.metrics, Weir.metric

    def __init__(self, machine: Machine, disks: int, partitions: int, segments: int, properties: dict[str, Any] | None = None) -> None:
        self.disks, self.partitions = [machine.dir / "weir" / f"disk{it}" for it in range(disks)], partitions
        super().__init__("weir", machine.dir / "weir", {
            "log.dirs": ",".join(map(str, self.disks)), "log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 100,
            "log.cleaner.backoff.ms": 100, "log.segment.delete.delay.ms": 0, "scrub.bytes.per.second": 0, **NO_SYNCS,
            **(properties or {})}, prefix=machine.prefix)
        self.client, self.end = Wire(self.bootstrap), 0
        self.names = create(self.client, "t", partitions, {"segment.bytes": MIB, "segment.ms": 3_600_000, "retention.ms": -1})
        for hours in range(2 * segments, 0, -2):
            self.append(now_ms() - hours * 3_600_000)
        self.settle()

    def append(self, timestamp_ms: int) -> None:
        produce_to_all(self.client, self.names, frames.batch([bytes(100)], timestamp_ms), self.end)
        self.end, self.timestamp_ms = self.end + 1, timestamp_ms

    def settle(self) -> None:
        """Flushes all logs, and then leaves one batch in each unflushed."""
        equal(self.stop(), 0, "the exit code")
        self.start()
        self.client = Wire(self.bootstrap)
        self.append(self.timestamp_ms)

    def count(self, pattern: str) -> int:
        # Path.glob fails if a directory is removed meanwhile.
        return sum(len(glob.glob(pattern, root_dir=disk)) for disk in self.disks)

    def threads(self) -> list[str]:
        return measure.thread_names(self.pid)

    def after(self, config: dict[str, Any], metric: str) -> Condition:
        before = self.metric(metric)
        equal(self.client.alter("t", config)[0], 0, "the change of the topic's config")
        return lambda: self.metric(metric) >= before + self.partitions

    def flushing(self) -> Condition:
        return self.after({"flush.ms": 1}, "weir_storage_flushes_total")

    def compaction(self) -> Condition:
        return self.after({"cleanup.policy": "compact"}, "weir_cleaner_passes_total")

    def retention(self) -> Condition:
        equal(self.client.alter("t", {"retention.bytes": 1})[0], 0, "the change of the topic's config")
        return lambda: self.count("t-*/*.log*") == self.partitions

    def recovery(self) -> Condition:
        self.kill()
        self.launch()
        return lambda: self.wait_ready() is None

    def shutdown(self) -> Condition:
        self.process.terminate()
        return lambda: self.process.poll() is not None

    def moves(self) -> Condition:
        """Each replica moves to the next disk."""
        places = log_dirs.places(self)
        targets = {name: self.disks[(self.disks.index(path) + 1) % len(self.disks)] for name, path in places.items()}
        log_dirs.alter_all(self, targets)

        def have_ended() -> bool:
            now = log_dirs.places(self)
            equal(now.keys(), targets.keys(), "the replicas in DescribeLogDirs")
            return now == targets
        return have_ended

    def finish(self, has_ended: Condition) -> None:
        wait_until(has_ended, lambda: f"the end of the work:\n{self.tail(8)}", 300)
