#!/usr/bin/env python3
"""weir beside Apache Kafka 4.4.0 on this machine, in one run: records per broker-CPU-second, latency at paced
loads, peak anonymous memory, and fetches beside a bare sendfile loop. With them a bare produce server (bare.c), which
receives, checks, appends and answers and does nothing else: what a broker could reach here.

    run.py [--rounds 1] [--pieces 9] [--only TEXT]    everything; about half an hour a round
    run.py --quick                                    three pieces, fewer loads
    run.py --check                                    exit code 1 where a gate of gates.py is missed
    run.py --gates                                    --check in a few minutes: only the peer that each gate needs, five pieces
    run.py --contenders weir,kafka-4.4.0              who takes part, in turns of seconds, each on a fresh directory
    run.py --against REV                              also a build of that commit (or a binary); no load may be 5 % slower
    run.py --report FILE                              everything as JSON

The load is librdkafka's (rdload.c) with its default linger. Absolute figures move from run to run; the ratios of
neighbouring pieces are what counts. Kafka is measured once its compilers have come to rest under that very load: until
then they take up to half of its CPU time, which would double every ratio."""

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import gates
from weirtest import measure
import page_supply
import revisions
from weirtest import server_log
from weirtest.measure import INTEROP, MIB, Peak, compiler_seconds, cpu_seconds, mib, program, rss_anon

PARTITIONS = 8
# Seconds of a load in which one contender has its turn.
PIECE = 1
PACED_PIECE = 3  # writes little, and making its connections must not count for much
# Reads need no preparation, and many short turns cancel more of the machine's drift.
FETCH_PIECE, READ_TURNS = 0.3, 3
# A server is warm after so many pieces in a row in which compilers took no more than this part of its CPU time.
WARM_PIECES, WARM_PART = 3, 0.05
MOST_WARMING_PIECES = 80
WRITTEN = 1 << 30  # most bytes that a piece of a load writes
TOUCHED = 3 * WRITTEN  # bytes of memory: the load queues up to twice what it writes
# name: arguments of rdload
LOADS = {
    "paced, 16 producers, 80 k/s of 1 KiB": dict(producers=16, size=1024, acks=1, rate=80000),
    "paced, 16 producers, 200 k/s of 100 B": dict(producers=16, size=100, acks=1, rate=200000),
    **{f"{n} producer{'s' if n > 1 else ''}, {'1 KiB' if size == 1024 else '100 B'}, acks={acks}": dict(producers=n, size=size, acks=acks)
       for size in (1024, 100) for n in (1, 16) for acks in ("1", "all")},
    **{f"{codec}, 4 producers, JSON of 1 KiB": dict(producers=4, size=1024, acks=1, codec=codec, payload="json") for codec in ("lz4", "zstd")},
}
QUICK = ("paced", "lz4", "zstd", "1 producer, 1 KiB, acks=1", "16 producers, 1 KiB, acks=1", "16 producers, 100 B, acks=1")
BARE, EARLIER = "bare", "earlier"
UNCACHED = "fetch, 1 KiB, uncached (raw reader)"
CONSUME = "consume, 1 KiB, cached (librdkafka)"
FETCH = "fetch, 1 KiB, cached (raw reader)"


