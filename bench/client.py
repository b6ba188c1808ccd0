#!/usr/bin/env python3
"""weir-client beside librdkafka, the Java client and franz-go in one run: records per client CPU-second, and peak memory.

    client.py                 speed and memory, about ten minutes
    client.py --only TEXT     the loads whose name contains TEXT, such as "consume", "zstd" or "memory"
    client.py --short         the memory of `weir consume` only
    client.py --check         exit code 1 if weir is slower than librdkafka in a load, or uses more than buffer.memory + 8 MiB

Needs `tests/setup.sh && cargo build --release && cargo build --release -p weir-client --example bench_peer`. WEIR_BIN names
another `weir`; bench_peer is taken from the `examples` directory beside it.

Each peer (clients/, and client/examples/bench_peer.rs) prints its name and version, then reads commands from standard input:

    produce TOPIC CODEC SIZE COUNT FILE    sends "first", then COUNT values of SIZE bytes, cycling through FILE
    consume TOPIC PARTITIONS COUNT         reads COUNT records, adding up each value's length and middle byte
    print TOPIC PARTITIONS FETCH_MAX_BYTES MAX_PARTITION_FETCH_BYTES     prints values until it is killed

For the first two it prints "ready 0 0" once connected and "done RECORDS CHECKSUM" at the end. After each it waits for an
empty line, while this script reads its CPU clock."""

import argparse
import contextlib
import functools
import itertools
import json
import os
import random
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import paired
from paired import Comparison, Figures, Gate, Results, Verdict
from weirtest import measure
from weirtest.measure import INTEROP, MIB, brokers

PEERS = Path(__file__).resolve().parent / "clients"
WEIR = Path(os.environ.get("WEIR_BIN", brokers.ROOT / "target" / "release" / "weir"))
CLIENTS = ("weir", "librdkafka", "Java", "franz-go")
TIMEOUT_S = 120

PARTITIONS = 8
# Records in one turn, by their size.
RECORDS = {100: 1_000_000, 1024: 160_000}
CORPUS_BYTES = 8 * MIB
# The gate is against librdkafka, and the goal against the fastest peer.
SPEED_GATE, SPEED_GOAL = Gate(1), Gate(goal=2)
# A JVM is warm once its compilers take less than this share of a turn. What they still take is subtracted.
WARM_SHARE = 0.1

BUFFER_MEMORY, MEMORY_ALLOWANCE = 16 * MIB, 8 * MIB
PEER_MEMORY_CAP = 3 << 30


class Load(NamedTuple):
    """A speed measurement."""

    action: str
    size: int
    codec: str

    def __str__(self) -> str:
        return f"{self.action}, {'1 KiB' if self.size == 1024 else f'{self.size} B'}, {self.codec}"


class Backlog(NamedTuple):
    """A topic of zstd batches. Each record has the same amount of entropy, so `value_bytes` sets the compression ratio."""

    partitions: int = 10
    stored_bytes: int = 24 * MIB
    value_bytes: int = 1000


class Scenario(NamedTuple):
    """A memory measurement."""

    backlog: Backlog = Backlog()
    fetch_bytes: int = 5 * MIB
    partition_fetch_bytes: int = MIB


LOADS = [Load(action, size, codec) for size in RECORDS for codec in ("none", "lz4", "zstd") for action in ("produce", "consume")]
SCENARIOS = {
    "1 ×": Scenario(),
    "10 × partitions": Scenario(Backlog(partitions=100)),
    "10 × backlog": Scenario(Backlog(stored_bytes=240 * MIB)),
    "10 × fetch size": Scenario(fetch_bytes=50 * MIB, partition_fetch_bytes=10 * MIB),
    "10 × compression ratio": Scenario(Backlog(value_bytes=10_000)),
}


