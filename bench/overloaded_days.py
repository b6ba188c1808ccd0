#!/usr/bin/env python3
"""Generates loads from seeds that can exceed a broker's heap, and compares the acknowledged bytes and the errors of four brokers.

They are Apache Kafka 3.9.2, Kafka with queued.max.request.bytes, Kafka with the agent's pool of the same size, and weir. The last two must
not run out of memory, must acknowledge 0.85 times the bytes of the second, and must not slow replication or a small producer.
With --harm, each day's finite rounds run on plain Kafka, on the agent without options and on memory=auto. The agent must serve whatever
plain Kafka serves.
Each run's result is stored, so a second call resumes the first, and another agent or WEIR_BIN reuses Kafka's runs. Needs tests/setup.sh."""

import argparse
import dataclasses
import json
import pprint
import statistics
import subprocess
import sys
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from weirtest import measure

measure.in_venv()

import figures
from days import digest, seeds
from ordinary.plan import MB
from overloaded import harm, plan, run, verdict
from overloaded.verdict import AGENT, AGENT_OPTIONS, PLAIN, QUEUED, Result, Service
from weirtest import agent, brokers
from weirtest.cluster import WEIR

COUNTS = ("timeouts", "disconnections", "failed records")
MIN_PROVEN_SHARE = 0.5


def result(options: argparse.Namespace, day: plan.Day, kind: str) -> Any:
    """Runs the day in a process of its own, unless its result is stored."""
    build = {**dict.fromkeys((AGENT, *AGENT_OPTIONS), options.agent), WEIR: brokers.BINARY}.get(kind)
    name = f"{'harm-' * options.harm}{kind}{f'-{digest(build.read_bytes())}' if build else ''}.json"
    path = options.out / f"{day.seed}-{digest(repr(day).encode())}" / name
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        subprocess.run([*brokers.DIE_WITH_PARENT, sys.executable, __file__, str(day.seed), "--agent", options.agent, "--run", kind, path,
                        *["--harm"] * options.harm], stdin=subprocess.DEVNULL, check=True)
    return json.loads(path.read_text())


def report(day: plan.Day, results: dict[str, Result]) -> bool:
    """Returns whether the day holds its gates."""
    print(f"\n{day}")
    measure.print_table([["broker", "MB", *(it.topic for it in day.bystanders), *COUNTS, "OutOfMemoryErrors", "no gap", "CPU seconds"], *(
        [kind, it.load_bytes(day) // MB, *(it.acknowledged(other.topic) for other in day.bystanders), *map(it.total, COUNTS), it.out_of_memory,
         it.without_gap or "", round(it.cpu_s, 1) or ""] for kind, it in results.items())])
    missed = [f"MISSED: {kind}: {reason}" for kind in (AGENT, WEIR) if kind in results
              for reason in verdict.misses(day, results[kind], results[PLAIN], results[QUEUED])]
    print("\n".join(missed) or "holds", flush=True)
    return not missed


def report_harm(day: plan.Day, results: dict[str, Service]) -> bool:
    """Returns whether the agent has done no harm."""
    print(f"\nseed {day.seed}: {day.host}")
    measure.print_table([["broker", "state, %", "cases served", "retries", "CPU seconds"], *(
        [kind, round(100 * it.state_share), f"{len(it.served())} of {len(harm.cases(day))}",
         sum(sum(causes.values()) for causes in it.retries.values()), round(it.cpu_s)] for kind, it in results.items())])
    plain = results[PLAIN]
    unproven = [f"proves nothing: {case}: on Kafka, {outcome}" for case, outcome in plain.outcomes.items() if outcome != verdict.SERVED]
    found = [f"HARM: {kind}: {reason}" for kind, it in results.items() for reason in verdict.harms(it, plain)]
    print(*unproven, *found or ["no harm"], sep="\n", flush=True)
    return not found


