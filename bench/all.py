#!/usr/bin/env python3
"""Measures the figures of the manual with one build of weir: runs each benchmark in turn, and keeps its output in a file.

    all.py --list                       the steps, with their expected minutes, commands and figures
    all.py --binary FILE                every step that has no result for that binary yet, so a second call resumes the first
    all.py --binary FILE tls tier       these steps only

Its exit code is 1 if a step fails or misses a gate, or else 3 if a gate is undecided."""

import argparse
import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import paired
from paired import Verdict
from weirtest import brokers, measure

FAILED = "FAILED"
LIBRARIES = ("libweir_java.so", "libweir_python.so")
KAFKA_ATTACKS = " ".join(f"--only {name}" for name in ("large-batch", "burst", "prefix", "slow", "idle", "hostile"))
TUNED_KAFKA = f"kafka-4.4.0{brokers.TUNED}"


class Step(NamedTuple):
    minutes: int
    command: str
    figures: str
    # Files that must be in the directory of the binary.
    needs: tuple[str, ...] = ()
    is_default: bool = True


# The figures of the README come first. The limits keep a gate that is close to its ratio from taking all the time.
STEPS = {
    "end-to-end": Step(7, "bench/end_to_end.py --check --warm-up 60 --max-seconds 120", "Java clients: CPU time and p99"),
    "tailing": Step(5, "bench/end_to_end.py --check --without-kafka --rounds 15 --against {baseline}", "the same beside the last release"),
    "run": Step(14, "bench/run.py --gates --quick --warm-seconds 120 --max-seconds 60 --against {baseline}", "seven produce loads, and fetches"),
    "uncached": Step(2, "bench/run.py --gates --only uncached --warm-seconds 170 --max-seconds 120 --max-turns 100", "more turns of a backlog from the disk",
                     is_default=False),
    "replication": Step(9, "bench/replication.py --check --only speed --warm-up 180 --warm-seconds 240 --max-seconds 240", "three replicas: CPU time and p99"),
    "replication-baseline": Step(4, "bench/replication.py --check --only speed --against {baseline}", "the same beside the last release"),
    "tier": Step(6, "bench/tier.py --check --max-seconds 45 --against {baseline}", "remote reads"),
    "attack": Step(6, "bench/attack.py --start weir --budget 64MiB --check", "memory when idle and under attack"),
    "attack-tuned": Step(16, f"bench/attack.py --start {TUNED_KAFKA}", "the same for a tuned Kafka"),
    "run-tuned": Step(2, f"bench/run.py --contenders {TUNED_KAFKA} --quick --only producer --pieces 1 --warm-seconds 0", "its memory under produce loads"),
    "buffer-cache": Step(2, "bench/buffer_cache.py", "Kafka's CPU time with jdk.nio.maxCachedBufferSize"),
    "io-window": Step(8, "bench/io_window.py --check", "Kafka alone, with that flag, and with the agent's windows"),
    "start": Step(4, "bench/start.py --kafka-partitions 1000 --budget 1GiB --check", "startup with 10,000 partitions, and both Kafkas' with 1,000"),
    "start-100k": Step(3, "bench/start.py --only weir --partitions 100000 --budget 1GiB --check", "startup with 100,000 partitions"),
    "overload": Step(40, "bench/overload.py --check --turns 12 --max-seconds 850", "overload"),
    "isolation": Step(60, "bench/isolation.py --check", "healthy clients beside one faulty part; needs root"),
    "days": Step(200, "bench/days.py --check", "counts on 60 ordinary days; needs root"),
    "days-latency": Step(45, "bench/days.py 1-8 --latency --check", "latencies on eight of them; needs root"),
    "copies": Step(7, "bench/replay.py --copies", "plain copies of the incident's bytes"),
    "replay": Step(15, "bench/replay.py --check", "the incident, and its chart"),
    "replay-2": Step(15, "bench/replay.py --check", "the second of three replays in a row"),
    "replay-3": Step(15, "bench/replay.py --check", "the third"),
    "replay-tuned": Step(5, "bench/replay.py --tuned", "the incident's load on a tuned Kafka"),
    "tls": Step(6, "bench/tls.py --check", "produce and fetch over TLS"),
    "tls-baseline": Step(2, "bench/tls.py --check --against {baseline}", "the same beside the last release"),
    "cleaner": Step(3, "bench/cleaner.py --check --records 1000000 --max-seconds 60 --against {baseline}", "compaction"),
    "transactions": Step(2, "bench/transactions.py --check --seconds 3 --against {baseline}", "transactions"),
    "share": Step(2, "bench/share.py --check --seconds 2 --against {baseline}", "share groups"),
    "large-machine": Step(15, "bench/large_machine.py --check --max-seconds 60", "12 slow disks, and 200 remote readers"),
    "instructions": Step(2, "bench/instructions.py", "instructions of small requests", is_default=False),
    "slow-disk": Step(5, "bench/slow_disk.py --check --max-seconds 60", "slow and frozen disks; needs root"),
    "slow-link": Step(5, "bench/slow_link.py --check --seconds 1 --max-seconds 60", "slow links; needs root"),
    "client": Step(7, "bench/client.py --check --max-seconds 30", "weir-client: CPU time and memory", ("examples/bench_peer",)),
    "bindings": Step(6, "bench/bindings.py --check --max-seconds 60", "Java and Python consumers: CPU time and memory", LIBRARIES),
    "many-consumers": Step(14, "bench/many_consumers.py --check", "memory, traffic and rate of many consumers in one process", LIBRARIES),
    "doctor": Step(8, "bench/doctor.py --check", "the doctor; its first run also builds two peers and the dumps"),
    "demo": Step(1, "{binary} demo", "the peak of weir demo"),
    "start-300k": Step(11, "bench/start.py --only weir --partitions 300000 --budget 2GiB", "startup with 300,000 partitions", is_default=False),
    "sizing": Step(2, "tests/pytest.sh tests/cluster --full -n 0 -rP -k 'sizing or many_replicas'", "memory per replica and peer", is_default=False),
    "attack-kafka": Step(14, f"bench/attack.py --start kafka-4.4.0 {KAFKA_ATTACKS}", "the default Kafka's memory under attack", is_default=False),
}


