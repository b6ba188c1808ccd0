"""Runs turns of one load on weir and on a warm Apache Kafka, and compares their work per CPU-second."""

import argparse
import contextlib
import functools
from collections.abc import Callable

import paired
import revisions
from weirtest import brokers, measure

KAFKA = "kafka-4.4.0"
# Runs for about so many seconds, and returns the units of work done.
Load = Callable[[float], int]


def parser(description: str) -> argparse.ArgumentParser:
    flags = argparse.ArgumentParser(description=description)
    paired.add_flags(flags, "--rounds")
    flags.add_argument("--warm-up", type=float, default=30, metavar="SECONDS", help="the shortest warm-up of Kafka")
    flags.add_argument("--seconds", type=float, default=5, help="of each turn")
    revisions.add_flag(flags)
    return flags


def _turn(pid: int, load: Load, seconds: float) -> paired.Figures:
    with measure.CpuTime(pid) as cpu:
        count = load(seconds)
    return {"rate": count / cpu.working, paired.COMPILING: cpu.compiling}


def compare(options: argparse.Namespace, unit: str, gate: paired.Gate, prepare: Callable[[brokers.Broker], Load],
            settings: dict[str, str] | None = None) -> int:
    """Prints the figures, and returns the exit code."""
    measure.in_venv()
    with contextlib.ExitStack() as stack:
        turns = {}
        for name, (kind, binary) in revisions.contenders(KAFKA, options.against).items():
            broker = stack.enter_context(brokers.shared(kind, settings, binary=binary))
            load = prepare(broker)
            if kind == KAFKA:
                load(options.warm_up)
            turns[name] = functools.partial(_turn, broker.pid, load, options.seconds)
        results = paired.take(turns, paired.limits_of(options), warm_share=paired.WARM_SHARE,
                              compare=lambda it: revisions.compare(it, f"{unit} per CPU-second", gate))
    for kind in turns:
        print(f"{kind}: {results.median(kind, 'rate'):.0f} {unit} per CPU-second")
    verdicts = paired.report(results.comparisons)
    return paired.exit_code(verdicts) if options.check else 0
