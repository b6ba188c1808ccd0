#!/usr/bin/env python3
"""Measures the figures of the README and of docs/reference/performance.md, stores them in bench/figures.json, and writes both pages' tables.

    all.py --list          the steps that are due, with their expected minutes and commands
    all.py                 those steps, apart from the ones that this build has completed on this machine, so a second call resumes the first
    all.py run doctor      these steps, even if they are not due or are completed
    all.py --tables        measures nothing: writes the tables after a change of published/tables.md

A step is due if the README shows its figures, or if the code that it measures has changed since they were measured. The README's steps come first,
and a step that would exceed --minutes is left out. Any other figure stays, with the name of its build.

A step that fails keeps its earlier figures. One that misses a gate is published, because its figures are true.
The exit code is 1 if a step fails or misses a gate, or else 3 if a gate is undecided. A step that was measured earlier counts with its stored verdict."""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import figures
import paired
from paired import Verdict
from published import pages, store
from published.steps import STEPS, Step
from weirtest import brokers, measure


class StepFailed(Exception):
    """The benchmark reached no verdict, or omitted a published figure."""


def run(step: Step, binary: Path, log: Path) -> tuple[Verdict, dict[str, float]]:
    """Returns all that the benchmark has recorded, and leaves that beside its log."""
    recorded = log.with_suffix(".jsonl")
    recorded.write_text("")
    environment = {**os.environ, "WEIR_BIN": str(binary), "PYTHONUNBUFFERED": "1", figures.VARIABLE: str(recorded)}
    with tempfile.TemporaryDirectory(prefix="weir-figures-") as scratch, log.open("w") as output:
        script, *arguments = (word.format(scratch=scratch) for word in shlex.split(step.command))
        command = [sys.executable, str(brokers.ROOT / "bench" / script), *arguments]
        print("$", shlex.join(command), file=output, flush=True)
        with subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], cwd=brokers.ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=output,
                              stderr=output) as process:
            try:
                # The half hour is for a first run that builds a peer.
                code = process.wait(60 * (2 * step.minutes + 30))
            except subprocess.TimeoutExpired as error:
                # Unlike SIGTERM, this lets every script remove its files.
                process.send_signal(signal.SIGINT)
                raise StepFailed(f"interrupted after {error.timeout:.0f} s") from None
    # Python also exits with 1 after an exception, and after sys.exit with a message.
    text = log.read_text(errors="replace")
    has_crashed = code == 1 and ("Traceback (most recent call last)" in text or not re.search("MISSED|FAILED", text))
    if has_crashed or code not in [it.value for it in Verdict]:
        raise StepFailed(f"exit code {code}")
    return Verdict(code), figures.read(recorded)


def publish(root: Path, name: str, recorded: dict[str, float], build: store.Build, verdict: Verdict) -> None:
    """Replaces all of the step's figures, or none."""
    wanted = pages.published(name)
    if missing := wanted - set(recorded):
        raise StepFailed(f"it did not record: {'; '.join(sorted(missing))}")
    entry = store.Entry(build=build, machine=store.this_machine(), figures={it: round(recorded[it], 3) for it in wanted}, verdict=verdict.name)
    store.save(root, store.load(root) | {name: entry})
    pages.write(root)


def due_steps(root: Path, minutes: int) -> dict[str, Step]:
    """Prints those that do not fit."""
    entries, in_readme, due = store.load(root), pages.steps_of((root / pages.README).read_text("utf-8")), dict[str, Step]()
    for name, step in sorted(STEPS.items(), key=lambda it: it[0] not in in_readme):
        if name in in_readme or name not in entries or store.has_changed(step.sources, entries[name]["build"]):
            if sum(it.minutes for it in due.values()) + step.minutes <= minutes:
                due[name] = step
            else:
                print(f"{name} is due, but its {step.minutes} minutes do not fit, so it keeps its figures.")
    return due


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--minutes", type=int, default=180, help="the limit of the due steps' expected minutes (default %(default)s)")
    parser.add_argument("--tables", action="store_true")
    parser.add_argument("--binary", type=Path, default=brokers.BINARY, metavar="FILE", help="default: WEIR_BIN, or target/release/weir")
    parser.add_argument("--kind", help="what the pages call the build, such as packaged (default: the name of the binary's directory)")
    parser.add_argument("--plain", type=Path, default=brokers.BINARY, metavar="FILE", help="the build of cargo install, with the same default")
    parser.add_argument("--root", type=Path, default=brokers.ROOT, metavar="DIRECTORY",
                        help="has the figures and the pages, and gets the logs in target/figures (default: this checkout)")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.steps if name not in STEPS]:
        parser.error(f"unknown step {unknown[0]}: choose from {', '.join(STEPS)}")
    root = options.root.absolute()
    if options.tables:
        pages.write(root)
        return 0
    steps = {name: STEPS[name] for name in options.steps} or due_steps(root, options.minutes)
    binaries = {name: (options.plain if it.is_plain else options.binary).absolute() for name, it in steps.items()}
    if options.list:
        measure.print_table([["step", "minutes", "command"], *([name, it.minutes, f"bench/{it.command}"] for name, it in steps.items())])
        print(f"These steps take about {sum(it.minutes for it in steps.values())} minutes on two cores.")
        return 0
    files = (path for name, binary in binaries.items() for path in (binary, *map(binary.with_name, steps[name].needs)))
    if missing := {str(it) for it in files if not it.is_file()}:
        parser.error(f"missing: {', '.join(sorted(missing))}; build them as bench/README.md says")
    (logs := root / "target" / "figures").mkdir(parents=True, exist_ok=True)
    rows, verdicts = [["step", "result", "minutes", "output"]], []
    for name, step in steps.items():
        binary = binaries[name]
        kind = options.kind if options.kind and not step.is_plain else binary.parent.name
        build, stored = store.build_of(binary, step.needs, kind), store.load(root).get(name)
        is_current = stored and (stored["build"]["sha256"], stored["machine"]) == (build["sha256"], store.this_machine())
        log, began = logs / f"{name}.log", time.monotonic()
        if stored and is_current and not options.steps:
            verdict = Verdict[stored["verdict"]]
            result = f"{verdict}, measured earlier"
        else:
            print(f"{time.strftime('%H:%M')} {name}: about {step.minutes} min", flush=True)
            try:
                verdict, recorded = run(step, binary, log)
                publish(root, name, recorded, build, verdict)
                result = str(verdict)
            except StepFailed as failure:
                verdict, result = Verdict.MISSED, f"FAILED: {failure}"
            print(f"{time.strftime('%H:%M')} {name}: {result}", flush=True)
        verdicts.append(verdict)
        rows.append([name, result, f"{(time.monotonic() - began) / 60:.1f}", str(log)])
    measure.print_table(rows)
    return paired.exit_code(verdicts)


if __name__ == "__main__":
    sys.exit(main())