def build(client: str, directory: Path) -> list[str]:
    """Compiles a peer and returns its command."""
    program = str(directory / client)
    if client == "librdkafka":
        # The library in confluent-kafka's wheel is the current release, optimized by its makers. Debian's is older.
        library = next(INTEROP.glob("venv/lib/*/site-packages/confluent_kafka.libs/librdkafka*"))
        subprocess.run(["gcc", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, PEERS / "librdkafka.c", library,
                        f"-Wl,-rpath,{library.parent}"], check=True)
    elif client == "franz-go":
        subprocess.run(["go", "build", "-mod=readonly", "-o", program, PEERS / "franz.go"], cwd=brokers.ROOT / "tests/interop/go", check=True)
    elif client == "Java":
        jars = f"{INTEROP}/kafka-4.4.0/libs/*"
        subprocess.run([*brokers.JAVAC, "-d", program, "-cp", jars, PEERS / "Peer.java"], check=True)
        # The parallel collector takes the least CPU time. Compiler threads must stay alive for their time to be subtracted.
        return ["java", "-Xmx2g", "-XX:+UseParallelGC", "-XX:-UseDynamicNumberOfCompilerThreads",
                f"-Dlog4j2.configurationFile={brokers.JAVA / 'log4j2.properties'}", "-cp", f"{program}:{jars}", "Peer"]
    elif not Path(program := str(WEIR.parent / "examples" / "bench_peer")).exists():
        sys.exit(f"{program} is missing: cargo build --release -p weir-client --example bench_peer")
    return [program]


class Process:
    """A client that is driven through its standard input and output."""

    def __init__(self, name: str, command: list[str]) -> None:
        self.name = name
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0,
                                        preexec_fn=brokers.die_with_parent)  # noqa: PLW1509 - no sampler thread runs here
        assert self.process.stdin and self.process.stdout
        self.stdin, self.stdout, self.pid = self.process.stdin, self.process.stdout, self.process.pid

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def send(self, line: str) -> None:
        self.stdin.write(f"{line}\n".encode())

    def read(self, size: int) -> bytes:
        if not select.select([self.stdout], [], [], TIMEOUT_S)[0]:
            raise RuntimeError(f"{self.name} printed nothing for {TIMEOUT_S} s")
        if not (data := self.stdout.read(size)):
            raise RuntimeError(f"{self.name} exited with {self.process.wait()}")
        return data

    def read_line(self) -> str:
        return b"".join(iter(lambda: self.read(1), b"\n")).decode()

    def turn(self, command: str, records: int, checksum: int) -> Figures:
        """Runs one command. Its rate is records per CPU-second without JIT compilation."""
        self.send(command)
        if (line := self.read_line()) != "ready 0 0":
            raise RuntimeError(f"{self.name}: {command}: {line}")
        with measure.CpuTime(self.pid) as cpu:
            self.send("")
            if (line := self.read_line()) != f"done {records} {checksum}":
                raise RuntimeError(f"{self.name}: {command}: expected {records} records with checksum {checksum}, got {line!r}")
        self.send("")
        return {"rate": records / cpu.working, paired.COMPILING: cpu.compiling}