class Contender:
    """A broker on a fresh directory, and what was measured of it: by load and figure, a value for each piece."""

    def __init__(self, kind, directory, budget, binary=None):
        self.kind, self.figures, self.binary = kind, {}, binary
        self.broker = self.start(directory, budget)
        self.note("start", {"rss": rss_anon(self.broker.pid), "seconds": self.broker.start_seconds})

    def start(self, directory, budget):
        settings = {"log.segment.delete.delay.ms": "500", "num.partitions": str(PARTITIONS)}
        if self.kind == EARLIER:
            return measure.brokers.Broker("weir", directory, settings, budget=budget, binary=self.binary)
        return measure.brokers.Broker(self.kind, directory, settings, budget=budget if self.kind == "weir" else None)

    def note(self, load, values):
        figures = self.figures.setdefault(load, {})
        for name, value in values.items():
            figures.setdefault(name, []).append(value)

    def medians(self, load: str) -> dict[str, float]:
        return {name: statistics.median(values) for name, values in self.figures[load].items()}

    def end(self):
        self.broker.stop()
        problems = self.kind == "weir" and server_log.check(self.broker)
        self.broker.remove()
        if problems:
            raise RuntimeError(problems)

    def make_topic(self, topic):
        measure.make_topic(self.broker.bootstrap, topic, PARTITIONS)

    def drop_topic(self, topic):
        """Returns when its files are gone: to remove them is no part of the next piece."""
        measure.drop_topic(self.broker.bootstrap, topic)
        deadline = time.monotonic() + 120
        while any(self.broker.data.glob(f"{topic}-*")):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.kind} does not remove the files of {topic}")
            time.sleep(0.05)

    def warm(self, load, piece):
        """Runs pieces of a load until nothing is compiled for it any more; returns how many that took.
        `piece` runs one, and returns the compilers' part of its CPU time."""
        quiet = 0
        for count in range(1, MOST_WARMING_PIECES + 1):
            quiet = quiet + 1 if piece() <= WARM_PART else 0
            if quiet == WARM_PIECES or not compiler_seconds(self.broker.pid):
                return count
        raise RuntimeError(f"{self.kind} still compiles after {MOST_WARMING_PIECES} pieces of {load}")

    def compiling(self, piece: Callable[["Contender", str], object], topic: str) -> float:
        """Runs `consume` or `fetch`, and returns the compilers' part of its CPU time."""
        pid = self.broker.pid
        compiled, before = compiler_seconds(pid), cpu_seconds(pid)
        piece(self, topic)
        return (compiler_seconds(pid) - compiled) / (cpu_seconds(pid) - before)

    def produce(self, load):
        """One piece of a load, into a topic of its own, so that each finds the page cache as the last one did."""
        topic, seconds = f"load-{time.time_ns()}", PACED_PIECE if "rate" in load else PIECE
        self.make_topic(topic)
        subprocess.run(["sync"], check=True)
        arguments = [x for k, v in load.items() for x in (f"--{k}", v)]
        with page_supply.supplied(WRITTEN if "rate" in load else TOUCHED), Peak(self.broker.pid) as peak:
            compiled, before = compiler_seconds(self.broker.pid), cpu_seconds(self.broker.pid)
            result = program("rdload", "produce", "--bootstrap", self.broker.bootstrap, "--topic", topic, "--seconds", seconds, *arguments)
            cpu = cpu_seconds(self.broker.pid) - before
            compiling = (compiler_seconds(self.broker.pid) - compiled) / cpu
        if "codec" in load and sum(f.stat().st_size for f in self.broker.data.glob(f"{topic}-*/*.log")) > result["bytes"] * 0.8:
            raise RuntimeError(f"{self.kind}: librdkafka did not compress with {load['codec']}")
        self.drop_topic(topic)
        if result["failed"] or not result["complete"]:
            raise RuntimeError(f"{self.kind}: {result}")
        return {"records_per_cpu_second": result["records"] / cpu, "peak": peak.peak, "compiling": compiling,
                **{k: result[k] for k in ("records_per_second", "p50_ms", "p99_ms", "p999_ms")}}

    def fill(self, topic):
        self.make_topic(topic)
        program("rdload", "produce", "--bootstrap", self.broker.bootstrap, "--topic", topic, "--seconds", 1.5, "--producers", 4)
        subprocess.run(["sync"], check=True)

    def set_cached(self, topic: str, is_cached: bool) -> None:
        """Loads or evicts a topic's segments. The machine may have evicted them during the turns of others."""
        for path in self.broker.data.glob(f"{topic}-*/*.log"):
            with open(path, "rb") as file, open(os.devnull, "wb") as null:
                if is_cached:
                    os.sendfile(null.fileno(), file.fileno(), 0, path.stat().st_size)
                else:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def fetch_uncached(self, topic: str) -> dict[str, float]:
        """One piece: the raw reader reads the topic from the disk, once at most."""
        self.set_cached(topic, False)
        with page_supply.supplied(2 * WRITTEN):
            wall, cpu = read(self.broker.pid, "kafka", self.broker.bootstrap, PIECE, "--topic", topic, "--partitions", PARTITIONS, "--passes", 1)
        return {"wall": wall, "cpu": cpu}

    def consume(self, topic):
        """One piece: librdkafka reads the cached topic."""
        self.set_cached(topic, True)
        broker = self.broker
        before = cpu_seconds(broker.pid)
        with Peak(broker.pid) as peak:
            result = program("rdload", "consume", "--bootstrap", broker.bootstrap, "--topic", topic, "--partitions", PARTITIONS)
        cpu = cpu_seconds(broker.pid) - before
        return {"records_per_second": result["records_per_second"], "records_per_cpu_second": result["records"] / max(cpu, 0.01),
                "peak": peak.peak}

    def fetch(self, topic, seconds: float = PIECE):
        """One piece: a reader that costs next to nothing, first from the broker, then from a bare sendfile loop over the same files."""
        self.set_cached(topic, True)
        broker = self.broker
        files = sorted(str(f) for f in broker.data.glob(f"{topic}-*/*.log"))
        at_rest = rss_anon(broker.pid)
        with Peak(broker.pid) as peak:
            own = read(broker.pid, "kafka", broker.bootstrap, seconds, "--topic", topic, "--partitions", PARTITIONS)
        loop = subprocess.Popen([str(INTEROP / "bin" / "floor"), "serve", *files], stdout=subprocess.PIPE, text=True,
                                stdin=subprocess.DEVNULL, preexec_fn=measure.brokers.die_with_parent)
        try:
            bare = read(loop.pid, "stream", f"127.0.0.1:{loop.stdout.readline().strip()}", seconds)
        finally:
            loop.kill()
            loop.wait()
        return {"wall": own[0], "cpu": own[1], "bare_wall": bare[0], "bare_cpu": bare[1], "wall_ratio": own[0] / bare[0],
                "cpu_ratio": own[1] / bare[1], "growth": peak.peak - at_rest}


