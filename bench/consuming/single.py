"""One Java or Python consumer beside the stock one: records per CPU-second, and peak memory.

Both consumers of a language run the same program (clients/Peer.java, clients/peer.py), with `-javaagent` or `python -m weir`
as the only difference. client.py describes the programs' commands, the loads and the scenarios."""

import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import NamedTuple

import client
import figures
import paired
from client import BUFFER_MEMORY, Backlog, Load, Process, Scenario
from consuming.site import Site, check_consumer, java_for_memory, matching
from paired import Comparison, Gate, Results, Verdict
from weirtest import measure
from weirtest.measure import MIB

CONSUMERS = ("weir", "stock")
MEAN_GATE, LOAD_GATE = Gate(1, goal=1.5), Gate(0.9)
# Beyond the idle process and buffer.memory: one poll's copies, compiled code, and what the allocators keep.
MEMORY_ALLOWANCE = 16 * MIB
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
    """Builds and starts the peers."""

    def __init__(self, site: Site) -> None:
        self.site, self.bootstrap = site, site.broker.bootstrap

    @functools.cached_property
    def java(self) -> list[str]:
        return client.build("Java", self.site.directory)

    @contextlib.contextmanager
    def start(self, program: Program, consumer: str, limits_memory: bool) -> Iterator[Process]:
        is_weir = consumer == "weir"
        environment = [f"BUFFER_MEMORY={BUFFER_MEMORY}"] * (is_weir and limits_memory)
        if program.language == "Java":
            *java, main_class = self.java
            if limits_memory:
                java = [*java_for_memory(), *(it for it in java[1:] if not it.endswith("GC"))]
            command = [*java, *([f"-javaagent:{self.site.jar}"] if is_weir else []), main_class]
        else:
            environment.append(f"PYTHONPATH={self.site.package}")
            command = [sys.executable, *["-m", "weir"] * is_weir, str(client.PEERS / "peer.py"), program.method]
        with contextlib.closing(Process(f"{program}, {consumer}", ["env", *environment, *command, self.bootstrap])) as process:
            process.read_line()
            yield process
            check_consumer(process.pid, is_weir)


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


def speed(site: Site) -> list[Verdict]:
    names = matching([name_of(program, load) for program in PROGRAMS for load in LOADS], site.options.only)
    loads = {program: own for program in PROGRAMS if (own := [load for load in LOADS if name_of(program, load) in names])}
    launcher, verdicts = Launcher(site), []
    with contextlib.ExitStack() as running:
        producer = running.enter_context(contextlib.closing(Process("librdkafka", [*client.build("librdkafka", site.directory), launcher.bootstrap])))
        producer.read_line()
        peers = [running.enter_context(launcher.start(program, consumer, limits_memory=False)) for program in loads for consumer in CONSUMERS]
        runner = client.Speed(site.broker, {peer.name: peer for peer in (producer, *peers)}, site.directory)
        topics = {load: running.enter_context(runner.topic()) for load in LOADS if any(load in own for own in loads.values())}
        for load, topic in topics.items():
            runner.produce("librdkafka", load, topic)
        for program, own in loads.items():
            verdicts += paired.report(measure_speed(runner, program, {load: topics[load] for load in own}, site.limits).comparisons)
    return verdicts


def cold_ratio(runner: client.Speed, load: Load, topic: str) -> float:
    """Divides weir's records per CPU-second by the stock consumer's, in one turn. The time of the JIT compilers counts."""
    ours, stock = (runner.turn(consumer, load, topic) for consumer in CONSUMERS)
    return float(ours["rate"] * (1 - ours[paired.COMPILING]) / (stock["rate"] * (1 - stock[paired.COMPILING])))


def cold(site: Site) -> list[Verdict]:
    launcher, program, ratios = Launcher(site), PROGRAMS[0], {}
    names = matching([name_of(program, load) for load in LOADS], site.options.only)
    with contextlib.closing(Process("librdkafka", [*client.build("librdkafka", site.directory), launcher.bootstrap])) as producer:
        producer.read_line()
        runner = client.Speed(site.broker, {producer.name: producer}, site.directory)
        for load in (it for it in LOADS if name_of(program, it) in names):
            with runner.topic() as topic, contextlib.ExitStack() as running:
                runner.produce("librdkafka", load, topic)
                runner.peers |= {it: running.enter_context(launcher.start(program, it, limits_memory=False)) for it in CONSUMERS}
                ratios[name_of(program, load)] = [cold_ratio(runner, load, topic) for _ in range(site.limits.min_turns)]
    print("\nRecords per client CPU-second, weir / stock, from the first turn of new JVMs on")
    measure.print_table([["load", "turns"], *([name, " ".join(f"{it:.2f}" for it in turns)] for name, turns in ratios.items())])
    figures.record("records per CPU-second, weir / stock, lowest", min(map(min, ratios.values())))
    return []


def memory(site: Site) -> list[Verdict]:
    known, consumers = (SHORT_SCENARIOS, CONSUMERS[:1]) if site.options.short else (client.SCENARIOS, CONSUMERS)
    programs = [it for it in PROGRAMS if it.method == "poll"]
    names = matching([f"{program.language}, {name}" for program in programs for name in known], site.options.only)
    scenarios = {program: own for program in programs if (own := {name: it for name, it in known.items() if f"{program.language}, {name}" in names})}
    return [Verdict.of(judge_memory(measure_memory(Launcher(site), scenarios, consumers), consumers))]
