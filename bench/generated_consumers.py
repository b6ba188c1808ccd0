#!/usr/bin/env python3
"""Runs generated applications on the stock Java consumer and under the soft and the hard limit, and compares memory, fairness and speed."""

import argparse
import functools
import sys
import tempfile
from pathlib import Path

from weirtest import measure

measure.in_venv()

import paired
from paired import Figures, Gate, Verdict
from weirtest import agent, application_runs, applications, java_package, kit

SPEED = Gate(0.8)
# For an application that fits in half of the limit anyway.
SAME_SPEED = Gate(0.95)
BUILDS = {"soft": agent.jar, "hard": java_package.assemble}


def compare(seed: int, jars: dict[str, Path], options: argparse.Namespace) -> list[Verdict]:
    application = applications.generate(seed)
    print(f"\n{application}", flush=True)
    runs: dict[str, list[application_runs.Run]] = {kind: [] for kind in ("stock", *jars)}

    def turn(kind: str) -> Figures:
        run = application_runs.run(test, application, bootstrap, jars.get(kind), options.version, options.protocol)
        runs[kind].append(run)
        print(f"{kind}: {run}", flush=True)
        return {"rate": run.records / run.ms}

    def speeds(results: paired.Results) -> list[paired.Comparison]:
        gate = SAME_SPEED if runs["stock"][0].heap_bytes <= applications.LIMIT_BYTES / 2 else SPEED
        return [results.compare(f"records per second, {kind} / stock", "rate", kind, "stock", gate) for kind in jars]

    with tempfile.TemporaryDirectory(prefix="weir-generated-") as scratch:
        test = kit.Test(None, scratch, {})
        with application_runs.deployed(test, application) as bootstrap:
            results = paired.take({kind: functools.partial(turn, kind) for kind in runs}, paired.limits_of(options), speeds)
    faults = {f"MISSED by the {kind} limit: {fault}" for kind in jars for limited, stock in zip(runs[kind], runs["stock"], strict=True)
              for fault in application_runs.faults(application, kind, limited, stock)}
    print("\n".join(sorted(faults)) or "The gates of memory, fairness and traffic hold.")
    return [Verdict.of(not faults), *paired.report(results.comparisons)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=int, nargs="*", default=range(len(applications.PATTERNS)), help="default: one for each pattern")
    parser.add_argument("--only", choices=BUILDS, help="omit the other limit")
    for kind in BUILDS:
        parser.add_argument(f"--{kind}", type=Path, metavar="JAR", help=f"the agent of the {kind} limit (default: that of this checkout)")
    parser.add_argument("--version", choices=("3.9.2", "4.4.0"), default="3.9.2", help="of kafka-clients (default %(default)s)")
    parser.add_argument("--protocol", choices=("classic", "consumer"), default="classic", help="group.protocol (default %(default)s)")
    paired.add_flags(parser, "--turns")
    options = parser.parse_args()
    jars = {kind: (getattr(options, kind) or build()).resolve() for kind, build in BUILDS.items() if options.only in (None, kind)}
    verdicts = [verdict for seed in options.seeds for verdict in compare(seed, jars, options)]
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
