#!/usr/bin/env python3
"""weir beside Apache Kafka 4.4.0 on this machine, in one run: records per broker-CPU-second, latency at paced
loads, peak anonymous memory, and fetches beside a bare sendfile loop. With them a bare produce server (bare.c), which
receives, checks, appends and answers and does nothing else: what a broker could reach here.

    run.py [--rounds 1] [--pieces N] [--only TEXT]    everything; about 25 minutes a round
    run.py --gates --only uncached                    only the backlog from the disk
    run.py --quick                                    three pieces, fewer loads
    run.py --check                                    exit code 1 if a gate is missed, or else 3 if one is undecided
    run.py --gates                                    --check without the bare server, which no gate needs
    run.py --contenders weir,kafka-4.4.0              who takes part, in turns of seconds, each on a fresh directory
    run.py --contenders kafka-4.4.0-tuned             a Kafka that is tuned for memory
    run.py --report FILE                              everything as JSON

The load is librdkafka's (rdload.c) with its default linger. Absolute figures move from run to run; the ratios of
neighbouring pieces are what counts. Kafka is measured once its compilers have come to rest under that very load: until
then they take up to half of its CPU time, which would double every ratio."""

import argparse
import functools
import json
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from weirtest import measure
import figures
import page_supply
import paired
from paired import COMPILING, NO_GATE, Gate
from weirtest import server_log
from weirtest.measure import INTEROP, MIB, CpuTime, Peak, mib, program, rss_anon

PARTITIONS = 8
# Seconds of a load in which one contender has its turn.
PIECE = 1
PACED_PIECE = 3  # writes little, and making its connections must not count for much
# Reads need no preparation, and short turns cancel more of the machine's drift.
FETCH_PIECE = 0.3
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
BARE = "bare"
UNCACHED = "fetch, 1 KiB, uncached (raw reader)"
CONSUME = "consume, 1 KiB, cached (librdkafka)"
FETCH = "fetch, 1 KiB, cached (raw reader)"
# The figures that are compared, with their gates against Kafka.
PRODUCE_GATES = {"records_per_cpu_second": Gate(1.5, goal=3)}
COMPRESSED_GATES = {"records_per_cpu_second": Gate(1.3, goal=3)}
READ_GATES = {CONSUME: {"records_per_cpu_second": Gate(1, goal=3), "records_per_second": Gate(1)},
              FETCH: {"cpu": Gate(1, goal=3), "wall": NO_GATE},
              UNCACHED: {"cpu": Gate(1, goal=3), "wall": Gate(1, goal=1.5)}}
MEASURES = {"records_per_cpu_second": "per CPU-second", "cpu": "per CPU-second", "records_per_second": "per second", "wall": "per second"}


