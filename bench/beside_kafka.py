"""Runs rounds of one load on weir and on a warm Apache Kafka, and compares their work per CPU-second."""

import argparse
import statistics
import tempfile
from collections.abc import Callable
from pathlib import Path

from weirtest import brokers, measure

# Runs for about so many seconds, and returns the units of work done.
Load = Callable[[float], int]


def parser(description: str, gate: float) -> argparse.ArgumentParser:
    flags = argparse.ArgumentParser(description=description)
    flags.add_argument("--check", action="store_true", help=f"fail below {gate} times Kafka")
    flags.add_argument("--warm-up", type=float, default=60, metavar="SECONDS", help="for Kafka")
    flags.add_argument("--seconds", type=float, default=5, help="of each round")
    flags.add_argument("--rounds", type=int, default=3)
    return flags


def _rate(pid: int, load: Load, seconds: float) -> float:
    before = measure.working_seconds(pid)
    count = load(seconds)
    return float(count / (measure.working_seconds(pid) - before))


def compare(options: argparse.Namespace, unit: str, gate: float, goal: float, prepare: Callable[[brokers.Broker], Load],
            settings: dict[str, str] | None = None) -> int:
    """Prints the figures, and returns the exit code."""
    measure.in_venv()
    rates = {}
    for kind in ("weir", "kafka-4.4.0"):
        with tempfile.TemporaryDirectory(prefix=f"weir-{unit}-") as directory:
            broker = brokers.Broker(kind, Path(directory), settings)
            try:
                load = prepare(broker)
                load(1 if kind == "weir" else options.warm_up)
                rounds = [_rate(broker.pid, load, options.seconds) for _ in range(options.rounds)]
            finally:
                broker.kill()
        rates[kind] = statistics.median(rounds)
        print(f"{kind}: {rates[kind]:.0f} {unit} per CPU-second ({min(rounds):.0f} to {max(rounds):.0f})", flush=True)
    ratio = rates["weir"] / rates["kafka-4.4.0"]
    print(f"weir / Kafka: {ratio:.2f} (gate {gate}: {'met' if ratio >= gate else 'MISSED'}; goal {goal}: {'met' if ratio >= goal else 'missed'})")
    return int(options.check and ratio < gate)