class Bare(Contender):
    """The bare server: any topic exists, and nothing can be consumed."""

    class Server:
        """What a load needs to know of the server."""

        def __init__(self, data):
            self.data = data
            data.mkdir(parents=True)
            began = time.monotonic()
            self.process = subprocess.Popen([str(INTEROP / "bin" / "bare"), "--directory", str(data), "--partitions", str(PARTITIONS)],
                                            stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True, preexec_fn=measure.brokers.die_with_parent)
            self.pid, self.bootstrap = self.process.pid, f"127.0.0.1:{self.process.stdout.readline().strip()}"
            self.start_seconds = time.monotonic() - began

        def stop(self):
            self.process.kill()
            self.process.wait()

        def remove(self):
            shutil.rmtree(self.data)

    def start(self, directory, budget):
        return self.Server(directory)

    def make_topic(self, topic):
        pass

    def drop_topic(self, topic):
        """A fresh server, since this one keeps the files of its topics."""
        self.end()
        self.broker = self.Server(self.broker.data)


def read(pid, how, address, seconds, *arguments):
    """MiB/s and MiB per CPU-second of the process that serves a raw reader."""
    before = cpu_seconds(pid)
    result = program("fetch", how, "--address", address, "--seconds", seconds, *arguments)
    cpu = cpu_seconds(pid) - before
    return result["bytes"] / MIB / result["seconds"], result["bytes"] / MIB / max(cpu, 0.01)


def turns(contenders: list[Contender], count: int) -> Iterator[Contender]:
    """Each contender `count` times, in alternating order."""
    for number in range(count):
        yield from contenders if number % 2 == 0 else reversed(contenders)


def produce(contenders, name, load, pieces):
    """A load in pieces, in which the contenders take turns, so that what else the machine does meets all of them."""
    warming = [c.warm(load, lambda: c.produce(load)["compiling"]) for c in contenders]
    for c in turns(contenders, pieces):
        c.note(name, c.produce(load))
    for c, count in zip(contenders, warming):
        r = c.medians(name)
        print(f"  {name}: {c.kind}: {r['records_per_cpu_second']:,.0f} records per broker-CPU-second, {r['records_per_second']:,.0f}/s, "
              f"p99 {r['p99_ms']:.1f} ms, {mib(r['peak'])} MiB; warm after piece {count}, {r['compiling']:.0%} compiling", flush=True)