class Contender:
    """A broker on a fresh directory, and what was measured of it: by load and figure, a value for each piece."""

    def __init__(self, kind, directory, budget):
        self.kind, self.figures = kind, {}
        self.broker = self.start(directory, budget)
        self.note("start", {"rss": rss_anon(self.broker.pid), "seconds": self.broker.start_seconds})

    def start(self, directory, budget):
        settings = {"log.segment.delete.delay.ms": "500", "num.partitions": str(PARTITIONS), **measure.brokers.NO_SYNCS}
        return measure.brokers.Broker(self.kind, directory, settings, budget=budget if self.kind == "weir" else None)

    def note(self, load, values):
        noted = self.figures.setdefault(load, {})
        for name, value in values.items():
            noted.setdefault(name, []).append(value)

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

    def produce(self, load):
        """One piece of a load, into a topic of its own, so that each finds the page cache as the last one did."""
        topic, seconds = f"load-{time.time_ns()}", PACED_PIECE if "rate" in load else PIECE
        self.make_topic(topic)
        subprocess.run(["sync"], check=True)
        arguments = [x for k, v in load.items() for x in (f"--{k}", v)]
        with page_supply.supplied(WRITTEN if "rate" in load else TOUCHED), Peak(self.broker.pid) as peak, CpuTime(self.broker.pid) as cpu:
            result = program("rdload", "produce", "--bootstrap", self.broker.bootstrap, "--topic", topic, "--seconds", seconds, *arguments)
        if "codec" in load and sum(f.stat().st_size for f in self.broker.data.glob(f"{topic}-*/*.log")) > result["bytes"] * 0.8:
            raise RuntimeError(f"{self.kind}: librdkafka did not compress with {load['codec']}")
        self.drop_topic(topic)
        if result["failed"] or not result["complete"]:
            raise RuntimeError(f"{self.kind}: {result}")
        return {"records_per_cpu_second": result["records"] / cpu.total, "peak": peak.peak, COMPILING: cpu.compiling,
                **{k: result[k] for k in ("records_per_second", "p50_ms", "p99_ms", "p999_ms")}}

    def fill(self, topic):
        self.make_topic(topic)
        program("rdload", "produce", "--bootstrap", self.broker.bootstrap, "--topic", topic, "--seconds", 1.5, "--producers", 4)
        subprocess.run(["sync"], check=True)

    def set_cached(self, topic: str, is_cached: bool) -> None:
        page_supply.set_cached(self.broker.data.glob(f"{topic}-*/*.log"), is_cached)

    def fetch_uncached(self, topic: str) -> dict[str, float]:
        """One piece: the raw reader reads the topic from the disk, once at most."""
        self.set_cached(topic, False)
        with page_supply.supplied(2 * WRITTEN):
            return read(self.broker.pid, "kafka", self.broker.bootstrap, PIECE, "--topic", topic, "--partitions", PARTITIONS, "--passes", 1)

    def consume(self, topic):
        """One piece: librdkafka reads the cached topic."""
        self.set_cached(topic, True)
        broker = self.broker
        with Peak(broker.pid) as peak, CpuTime(broker.pid) as cpu:
            result = program("rdload", "consume", "--bootstrap", broker.bootstrap, "--topic", topic, "--partitions", PARTITIONS)
        return {"records_per_second": result["records_per_second"], "records_per_cpu_second": result["records"] / max(cpu.total, 0.01),
                "peak": peak.peak, COMPILING: cpu.compiling}

    def fetch(self, topic, seconds: float = FETCH_PIECE):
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
        return {**own, "bare_wall": bare["wall"], "bare_cpu": bare["cpu"], "wall_ratio": own["wall"] / bare["wall"],
                "cpu_ratio": own["cpu"] / bare["cpu"], "growth": peak.peak - at_rest}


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
    with CpuTime(pid) as cpu:
        result = program("fetch", how, "--address", address, "--seconds", seconds, *arguments)
    return {"wall": result["bytes"] / MIB / result["seconds"], "cpu": result["bytes"] / MIB / max(cpu.total, 0.01), COMPILING: cpu.compiling}


def measure_load(contenders, name, piece, argument, gates, limits):
    """Runs `piece` in turns, so that what else the machine does meets all contenders. Returns the comparisons."""
    def compare(results):
        peers = [kind for kind in results.turns if kind != "weir" and "weir" in results.turns]
        return [results.compare(f"{name}, {MEASURES[figure]}, weir / {peer}", figure, "weir", peer,
                                NO_GATE if peer == BARE else gate)
                for figure, gate in gates.items() for peer in peers]

    results = paired.take({c.kind: functools.partial(piece, c, argument) for c in contenders}, limits, compare, warm_share=paired.WARM_SHARE)
    for c in contenders:
        for turn in results.turns[c.kind]:
            c.note(name, turn)
        print(f"  {name}: {c.kind}:", ", ".join(f"{results.median(c.kind, figure):,.0f} {MEASURES[figure]}" for figure in gates), flush=True)
    return results.comparisons


def consume(contenders, limits, only_uncached=False):
    topic, comparisons = f"read-{time.time_ns()}", []
    for c in contenders:
        c.fill(topic)
    for name, piece in ((CONSUME, Contender.consume), (FETCH, Contender.fetch), (UNCACHED, Contender.fetch_uncached)):
        if name == UNCACHED or not only_uncached:
            comparisons += measure_load(contenders, name, piece, topic, READ_GATES[name], limits)
    for c in contenders:
        c.drop_topic(topic)
    return comparisons


