#!/usr/bin/env python3
"""Generates ordinary days from seeds, runs each on weir and on Apache Kafka 4.4.0, and compares what their clients notice.

On a day that uses under half of the budget, no limit of weir may act, and no count may be above Kafka's by more than two runs of Kafka
differ. No day may lose records. Each run's result is stored, so a second call resumes the first, and another WEIR_BIN reuses Kafka's runs.
Needs root and tests/setup.sh."""

import argparse
import dataclasses
import hashlib
import json
import pprint
import signal
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weirtest import measure

measure.in_venv()

import figures
from ordinary import clients, plan, run, verdict
from ordinary.verdict import Result
from weirtest import brokers
from weirtest.cluster import JVM, WEIR

HOLDS, MISSED, FAILED, NOT_ORDINARY, STORED = "holds", "MISSED", "FAILED", "differs, but uses half of the budget or more", "is stored"
RECORDED_COUNTS = ("disconnections, java", "dropped packets")


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:10]


class Campaign:
    def __init__(self, options: argparse.Namespace, classes: Path) -> None:
        self.options, self.classes, self.compiling = options, classes, threading.Lock()
        self.pairs: list[tuple[Result, Result]] = []
        self.runs: dict[str, list[Result]] = {"weir": [], "Kafka": []}
        # For each day with gates, whether a count is above Kafka's.
        self.is_higher: list[bool] = []
        self.build = "" if options.only == "kafka" else f"weir-{digest(brokers.BINARY.read_bytes())}"

    def result(self, day: plan.Day, kind: str, name: str) -> Result:
        """Runs the day unless its result is stored. The output of every attempt is kept beside the result."""
        path = self.options.out / f"{day.seed}-{digest(' '.join([repr(day), *self.options.override]).encode())}" / f"{name}{'-latency' * self.options.latency}.json"
        if not path.exists():
            with self.compiling:
                if not any(self.classes.iterdir()):
                    clients.compile_java(self.classes)
            path.parent.mkdir(parents=True, exist_ok=True)
            # Unlike SIGKILL, SIGTERM lets a run unmount its disk.
            command = ["setpriv", "--pdeathsig", "TERM", sys.executable, __file__, str(day.seed), "--run", kind, str(self.classes), str(path)]
            command += ["--latency"] * self.options.latency + [f"--override={it}" for it in self.options.override]
            with path.with_suffix(".log").open("a") as log:
                if subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True):
                    raise ChildProcessError(f"see {log.name}")
        return Result(**json.loads(path.read_text()))

    def judge(self, day: plan.Day) -> tuple[str, list[str]]:
        if self.options.only == "kafka":
            self.result(day, JVM, "kafka-1")
            return STORED, []
        ours = self.result(day, WEIR, self.build)
        missed = verdict.limits(ours)
        if self.options.only:
            missed += verdict.counts_alone(ours, day)
        else:
            kafka = [self.result(day, JVM, "kafka-1")]
            self.pairs.append((ours, kafka[0]))
            if verdict.counts(ours, kafka):
                kafka.append(self.result(day, JVM, "kafka-2"))
                missed += verdict.counts(ours, kafka)
            if self.options.latency:
                missed += verdict.latencies(ours, kafka[0])
            if verdict.is_gated(ours):
                self.is_higher.append(bool(verdict.counts(ours, kafka)))
            self.runs["weir"].append(ours)
            self.runs["Kafka"] += kafka
        if not missed:
            return HOLDS, []
        return MISSED if verdict.is_gated(ours) else NOT_ORDINARY, missed

    def report(self, day: plan.Day) -> str:
        try:
            outcome, reasons = self.judge(day)
        except ChildProcessError as error:
            outcome, reasons = FAILED, [str(error)]
        print("\n    ".join([f"{day}: {outcome}", *reasons]) + "\n", end="", flush=True)
        return outcome

    def print_totals(self) -> None:
        rows: list[list[object]] = [["count", "weir", "Kafka's first runs", "days with more on weir", "days with more on Kafka"]]
        for name in sorted({name for pair in self.pairs for it in pair for name in it.counts}):
            days = [(ours.counts.get(name, 0), kafka.counts.get(name, 0)) for ours, kafka in self.pairs]
            rows.append([name, *map(sum, zip(*days)), sum(ours > kafka for ours, kafka in days), sum(ours < kafka for ours, kafka in days)])
        measure.print_table(rows)

    def record(self) -> None:
        figures.record("days", len(self.is_higher))
        figures.record("days with a higher count", sum(self.is_higher))
        for broker, runs in self.runs.items():
            for name in RECORDED_COUNTS:
                figures.record(f"{name}, {broker}, worst run", max(it.counts.get(name, 0) for it in runs))


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", nargs="*", type=seeds, default=[seeds("1-60")], help="seeds, or ranges such as the default 1-60")
    parser.add_argument("--list", action="store_true", help="print the days and run nothing")
    parser.add_argument("--only", choices=("weir", "kafka"), help="weir: check the limits and the counts that must be 0; kafka: store its first runs")
    parser.add_argument("--latency", action="store_true", help="also compare latencies, after a warm-up; needs an idle machine")
    parser.add_argument("--override", action="append", default=[], metavar="K=V", help="a property of all brokers, for a control")
    parser.add_argument("--jobs", type=int, default=1, help="days that run side by side")
    parser.add_argument("--out", type=Path, default=brokers.ROOT / "target" / "days", help="the directory of the results")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a day misses a gate")
    parser.add_argument("--run", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not all("=" in it for it in options.override):
        parser.error("--override takes K=V")
    days = [plan.generate(seed) for seed in dict.fromkeys(seed for it in options.seeds for seed in it)]
    if options.list:
        pprint.pp(days, width=150)
        return 0
    if options.run:
        signal.signal(signal.SIGTERM, lambda *_: (signal.signal(signal.SIGTERM, signal.SIG_IGN), sys.exit(143)))
        kind, classes, path = options.run
        result = run.run(days[0], kind, options.latency, Path(classes), dict(it.split("=", 1) for it in options.override))
        Path(path).write_text(json.dumps(dataclasses.asdict(result), indent=1))
        return 0
    # The runs end with this process, so an interrupt need not wait for them.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    with tempfile.TemporaryDirectory(prefix="weir-days-") as classes, ThreadPoolExecutor(options.jobs) as pool:
        campaign = Campaign(options, Path(classes))
        outcomes = Counter(pool.map(campaign.report, days))
    if campaign.pairs:
        campaign.print_totals()
    if campaign.pairs and FAILED not in outcomes:
        campaign.record()
    print("; ".join(f"{outcome}: {count} of {len(days)} days" for outcome, count in outcomes.items()))
    return int(FAILED in outcomes or options.check and MISSED in outcomes)


if __name__ == "__main__":
    sys.exit(main())