def consume(contenders, pieces):
    """Each kind of read, in turns like the loads."""
    topic = f"read-{time.time_ns()}"
    for c in contenders:
        c.fill(topic)
    for name, piece in ((CONSUME, Contender.consume), (FETCH, Contender.fetch)):
        for c in contenders:
            c.warm(name, lambda: c.compiling(piece, topic))
        for c in turns(contenders, READ_TURNS * pieces):
            c.note(name, c.fetch(topic, FETCH_PIECE) if name == FETCH else c.consume(topic))
    for c in turns(contenders, pieces):
        c.note(UNCACHED, c.fetch_uncached(topic))
    for c in contenders:
        c.drop_topic(topic)
        r = c.medians(UNCACHED)
        print(f"  {UNCACHED}: {c.kind}: {r['wall']:,.0f} MiB/s, {r['cpu']:,.0f} MiB per broker-CPU-second")
        r = c.medians(FETCH)
        print(f"  {FETCH}: {c.kind}: {r['wall']:,.0f} MiB/s, {r['cpu']:,.0f} MiB per broker-CPU-second; "
              f"bare sendfile {r['bare_wall']:,.0f} and {r['bare_cpu']:,.0f}", flush=True)


def one_round(kinds, directory, loads, options):
    contenders = []
    try:
        for kind in kinds:
            contenders.append((Bare if kind == BARE else Contender)(kind, directory / kind, options.budget, options.against))
        for name, load in loads.items():
            # The bare server does not decompress, so Kafka is the only peer of a compressed load.
            absent = (BARE,) if "codec" in load else ("kafka",) if options.gates else ()
            produce([c for c in contenders if not c.kind.startswith(absent)], name, load, options.pieces)
        if not options.only or any(o in "consume fetch" for o in options.only):
            consume([c for c in contenders if c.kind != BARE], options.pieces)
    finally:
        for c in contenders:
            c.end()
    return {c.kind: c.figures for c in contenders}