def compare_throughput(days: list[plan.Day], results: Iterable[dict[str, Any]]) -> bool:
    holding, ratios, cpu_ratios = 0, [], []
    for day, stored in zip(days, results, strict=True):
        runs = {kind: Result(**it) for kind, it in stored.items()}
        holding += report(day, runs)
        if AGENT in runs and (queued_bytes := runs[QUEUED].load_bytes(day)):
            ratios.append(runs[AGENT].load_bytes(day) / queued_bytes)
        if AGENT in runs and (cpu_ratio := verdict.cpu_ratio(runs[AGENT], runs[PLAIN])):
            cpu_ratios.append(cpu_ratio)
    if ratios:
        figures.record("acknowledged bytes, agent / queued, lowest", min(ratios))
    if cpu_ratios:
        figures.record("CPU time, agent / kafka, median", statistics.median(cpu_ratios))
        figures.record("CPU time, agent / kafka, highest", max(cpu_ratios))
    print(f"\nholds: {holding} of {len(days)} days")
    return holding == len(days)


def search_for_harm(days: list[plan.Day], results: Iterable[dict[str, Any]]) -> bool:
    harmless, proven, cases = 0, 0, sum(len(harm.cases(day)) for day in days)
    for day, stored in zip(days, results, strict=True):
        services = {kind: Service(**it) for kind, it in stored.items()}
        harmless += report_harm(day, services)
        proven += len(services[PLAIN].served())
    print(f"\nno harm: {harmless} of {len(days)} days; {cases - proven} of {cases} cases prove nothing, because plain Kafka did not serve them")
    if proven < MIN_PROVEN_SHARE * cases:
        print(f"MISSED: plain Kafka must serve {MIN_PROVEN_SHARE:.0%} of the cases")
    return harmless == len(days) and proven >= MIN_PROVEN_SHARE * cases


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", nargs="*", type=seeds, default=[seeds("1-40")], help="seeds, or ranges such as the default 1-40")
    parser.add_argument("--list", action="store_true", help="print the days and run nothing")
    parser.add_argument("--harm", action="store_true", help="search for work that plain Kafka serves and the agent does not")
    parser.add_argument("--only", choices=(AGENT, WEIR, *AGENT_OPTIONS), help="compare only this broker with Kafka; the last two need --harm")
    parser.add_argument("--agent", type=lambda it: Path(it).absolute(), help="a weir-agent.jar to measure in place of this clone's")
    parser.add_argument("--jobs", type=int, default=1, help="runs side by side; without --harm, they then distort each other's counts")
    parser.add_argument("--out", type=Path, default=brokers.ROOT / "target" / "overloaded-days", help="the directory of the results")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a day misses a gate")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    references, subjects = ((PLAIN,), tuple(AGENT_OPTIONS)) if options.harm else ((PLAIN, QUEUED), (AGENT, WEIR))
    if options.only not in (None, *subjects):
        parser.error(f"{'with' if options.harm else 'without'} --harm, --only takes {' or '.join(subjects)}")
    if options.agent and not options.agent.is_file():
        parser.error(f"--agent: {options.agent} is not a file")
    days = [plan.generate(seed) for seed in dict.fromkeys(seed for it in options.seeds for seed in it)]
    if options.list:
        pprint.pp(days, width=150)
        return 0
    options.agent = options.agent or agent.jar()
    if options.run:
        kind, path = options.run
        Path(path).write_text(json.dumps(dataclasses.asdict((harm.run if options.harm else run.run)(days[0], kind, options.agent)), indent=1))
        return 0
    kinds = (*references, *([options.only] if options.only else subjects))
    with ThreadPoolExecutor(options.jobs) as pool:
        runs = pool.map(lambda it: result(options, *it), [(day, kind) for day in days for kind in kinds])
        holds = (search_for_harm if options.harm else compare_throughput)(days, ({kind: next(runs) for kind in kinds} for _ in days))
    return int(options.check and not holds)


if __name__ == "__main__":
    sys.exit(main())