def json_values(size: int) -> list[bytes]:
    """Distinct JSON events of exactly `size` bytes, the same on every run."""
    source = random.Random(size)
    words = ["".join(source.choices("etaoinshrdlucmfwyp", k=source.randint(3, 9))) for _ in range(500)]

    def event(number: int) -> bytes:
        text = f'{{"id":{number},"time":{1_700_000_000_000 + number * 7},"user":"{source.choice(words)}","items":['
        while len(text) + 80 < size:
            text += f'{{"sku":"{source.choice(words)}","count":{source.randrange(10)},"price":{source.randrange(10_000) / 100}}},'
        text = text.removesuffix(",") + '],"note":"' + " ".join(source.choices(words, k=25))
        return f'{text[:size - 2]}"}}'.encode()
    return [event(number) for number in range(CORPUS_BYTES // size)]


class Speed:
    """The speed measurements against one broker. Clients take turns, so that a change in the machine's speed affects all."""

    def __init__(self, broker: brokers.Broker, peers: dict[str, Process], directory: Path) -> None:
        self.broker, self.peers, self.directory = broker, peers, directory
        self.names = (f"speed-{number}" for number in itertools.count())
        self.checksums = {}
        for size, count in RECORDS.items():
            values = json_values(size)
            (directory / f"values-{size}").write_bytes(b"".join(values))
            self.checksums[size] = sum(size + value[size // 2] for value in itertools.islice(itertools.cycle(values), count))

    @contextlib.contextmanager
    def topic(self) -> Iterator[str]:
        topic = next(self.names)
        measure.make_topic(self.broker.bootstrap, topic, PARTITIONS)
        yield topic
        measure.drop_topic(self.broker.bootstrap, topic)

    @contextlib.contextmanager
    def topic_for(self, load: Load) -> Iterator[str]:
        """The topic that `turn` needs."""
        with self.topic() as topic:
            if load.action == "consume":
                self.produce("librdkafka", load, topic)
            yield topic

    def produce(self, client: str, load: Load, topic: str) -> Figures:
        count = RECORDS[load.size]
        result = self.peers[client].turn(f"produce {topic} {load.codec} {load.size} {count} {self.directory}/values-{load.size}", count, 0)
        stored_bytes = sum(file.stat().st_size for file in self.broker.data.glob(f"{topic}-*/*.log"))
        if (stored_bytes < count * load.size) != (load.codec != "none") or stored_bytes < count * load.size / 20:
            raise RuntimeError(f"{client}: {load}: the broker stored {stored_bytes} bytes for {count} records")
        return result

    def turn(self, client: str, load: Load, filled_topic: str) -> Figures:
        if load.action == "produce":
            with self.topic() as topic:
                return self.produce(client, load, topic)
        # Each partition starts with a record "first", and the producer added one.
        count, checksum = RECORDS[load.size] + PARTITIONS + 1, self.checksums[load.size] + (PARTITIONS + 1) * (5 + ord("r"))
        return self.peers[client].turn(f"consume {filled_topic} {PARTITIONS} {count}", count, checksum)

    def measure(self, load: Load, limits: paired.Limits) -> Results:
        def compare(results: Results) -> list[Comparison]:
            fastest = max(CLIENTS[1:], key=lambda client: results.median(client, "rate"))
            return [results.compare(f"{load}, weir / librdkafka", "rate", "weir", "librdkafka", SPEED_GATE),
                    results.compare(f"{load}, weir / the fastest, {fastest}", "rate", "weir", fastest, SPEED_GOAL)]

        with self.topic_for(load) as topic:
            turns = {client: functools.partial(self.turn, client, load, topic) for client in self.peers}
            results = paired.take(turns, limits, compare, warm_share=WARM_SHARE)
        print(f"  {load}:", ", ".join(f"{client} {results.median(client, 'rate') / 1e6:.2f} M" for client in turns), flush=True)
        return results


def judge_speed(loads: dict[str, Results], names: list[str]) -> list[Verdict]:
    print("\nMillion records per client CPU-second")
    measure.print_table([["load", *names], *([load, *(f"{it.median(client, 'rate') / 1e6:.2f}" for client in CLIENTS)] for load, it in loads.items())])
    return paired.report([each for it in loads.values() for each in it.comparisons])


def fill(bootstrap: str, topic: str, backlog: Backlog) -> float:
    """Creates the topic and returns its compression ratio."""
    from weirtest import batches, frames
    source = random.Random(0)
    values = [source.randbytes(90).hex().encode().ljust(backlog.value_bytes, b".") for _ in range(1000)]
    batch = batches.build(values, codec="zstd")
    measure.make_topic(bootstrap, topic, backlog.partitions)
    with contextlib.closing(frames.Client(bootstrap)) as client:
        for number in range(backlog.stored_bytes // len(batch)):
            [(error, _)] = client.produce({(topic, number % backlog.partitions): batch}).values()
            if error:
                raise RuntimeError(f"cannot fill {topic}: error code {error}")
    return len(values) * backlog.value_bytes / len(batch)


def peak_memory(consumer: Process) -> int:
    """Peak RssAnon while the output is read slowly, then not at all, then at full speed, then slowly again."""
    with measure.Peak(consumer.pid) as peak:
        # Amounts, not times, so that a busy machine does not make the measurement easier.
        for wanted_bytes, pause_s in ((4 * MIB, 0.01), (1, 1), (160 * MIB, 0), (4 * MIB, 0.01)):
            while wanted_bytes > 0 and peak.peak <= PEER_MEMORY_CAP:
                wanted_bytes -= len(consumer.read(65536))
                if pause_s:
                    time.sleep(pause_s)
    return int(peak.peak)


def measure_memory(bootstrap: str, scenarios: dict[str, Scenario], commands: dict[str, list[str]]) -> dict[str, dict[str, float]]:
    topics = {backlog: f"memory-{number}" for number, backlog in enumerate({scenario.backlog for scenario in scenarios.values()})}
    ratios = {backlog: fill(bootstrap, topic, backlog) for backlog, topic in topics.items()}
    results = {}
    for name, (backlog, fetch_bytes, partition_fetch_bytes) in scenarios.items():
        command = [str(WEIR), "consume", "--bootstrap-server", bootstrap, "--topic", topics[backlog], "--from-beginning",
                   "--buffer-memory", str(BUFFER_MEMORY), "-X", f"fetch.max.bytes={fetch_bytes}",
                   "-X", f"max.partition.fetch.bytes={partition_fetch_bytes}"]
        with contextlib.closing(Process("weir", command)) as consumer:
            results[name] = {"compression ratio": ratios[backlog], "weir": peak_memory(consumer)}
        for client, command in commands.items():
            with contextlib.closing(Process(client, [*command, bootstrap])) as consumer:
                consumer.send(f"print {topics[backlog]} {backlog.partitions} {fetch_bytes} {partition_fetch_bytes}")
                results[name][client] = peak_memory(consumer)
    return results


def judge_memory(results: dict[str, dict[str, float]], peers: list[str]) -> bool:
    """Prints the table and returns whether the gate holds."""
    limit = BUFFER_MEMORY + MEMORY_ALLOWANCE
    rows = [["scenario", "compression ratio", "weir", *peers, "result"]]
    for name, peaks in results.items():
        cells = [f"above {measure.mib(PEER_MEMORY_CAP)}" if peaks[peer] > PEER_MEMORY_CAP else measure.mib(peaks[peer]) for peer in peers]
        rows.append([name, f"{peaks['compression ratio']:.0f}", f"{peaks['weir'] / MIB:.1f}", *cells, "holds" if peaks["weir"] <= limit else "MISSED"])
    print(f"\nPeak RssAnon in MiB with a slow reader and buffer.memory of {measure.mib(BUFFER_MEMORY)} MiB. Gate: {measure.mib(limit)} MiB.")
    measure.print_table(rows)
    return all(peaks["weir"] <= limit for peaks in results.values())


def main() -> int:
    from weirtest import server_log
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--broker", default="weir", choices=["weir", *(f"kafka-{version}" for version in brokers.KAFKA_VERSIONS)])
    paired.add_flags(parser, "--turns", max_seconds=60)
    parser.set_defaults(warm_seconds=60)
    parser.add_argument("--only", default="", metavar="TEXT")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--report", type=Path, metavar="FILE", help="write every measurement as JSON")
    options = parser.parse_args()
    loads = [load for load in LOADS if options.only in str(load) and not options.short]
    scenarios = {name: scenario for name, scenario in SCENARIOS.items() if options.only in f"memory, {name}"}
    if not loads and not scenarios:
        parser.error(f"--only {options.only} matches no load")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    memory_peers = [] if options.short else ["librdkafka", "Java"]
    verdicts, speed, memory = [], {}, {}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-client-bench-")))
        commands = {client: build(client, directory) for client in (CLIENTS if loads else memory_peers)}
        broker = brokers.Broker(options.broker, directory / "broker", {"log.segment.delete.delay.ms": "500", **brokers.NO_SYNCS}, budget="256MiB")
        stack.callback(broker.kill)
        if loads:
            with contextlib.ExitStack() as running:
                peers = {client: running.enter_context(contextlib.closing(Process(client, [*commands[client], broker.bootstrap]))) for client in CLIENTS}
                names = [peer.read_line() for peer in peers.values()]
                runner = Speed(broker, peers, directory)
                speed = {str(load): runner.measure(load, paired.limits_of(options)) for load in loads}
            verdicts += judge_speed(speed, names)
        if scenarios:
            memory = measure_memory(broker.bootstrap, scenarios, {client: commands[client] for client in memory_peers})
            verdicts.append(Verdict.of(judge_memory(memory, memory_peers)))
        if problems := server_log.check(broker):
            raise RuntimeError(problems)
    if options.report:
        rates = {load: {client: it.values(client, "rate") for client in CLIENTS} for load, it in speed.items()}
        options.report.write_text(json.dumps({"records_per_cpu_second": rates, "peak_rss_anon_bytes": memory}, indent=1) + "\n")
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