def floor(directory, size):
    out = {}
    for mode in ("receive", "crc", "append"):
        with page_supply.supplied(2 * size):
            out[mode] = program("floor", mode, "--bytes", size, "--file", directory / "floor")
    return out


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--contenders", default="kafka-4.4.0,weir,bare")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--pieces", type=int, help="turns of each contender at each load (default 9)")
    parser.add_argument("--budget", default="64MiB", help="memory.budget.bytes of weir")
    parser.add_argument("--only", action="append", default=[])
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--gates", action="store_true")
    parser.add_argument("--against", type=revisions.binary, metavar="REV", help=revisions.HELP)
    parser.add_argument("--report")
    options = parser.parse_args()
    options.check |= options.gates
    options.pieces = options.pieces or (3 if options.quick else 5 if options.gates else 9)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    loads = {n: v for n, v in LOADS.items() if (not options.quick or n.startswith(QUICK)) and (not options.only or any(o in n for o in options.only))}
    for only in options.only:
        if not any(only in name for name in [*loads, "consume fetch"]):
            parser.error(f"--only {only} matches no load")
    earlier = EARLIER if options.against else None
    contenders = options.contenders.split(",")
    if earlier:
        # Next to weir, because its gate is the narrowest.
        contenders.insert(contenders.index("weir") if "weir" in contenders else 0, earlier)
    peer = next((c for c in contenders if c.startswith("kafka")), None)
    ours = "weir" if "weir" in contenders else None
    bare = BARE if BARE in contenders else None
    if options.check and not (ours and peer and bare):
        parser.error(f"--check needs weir, bare and a Kafka among the contenders, which are {options.contenders}")
    rounds, floors = [], []
    directory = Path(tempfile.mkdtemp(prefix="weir-bench-"))
    try:
        for number in range(options.rounds):
            print(f"round {number + 1}", flush=True)
            floors.append(floor(directory, WRITTEN))
            rounds.append(one_round(contenders, directory / str(number), loads, options))
    finally:
        shutil.rmtree(directory, ignore_errors=True)

    def values(kind, load, what):
        return [v for r in rounds for v in r[kind].get(load, {}).get(what, ())]

    def median(kind, load, what):
        return statistics.median(values(kind, load, what))

    def quotients(load, what, one, other):
        """Of the pieces that ran one after the other."""
        return [a / b for a, b in zip(values(one, load, what), values(other, load, what))] if one and other else []

    def ratio(*of):
        each = quotients(*of)
        return f"{statistics.median(each):.2f} ({min(each):.2f}-{max(each):.2f})" if each else "-"
    print("\nProduce and consume, medians")
    heading = ["load"]
    for c in contenders:
        heading += [f"{c}: records/s", "per broker-CPU-s", "p50 / p99 / p99.9, ms", "peak RssAnon, MiB"]
    rows = [heading]
    ratios = [["load", "weir × Kafka", "weir × bare", "bare × Kafka", "weir × earlier", "weir × Kafka, lower p99"]]
    for n in [n for n in [*loads, CONSUME] if any(values(c, n, "records_per_second") for c in contenders)]:
        row = [n]
        for c in contenders:
            if not values(c, n, "records_per_second"):
                row += ["-"] * 4
                continue
            latency = " / ".join(f"{median(c, n, k):.1f}" if values(c, n, k) else "-" for k in ("p50_ms", "p99_ms", "p999_ms"))
            row += [f"{median(c, n, 'records_per_second'):,.0f}", f"{median(c, n, 'records_per_cpu_second'):,.0f}", latency, mib(max(values(c, n, "peak")))]
        rows.append(row)
        ratios.append([n, *(ratio(n, "records_per_cpu_second", *pair) for pair in ((ours, peer), (ours, bare), (bare, peer), (ours, earlier))),
                       ratio(n, "p99_ms", peer, ours) if n.startswith("paced") else "-"])
    measure.print_table(rows)
    print("\nRatios of records per broker-CPU-second in neighbouring pieces: their median, the least and the most")
    measure.print_table(ratios)
    if any(values(c, FETCH, "wall") for c in contenders):
        print("\nPlaintext fetch of cached data, in turns with a bare sendfile loop over the same files")
        rows = [["who", "MiB/s", "sendfile loop, MiB/s", "ratio", "MiB per CPU-s", "sendfile loop, per CPU-s", "ratio", "growth of RssAnon, MiB"]]
        for c in (c for c in contenders if values(c, FETCH, "wall")):
            m = {k: median(c, FETCH, k) for k in ("wall", "bare_wall", "wall_ratio", "cpu", "bare_cpu", "cpu_ratio")}
            rows.append([c, f"{m['wall']:,.0f}", f"{m['bare_wall']:,.0f}", f"{m['wall_ratio']:.2f}", f"{m['cpu']:,.0f}", f"{m['bare_cpu']:,.0f}",
                         f"{m['cpu_ratio']:.2f}", f"{max(values(c, FETCH, 'growth')) / MIB:.1f}"])
        measure.print_table(rows)
    print("\nThe machine's floor, one thread")
    rows = [["work", "MiB/s", "MiB per CPU-second"]]
    for mode, what in (("receive", "receive in windows of 256 KiB"), ("crc", "+ CRC-32C"), ("append", "+ append to a file")):
        rows.append([what, *(f"{statistics.median(f[mode][k] for f in floors):,.0f}" for k in ("mib_per_second", "mib_per_cpu_second"))])
    measure.print_table(rows)
    for c in contenders:
        print(f"{c}: serves after {median(c, 'start', 'seconds'):.2f} s with {mib(median(c, 'start', 'rss'))} MiB")
    if options.report:
        Path(options.report).write_text(json.dumps({"rounds": rounds, "floors": floors}, indent=1) + "\n")
    measured = [(gates.of(load), quotients(n, "records_per_cpu_second", ours, peer if "codec" in load else bare)) for n, load in loads.items()]
    measured += [(gates.FETCH, values(ours, FETCH, "wall_ratio") if ours else []), (gates.FETCH_CPU, quotients(FETCH, "cpu", ours, peer)),
                 (gates.UNCACHED_CPU, quotients(UNCACHED, "cpu", ours, peer)), (gates.UNCACHED_RATE, quotients(UNCACHED, "wall", ours, peer)),
                 (gates.CONSUME_CPU, quotients(CONSUME, "records_per_cpu_second", ours, peer)),
                 (gates.CONSUME_RATE, quotients(CONSUME, "records_per_second", ours, peer))]
    if earlier:
        measured += [(gates.against_earlier(n), quotients(n, "cpu" if n in (FETCH, UNCACHED) else "records_per_cpu_second", ours, earlier))
                     for n in [*loads, CONSUME, FETCH, UNCACHED]]
    rows, missed = gates.judge(measured)
    print("\nGates")
    measure.print_table(rows)
    return 1 if options.check and missed else 0


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