def one_round(kinds, directory, loads, options):
    """Returns each contender's figures, and the comparisons."""
    contenders, comparisons, uncompressed, limits = [], [], [], paired.limits_of(options)
    try:
        for kind in kinds:
            contenders.append((Bare if kind == BARE else Contender)(kind, directory / kind, options.budget))
        brokers = [c for c in contenders if c.kind != BARE]
        for name, load in loads.items():
            # The bare server does not decompress.
            servers, gates = (brokers, COMPRESSED_GATES) if "codec" in load else (contenders, PRODUCE_GATES)
            measured = measure_load(servers, name, Contender.produce, load, gates, limits)
            comparisons += measured
            uncompressed += [it for it in measured if it.gate in PRODUCE_GATES.values()]
        if len(uncompressed) > 1:
            comparisons.append(paired.geometric_mean(f"geometric mean of {len(uncompressed)} uncompressed loads, weir / Kafka", uncompressed))
        if not options.only or any(o in "consume fetch" for o in options.only):
            comparisons += consume(brokers, limits)
        elif "uncached" in options.only:
            comparisons += consume(brokers, limits, only_uncached=True)
    finally:
        for c in contenders:
            c.end()
    return {c.kind: c.figures for c in contenders}, comparisons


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
    paired.add_flags(parser, "--pieces")
    parser.add_argument("--budget", default="64MiB", help="memory.budget.bytes of weir")
    parser.add_argument("--only", action="append", default=[])
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--gates", action="store_true")
    parser.add_argument("--report")
    options = parser.parse_args()
    options.check |= options.gates
    options.turns = options.turns or (3 if options.quick else None)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    loads = {n: v for n, v in LOADS.items() if (not options.quick or n.startswith(QUICK)) and (not options.only or any(o in n for o in options.only))}
    for only in options.only:
        if only != "uncached" and not any(only in name for name in [*loads, "consume fetch"]):
            parser.error(f"--only {only} matches no load")
    contenders = [c for c in options.contenders.split(",") if c != BARE or not options.gates]
    if options.check and not ("weir" in contenders and any(c.startswith("kafka") for c in contenders)):
        parser.error(f"--check needs weir and a Kafka among the contenders, which are {options.contenders}")
    rounds, floors, comparisons = [], [], []
    directory = Path(tempfile.mkdtemp(prefix="weir-bench-"))
    try:
        for number in range(options.rounds):
            print(f"round {number + 1}", flush=True)
            floors.append(floor(directory, WRITTEN))
            measured, compared = one_round(contenders, directory / str(number), loads, options)
            rounds.append(measured)
            comparisons += [it._replace(name=f"round {number + 1}: {it.name}") for it in compared] if options.rounds > 1 else compared
    finally:
        shutil.rmtree(directory, ignore_errors=True)

    def values(kind, load, what):
        return [v for r in rounds for v in r[kind].get(load, {}).get(what, ())]

    def median(kind, load, what):
        return statistics.median(values(kind, load, what))

    for c in contenders:
        if peaks := [max(values(c, n, "peak")) / MIB for n in loads if values(c, n, "peak")]:
            figures.record(f"{c}, lowest peak of a produce load, MiB", min(peaks))
            figures.record(f"{c}, highest peak of a produce load, MiB", max(peaks))

    print("\nProduce and consume, medians")
    heading = ["load"]
    for c in contenders:
        heading += [f"{c}: records/s", "per broker-CPU-s", "p50 / p99 / p99.9, ms", "peak RssAnon, MiB"]
    rows = [heading]
    for n in [n for n in [*loads, CONSUME] if any(values(c, n, "records_per_second") for c in contenders)]:
        row = [n]
        for c in contenders:
            if not values(c, n, "records_per_second"):
                row += ["-"] * 4
                continue
            latency = " / ".join(f"{median(c, n, k):.1f}" if values(c, n, k) else "-" for k in ("p50_ms", "p99_ms", "p999_ms"))
            row += [f"{median(c, n, 'records_per_second'):,.0f}", f"{median(c, n, 'records_per_cpu_second'):,.0f}", latency, mib(max(values(c, n, "peak")))]
        rows.append(row)
    measure.print_table(rows)
    if any(values(c, FETCH, "wall") for c in contenders):
        print("\nPlaintext fetch of cached data, in turns with a bare sendfile loop over the same files")
        rows = [["who", "MiB/s", "sendfile loop, MiB/s", "ratio", "MiB per CPU-s", "sendfile loop, per CPU-s", "ratio", "growth of RssAnon, MiB"]]
        for c in (c for c in contenders if values(c, FETCH, "wall")):
            m = {k: median(c, FETCH, k) for k in ("wall", "bare_wall", "cpu", "bare_cpu")}
            m |= {k: paired.Ratio.of(values(c, FETCH, k)) for k in ("wall_ratio", "cpu_ratio")}
            rows.append([c, f"{m['wall']:,.0f}", f"{m['bare_wall']:,.0f}", str(m["wall_ratio"]), f"{m['cpu']:,.0f}", f"{m['bare_cpu']:,.0f}",
                         str(m["cpu_ratio"]), f"{max(values(c, FETCH, 'growth')) / MIB:.1f}"])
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
    verdicts = paired.report(comparisons)
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    measure.in_venv()
    sys.exit(main())
