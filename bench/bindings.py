#!/usr/bin/env python3
"""weir's Java and Python consumers beside the stock ones in one run: records per CPU-second, and peak memory.

    bindings.py                 speed and memory, about eight minutes
    bindings.py --only TEXT     the loads whose name contains TEXT, such as "Java", "zstd" or "memory"
    bindings.py --short         the memory of weir's consumers only, in one scenario
    bindings.py --check         exit code 1 if a gate is missed, or else 3 if one is undecided

Needs `tests/setup.sh && tests/java/setup.sh && cargo build --release --workspace`. WEIR_BIN names another `weir`; the native
libraries are taken from its directory, or from --libraries.

Both consumers of a language run the same program (clients/Peer.java, clients/peer.py), with `-javaagent` or `python -m weir`
as the only difference. client.py describes the programs' commands, the loads and the scenarios."""

import argparse
import contextlib
import functools
import json
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import client
import paired
from client import BUFFER_MEMORY, Backlog, Load, Process, Scenario
from paired import Comparison, Gate, Results, Verdict
from weirtest import measure
from weirtest.measure import MIB, brokers

CONSUMERS = ("weir", "stock")
MEAN_GATE, LOAD_GATE = Gate(1, goal=1.5), Gate(0.9)
# Beyond the idle process and buffer.memory: one poll's copies, compiled code, and what the allocators keep.
MEMORY_ALLOWANCE = 16 * MIB
# A heap that is resident from the start and grows only for live objects. The optimizing compiler's scratch memory would hide the rest.
JVM_MEMORY_OPTIONS = ["-Xms32m", "-Xmn8m", "-XX:+AlwaysPreTouch", "-XX:-UseParallelGC", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
SHORT_SCENARIOS = {"10 × partitions, fetch size and compression ratio": Scenario(Backlog(partitions=100, value_bytes=10_000), 50 * MIB, 10 * MIB)}
LOADS = [load for load in client.LOADS if load.action == "consume"]


class Program(NamedTuple):
    """A peer. `method` is how it reads."""

    language: str
    method: str

    def __str__(self) -> str:
        return f"{self.language} {self.method}()"


PROGRAMS = (Program("Java", "poll"), Program("Python", "poll"), Program("Python", "consume"))


class Launcher:
    """Builds the peers and weir's packages, and starts the peers."""

    def __init__(self, directory: Path, libraries: Path, languages: set[str], bootstrap: str) -> None:
        from weirtest import java_package, python_package
        self.bootstrap = bootstrap
        if "Java" in languages:
            self.java, self.jar = client.build("Java", directory), java_package.assemble(libraries / "libweir_java.so")
        if "Python" in languages:
            self.package = python_package.assemble(directory / "package", libraries / "libweir_python.so")

    @contextlib.contextmanager
    def start(self, program: Program, consumer: str, limits_memory: bool) -> Iterator[Process]:
        is_weir = consumer == "weir"
        environment = [f"BUFFER_MEMORY={BUFFER_MEMORY}"] * (is_weir and limits_memory)
        if program.language == "Java":
            *java, main_class = self.java
            command = [*java, *JVM_MEMORY_OPTIONS * limits_memory, *([f"-javaagent:{self.jar}"] if is_weir else []), main_class]
        else:
            environment.append(f"PYTHONPATH={self.package}")
            command = [sys.executable, *["-m", "weir"] * is_weir, str(client.PEERS / "peer.py"), program.method]
        with contextlib.closing(Process(f"{program}, {consumer}", ["env", *environment, *command, self.bootstrap])) as process:
            process.read_line()
            yield process
            if any(name in Path(f"/proc/{process.pid}/maps").read_text() for name in ("libweir_java", "weir/_native")) != is_weir:
                raise RuntimeError(f"{process.name} ran the wrong consumer")


def measure_speed(speed: client.Speed, program: Program, topics: dict[Load, str], limits: paired.Limits) -> Results:
    """A round has all loads, so that it gives one value of their geometric mean."""
    names = [name_of(program, load) for load in topics]

    def compare(results: Results) -> list[Comparison]:
        each = [results.compare(f"{name}, weir / stock", "rate", f"{name}: weir", f"{name}: stock", LOAD_GATE) for name in names]
        return [*each, paired.geometric_mean(f"{program}, geometric mean", each, MEAN_GATE)] if len(each) == len(LOADS) else each

    turns = {f"{name_of(program, load)}: {consumer}": functools.partial(speed.turn, f"{program}, {consumer}", load, topic)
             for load, topic in topics.items() for consumer in CONSUMERS}
    results = paired.take(turns, limits, compare, warm_share=client.WARM_SHARE if program.language == "Java" else None)
    print(f"\n{program}, million records per client CPU-second")
    measure.print_table([["load", *CONSUMERS], *([name, *(f"{results.median(f'{name}: {it}', 'rate') / 1e6:.2f}" for it in CONSUMERS)] for name in names)])
    return results


def name_of(program: Program, load: Load) -> str:
    return f"{program}{str(load).removeprefix(load.action)}"


def idle_memory(process: Process) -> int:
    """RssAnon of an open consumer that has read one record."""
    for line in ("consume idle 1 1", ""):
        process.send(line)
        process.read_line()
    return int(measure.rss_anon(process.pid))


def measure_memory(launcher: Launcher, scenarios: dict[Program, dict[str, Scenario]],
                   consumers: tuple[str, ...]) -> dict[str, dict[str, dict[str, int]]]:
    """Bytes by language, scenario and consumer."""
    measure.make_topic(launcher.bootstrap, "idle", 1)
    backlogs = {scenario.backlog for each in scenarios.values() for scenario in each.values()}
    topics = {backlog: f"memory-{number}" for number, backlog in enumerate(backlogs)}
    for backlog, topic in topics.items():
        client.fill(launcher.bootstrap, topic, backlog)
    results: dict[str, dict[str, dict[str, int]]] = {}
    for program, each in scenarios.items():
        peaks = results[program.language] = {name: {} for name in ("idle", *each)}
        for consumer in consumers:
            with launcher.start(program, consumer, limits_memory=True) as process:
                peaks["idle"][consumer] = idle_memory(process)
            for name, (backlog, fetch_bytes, partition_fetch_bytes) in each.items():
                with launcher.start(program, consumer, limits_memory=True) as process:
                    process.send(f"print {topics[backlog]} {backlog.partitions} {fetch_bytes} {partition_fetch_bytes}")
                    peaks[name][consumer] = client.peak_memory(process)
    return results


def judge_memory(results: dict[str, dict[str, dict[str, int]]], consumers: tuple[str, ...]) -> bool:
    """Prints the table and returns whether the gate holds: one limit for all scenarios."""
    rows, holds, cap = [["scenario", *consumers, "weir above idle", "result"]], True, client.PEER_MEMORY_CAP
    for language, scenarios in results.items():
        for name, peaks in scenarios.items():
            growth = peaks["weir"] - scenarios["idle"]["weir"]
            holds &= (is_flat := growth <= BUFFER_MEMORY + MEMORY_ALLOWANCE)
            cells = [f"above {measure.mib(cap)}" if peaks[consumer] > cap else measure.mib(peaks[consumer]) for consumer in consumers]
            rows.append([f"{language}, {name}", *cells, *(["", ""] if name == "idle" else [f"{growth / MIB:.1f}", "holds" if is_flat else "MISSED"])])
    print(f"\nPeak RssAnon in MiB with a slow reader and buffer.memory of {measure.mib(BUFFER_MEMORY)} MiB.",
          f"Gate: {measure.mib(BUFFER_MEMORY + MEMORY_ALLOWANCE)} MiB above idle.")
    measure.print_table(rows)
    return holds


def main() -> int:
    from weirtest import server_log
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--libraries", type=Path, default=client.WEIR.parent, metavar="DIRECTORY", help="has libweir_java.so and libweir_python.so")
    paired.add_flags(parser, "--turns")
    parser.add_argument("--only", default="", metavar="TEXT")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--report", type=Path, metavar="FILE", help="write every measurement as JSON")
    options = parser.parse_args()
    loads = {load: programs for load in LOADS
             if not options.short and (programs := [program for program in PROGRAMS if options.only in name_of(program, load)])}
    scenarios = {program: each for program in PROGRAMS if program.method == "poll" and (each := {
        name: scenario for name, scenario in (SHORT_SCENARIOS if options.short else client.SCENARIOS).items()
        if options.only in f"memory, {program.language}, {name}"})}
    if not loads and not scenarios:
        parser.error(f"--only {options.only} matches no load")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    timed = {program for programs in loads.values() for program in programs}
    verdicts, rates, memory = [], {}, {}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-bindings-bench-")))
        broker = brokers.Broker("weir", directory / "broker", {"log.segment.delete.delay.ms": "500"}, budget="256MiB")
        stack.callback(broker.kill)
        launcher = Launcher(directory, options.libraries.absolute(), {program.language for program in (*timed, *scenarios)}, broker.bootstrap)
        if loads:
            with contextlib.ExitStack() as running:
                producer = running.enter_context(contextlib.closing(Process("librdkafka", [*client.build("librdkafka", directory), broker.bootstrap])))
                producer.read_line()
                peers = [running.enter_context(launcher.start(program, consumer, limits_memory=False)) for program in timed for consumer in CONSUMERS]
                speed = client.Speed(broker, {peer.name: peer for peer in (producer, *peers)}, directory)
                topics = {load: running.enter_context(speed.topic()) for load in loads}
                for load, topic in topics.items():
                    speed.produce("librdkafka", load, topic)
                for program in sorted(timed):
                    own = {load: topics[load] for load in loads if program in loads[load]}
                    results = measure_speed(speed, program, own, paired.limits_of(options))
                    verdicts += paired.report(results.comparisons)
                    for name in (name_of(program, load) for load in own):
                        rates[name] = {consumer: results.values(f"{name}: {consumer}", "rate") for consumer in CONSUMERS}
        if scenarios:
            consumers = ("weir",) if options.short else CONSUMERS
            memory = measure_memory(launcher, scenarios, consumers)
            verdicts.append(Verdict.of(judge_memory(memory, consumers)))
        if problems := server_log.check(broker):
            raise RuntimeError(problems)
    if options.report:
        options.report.write_text(json.dumps({"records_per_cpu_second": rates, "peak_rss_anon_bytes": memory}, indent=1) + "\n")
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
