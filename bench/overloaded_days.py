#!/usr/bin/env python3
"""Generates loads from seeds that can exceed a broker's heap, and compares the acknowledged bytes and the errors of four brokers.

They are Apache Kafka 3.9.2, Kafka with queued.max.request.bytes, Kafka with the agent's pool of the same size, and weir. The last two must
not run out of memory, must acknowledge 0.9 times the bytes of the second, and must not slow replication or a small producer.
Each run's result is stored, so a second call resumes the first, and another agent or WEIR_BIN reuses Kafka's runs. Needs tests/setup.sh."""

import argparse
import dataclasses
import json
import pprint
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weirtest import measure

measure.in_venv()

from days import digest, seeds
from ordinary.plan import MB
from overloaded import plan, run, verdict
from overloaded.verdict import AGENT, PLAIN, QUEUED, Result
from weirtest import agent, brokers
from weirtest.cluster import WEIR

KINDS, COUNTS = (PLAIN, QUEUED, AGENT, WEIR), ("timeouts", "disconnections", "failed records")


def result(options: argparse.Namespace, day: plan.Day, kind: str) -> Result:
    """Runs the day in a process of its own, unless its result is stored."""
    build = {AGENT: options.agent, WEIR: brokers.BINARY}.get(kind)
    path = options.out / f"{day.seed}-{digest(repr(day).encode())}" / f"{kind}{f'-{digest(build.read_bytes())}' if build else ''}.json"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        subprocess.run([*brokers.DIE_WITH_PARENT, sys.executable, __file__, str(day.seed), "--agent", options.agent, "--run", kind, path],
                       stdin=subprocess.DEVNULL, check=True)
    return Result(**json.loads(path.read_text()))


def report(day: plan.Day, results: dict[str, Result]) -> bool:
    """Returns whether the day holds its gates."""
    print(f"\n{day}")
    measure.print_table([["broker", "MB", *(it.topic for it in day.bystanders), *COUNTS, "OutOfMemoryErrors"], *(
        [kind, it.load_bytes(day) // MB, *(it.acknowledged(other.topic) for other in day.bystanders), *map(it.total, COUNTS), it.out_of_memory]
        for kind, it in results.items())])
    missed = [f"MISSED: {kind}: {reason}" for kind in (AGENT, WEIR) if kind in results
              for reason in verdict.misses(day, results[kind], results[PLAIN], results[QUEUED])]
    print("\n".join(missed) or "holds", flush=True)
    return not missed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", nargs="*", type=seeds, default=[seeds("1-40")], help="seeds, or ranges such as the default 1-40")
    parser.add_argument("--list", action="store_true", help="print the days and run nothing")
    parser.add_argument("--only", choices=(AGENT, WEIR), help="compare only this broker with Kafka")
    parser.add_argument("--agent", type=lambda it: Path(it).absolute(), help="a weir-agent.jar to measure in place of this clone's")
    parser.add_argument("--jobs", type=int, default=3, help="runs side by side")
    parser.add_argument("--out", type=Path, default=brokers.ROOT / "target" / "overloaded-days", help="the directory of the results")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a day misses a gate")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    days = [plan.generate(seed) for seed in dict.fromkeys(seed for it in options.seeds for seed in it)]
    if options.list:
        pprint.pp(days, width=150)
        return 0
    options.agent = options.agent or agent.jar()
    if options.run:
        kind, path = options.run
        Path(path).write_text(json.dumps(dataclasses.asdict(run.run(days[0], kind, options.agent)), indent=1))
        return 0
    kinds = (PLAIN, QUEUED, options.only) if options.only else KINDS
    with ThreadPoolExecutor(options.jobs) as pool:
        runs = pool.map(lambda it: result(options, *it), [(day, kind) for day in days for kind in kinds])
        holding = sum(report(day, {kind: next(runs) for kind in kinds}) for day in days)
    print(f"\nholds: {holding} of {len(days)} days")
    return int(options.check and holding < len(days))


if __name__ == "__main__":
    sys.exit(main())