def run(command: list[str], log: Path, binary: Path, timeout_seconds: float) -> str:
    """Returns the name of a verdict, or FAILED if the command did not reach one."""
    environment = {**os.environ, "WEIR_BIN": str(binary), "PYTHONUNBUFFERED": "1"}
    with log.open("w") as output:
        print("$", shlex.join(command), file=output, flush=True)
        with subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], cwd=brokers.ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=output,
                              stderr=output) as process:
            try:
                code = process.wait(timeout_seconds)
            except subprocess.TimeoutExpired:
                # Unlike SIGTERM, this lets every script remove its files.
                process.send_signal(signal.SIGINT)
                print(f"interrupted after {timeout_seconds:.0f} s", file=output, flush=True)
                return FAILED
    # Python also exits with 1 after an exception, and after sys.exit with a message.
    text = log.read_text(errors="replace")
    has_crashed = code == 1 and ("Traceback (most recent call last)" in text or not re.search("MISSED|FAILED", text))
    return Verdict(code).name if code in [it.value for it in Verdict] and not has_crashed else FAILED


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--binary", type=Path, default=brokers.BINARY, metavar="FILE", help="default: WEIR_BIN, or target/release/weir")
    parser.add_argument("--baseline", default="5c4144c3", metavar="REV", help="the last release, as a binary or as a commit to build (default %(default)s)")
    parser.add_argument("--out", type=Path, default=brokers.ROOT / "target" / "figures", metavar="DIRECTORY", help="default: target/figures")
    parser.add_argument("--skip", action="append", default=[], choices=STEPS, metavar="STEP")
    parser.add_argument("--again", action="store_true", help="also run the steps that have a result")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.steps if name not in STEPS]:
        parser.error(f"unknown step {unknown[0]}: choose from {', '.join(STEPS)}")
    steps = {name: STEPS[name] for name in options.steps or [name for name, it in STEPS.items() if it.is_default] if name not in options.skip}
    if options.list:
        measure.print_table([["step", "minutes", "figures", "command"], *(
            [name, f"{it.minutes}{'' if name in steps else ', not selected'}", it.figures, it.command] for name, it in STEPS.items())])
        print(f"The selected steps take about {sum(it.minutes for it in steps.values())} minutes on two cores.")
        return 0
    binary = options.binary.absolute()
    if missing := {str(path) for path in (binary, *(binary.parent / name for it in steps.values() for name in it.needs)) if not path.is_file()}:
        parser.error(f"missing: {', '.join(sorted(missing))}; build them as bench/README.md says, or --skip the steps that need them")
    baseline = Path(options.baseline).absolute() if Path(options.baseline).is_file() else options.baseline
    digest = hashlib.sha256(binary.read_bytes()).hexdigest()
    options.out.mkdir(parents=True, exist_ok=True)
    rows, verdicts = [["step", "result", "minutes", "output"]], []
    for name, step in steps.items():
        log, record = options.out / f"{name}.log", options.out / f"{name}.json"
        outcome = json.loads(record.read_text()) if record.exists() else {}
        if options.again or outcome.get("sha256") != digest or outcome["result"] == FAILED:
            print(f"{time.strftime('%H:%M')} {name}: about {step.minutes} min", flush=True)
            record.unlink(missing_ok=True)
            began = time.monotonic()
            command = [word.format(binary=binary, baseline=baseline) for word in shlex.split(step.command)]
            # The half hour is for a first run that builds a peer.
            result = run(command, log, binary, 60 * (2 * step.minutes + 30))
            outcome = {"sha256": digest, "result": result, "minutes": (time.monotonic() - began) / 60}
            record.write_text(json.dumps(outcome) + "\n")
            print(f"{time.strftime('%H:%M')} {name}: {result}", flush=True)
        rows.append([name, outcome["result"], f"{outcome['minutes']:.1f}", str(log)])
        verdicts.append(Verdict.MISSED if outcome["result"] == FAILED else Verdict[outcome["result"]])
    measure.print_table(rows)
    return paired.exit_code(verdicts)


if __name__ == "__main__":
    sys.exit(main())
