"""Runs the randomized operator on consecutive seeds, and prints a shortened schedule for each one that fails."""

import argparse
import dataclasses
import json
import math
import os
import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

import pytest

from weirtest import brokers, isolation
from weirtest.cluster import KAFKA_4, WEIR
from weirtest.kit import WAIT, Test
from weirtest.randomized.deployment import KINDS
from weirtest.randomized.run import Case, Outcome, run
from weirtest.randomized.schedule import Step, shrink


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/randomized.sh", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run (default: 1)")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no seed after this time")
    parser.add_argument("--rounds", type=int, default=2, help="rounds of faults for each seed, about 45 s each (default: 2)")
    parser.add_argument("--brokers", choices=KINDS, default=WEIR)
    parser.add_argument("--version", choices=brokers.KAFKA_VERSIONS, default=KAFKA_4, help="of the controllers and the JVM brokers")
    parser.add_argument("--steps", type=lambda text: tuple(map(int, text.split(","))), help="run only these steps, such as 0,3,7")
    parser.add_argument("--shrink", type=int, default=0, metavar="RUNS", help="shorten a failing schedule further with so many runs")
    parser.add_argument("--limit", type=int, default=WAIT, metavar="SECONDS", help=f"the time to recover (default: {WAIT})")
    parser.add_argument("--no-members", action="store_true", help="omit the librdkafka group members")
    parser.add_argument("--all-features", action="store_true", help="give each seed share and streams load, and a move between directories")
    parser.add_argument("--power", action="store_true", help="let one machine at a time lose its power; a standalone server always does")
    parser.add_argument("--programs", action="store_true", help="add weir's own clients, a broker with old metadata, and late requests")
    parser.add_argument("--report", type=Path, help="append a line of JSON for each seed to this file")
    return parser.parse_args()


def run_isolated(case: Case, keeps_logs: bool) -> Outcome:
    scratch = Path(tempfile.mkdtemp(prefix=f"weir-seed-{case.seed}-"))

    def child() -> dict[str, object]:
        with open(scratch / "operator.log", "w") as log:
            for stream in (sys.stdout, sys.stderr):
                os.dup2(log.fileno(), stream.fileno())
        return vars(run(Test(None, scratch, {}), case))
    try:
        outcome = Outcome(**isolation.call(child))
    except pytest.fail.Exception as error:
        outcome = Outcome(f"test error: {error}", [it.number for it in case.steps()])
    if outcome.failure and keeps_logs:
        outcome.failure += f"\nThe logs are in {scratch}"
    else:
        shutil.rmtree(scratch, ignore_errors=True)
    return outcome


def shortened(case: Case, outcome: Outcome, max_runs: int) -> Case:
    def first_anomaly(failure: str) -> list[str]:
        return re.findall(r"(?m)^([a-z][^:\n]*): (?!\d+ violations)", failure)[:1]

    def keeping(steps: list[Step]) -> Case:
        return dataclasses.replace(case, only=tuple(it.number for it in steps))

    def fails(steps: list[Step]) -> bool:
        failure = run_isolated(keeping(steps), keeps_logs=False).failure
        return bool(failure) and first_anomaly(failure) == first_anomaly(outcome.failure)
    return keeping(shrink([it for it in case.steps() if it.number in outcome.applied], fails, max_runs))


def main() -> int:
    options, began, failed = parse_arguments(), time.monotonic(), False
    for seed in range(options.seed, options.seed + options.seeds):
        if time.monotonic() - began > 60 * options.minutes:
            break
        case = Case(seed, options.brokers, options.version, options.rounds, options.steps, options.limit, not options.no_members,
                    options.all_features, options.power, options.programs)
        outcome = run_isolated(case, keeps_logs=True)
        print(f"seed {seed}: {'FAILED' if outcome.failure else 'passed'} after {len(outcome.applied)} steps in {outcome.seconds:.0f} s", flush=True)
        if options.report:
            with open(options.report, "a") as report:
                print(json.dumps(vars(case) | vars(outcome)), file=report)
        if outcome.failure:
            failed = True
            print(outcome.failure, flush=True)
            print(shortened(case, outcome, options.shrink), flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
