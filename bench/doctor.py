#!/usr/bin/env python3
"""`weir doctor` beside other heap analyzers: wall and CPU time, and peak anonymous memory. The contenders take turns on a file
that is in the page cache, and the medians count.

    doctor.py                    makes its dumps with a Java program; the largest has 50 million objects and 2.3 GB
    doctor.py --dump FILE        uses your dump for plain, members, single and tenfold
    doctor.py --only holders     runs one of holders, plain, members, single, tenfold, buffers, log
    doctor.py --check            exits with 1 if any of this is missed, or else with 3 if it is undecided:

The search for holders takes at most 1.5 µs of CPU time per object at 50 million objects, and grows no faster than n log n from
5 million. The analysis of a direct memory failure is 3 times as fast as hprof-slurp.
No run has more than 64 MiB of anonymous memory.

`members` is gzip as `jcmd GC.heap_dump -gz` writes it, in members of 1 MiB, and `single` has one member. `tenfold` has the
segments of the dump ten times in a row, under ids that repeat. Cargo builds the peers, and all files stay in target/bench-doctor."""

import argparse
import functools
import json
import math
import os
import shutil
import subprocess
import sys
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import figures
import paired
from paired import Comparison, Gate, Verdict
from weirtest import measure
from weirtest.measure import MIB, mib

ROOT = Path(__file__).resolve().parents[1]
WORK = ROOT / "target" / "bench-doctor"
WEIR = os.environ.get("WEIR_BIN", str(ROOT / "target" / "release" / "weir"))
SLURP_VERSION = "0.10.0"
ANALYZER_VERSION = "0.3.2"
FASTER, MEMORY = 3.0, 64 * MIB
GATE_US, GOAL_US = 1.5, 0.4
# The JVM's heap, and the arguments of Heap.java.
DUMPS = {"heap": ("2g", "1000", "2000", "20"), "buffers": ("256m", "8", "70000", "5000"),
         "5-million": ("400m", "195", "0", "0"), "50-million": ("3g", "1935", "0", "0")}
KINDS = ("holders", "plain", "members", "single", "tenfold", "buffers", "log")
# The library does the analysis of the hprof-analyzer command, whose server and shell have several times as many dependencies.
ANALYZER_MANIFEST = f"""[package]
name = "analyzer"
version = "0.0.0"
edition = "2021"
[dependencies]
hprof-analyzer = {{ version = "={ANALYZER_VERSION}", default-features = false }}
[profile.release]
panic = "abort"
[workspace]
"""
ANALYZER_MAIN = """use hprof_analyzer::{analyze_to_report_with_retained, DetailLevel, HprofSource};
fn main() {
    let dump = HprofSource::from(std::env::args().nth(1).unwrap());
    let (_report, retained) = analyze_to_report_with_retained(&dump, &DetailLevel::Minimal.options()).unwrap();
    println!("{} objects", retained.len());
}
"""
SEGMENT, END = 0x1C, 0x2C
MEMBERS = 16 * MIB  # raw bytes of a member of the tenfold dump, or a segment more


def sample(pid, result):
    """The largest RssAnon of a process, looked at every 2 ms until it ends."""
    while True:
        now = measure.rss_anon(pid)
        result[0] = max(result[0], now)
        if result[1]:
            return
        time.sleep(0.002)


def run(command):
    """Wall and CPU seconds and peak RssAnon of a command whose output nobody reads."""
    began = time.monotonic()
    process = subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL, stdin=subprocess.DEVNULL,
                               stderr=subprocess.PIPE, cwd=WORK)
    peak = [0, False]
    sampler = threading.Thread(target=sample, args=(process.pid, peak))
    sampler.start()
    error = process.stderr.read()
    _, status, usage = os.wait4(process.pid, 0)
    wall = time.monotonic() - began
    process.returncode = os.waitstatus_to_exitcode(status)
    peak[1] = True
    sampler.join()
    if process.returncode != 0:
        raise SystemExit(f"{' '.join(map(str, command))} ended with {process.returncode}: {error.decode(errors='replace')[-2000:]}")
    return {"wall": wall, "cpu": usage.ru_utime + usage.ru_stime, "peak": peak[0]}


def in_turns(commands, limits, compare=lambda _: ()):
    return paired.take({name: functools.partial(run, command) for name, command in commands.items()}, limits, compare)


def summary(results, name):
    return {"wall": results.median(name, "wall"), "cpu": results.median(name, "cpu"), "peak": max(results.values(name, "peak"))}


def warm(path):
    """Reads a file, so that the first contender does not read it for all."""
    with open(path, "rb", buffering=0) as file:
        block = bytearray(4 * MIB)
        while file.readinto(block):
            pass


def slurp():
    program = WORK / "bin" / "hprof-slurp"
    marker = WORK / f"hprof-slurp-{SLURP_VERSION}"
    if not marker.exists():
        subprocess.run(["cargo", "install", "--quiet", "--locked", "--force", "--root", str(WORK), "--version", SLURP_VERSION,
                        "hprof-slurp"], check=True)
        marker.touch()
    return program


def analyzer() -> Path:
    home = WORK / f"hprof-analyzer-{ANALYZER_VERSION}"
    program = home / "target/release/analyzer"
    if not program.exists():
        (home / "src").mkdir(parents=True, exist_ok=True)
        (home / "Cargo.toml").write_text(ANALYZER_MANIFEST)
        (home / "src/main.rs").write_text(ANALYZER_MAIN)
        subprocess.run(["cargo", "build", "--quiet", "--release", "--target-dir", "target"], cwd=home, check=True)
    return program


def live_objects(dump: Path) -> int:
    output = subprocess.run([WEIR, "doctor", dump, "--format", "json"], capture_output=True, check=True).stdout
    return int(json.loads(output)["heaps"][0]["live_objects"])


def make_dump(name):
    """A dump of the Java program, made once."""
    path = WORK / f"{name}.hprof"
    if path.exists():
        return path
    classes = WORK / "classes"
    subprocess.run(["javac", "-d", str(classes), str(ROOT / "bench" / "Heap.java")], check=True)
    memory, *arguments = DUMPS[name]
    java = subprocess.Popen(["java", f"-Xmx{memory}", f"-Xms{memory}", "-XX:+UseParallelGC", "-cp", str(classes), "Heap", *arguments],
                            stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True)
    try:
        if java.stdout.readline().strip() != "READY":
            raise SystemExit("the Java program did not get ready")
        part = path.with_suffix(".part")
        part.unlink(missing_ok=True)
        subprocess.run(["jcmd", str(java.pid), "GC.heap_dump", str(part)], check=True, stdout=subprocess.DEVNULL)
        part.rename(path)
    finally:
        java.kill()
        java.wait()
    return path


def packed(data, level=1):
    coder = zlib.compressobj(level, zlib.DEFLATED, 31)
    return coder.compress(data) + coder.flush()


def in_parallel(pieces, out):
    """Packs pieces on all processors and writes them in order; returns their places in the file."""
    workers = os.cpu_count() or 1
    places = []
    with ThreadPoolExecutor(workers) as pool:
        waiting = []
        for piece in pieces:
            waiting.append(pool.submit(packed, piece))
            if len(waiting) > 2 * workers:
                places.append((out.tell(), out.write(waiting.pop(0).result())))
        for each in waiting:
            places.append((out.tell(), out.write(each.result())))
    return places


def once(path, make):
    if not path.exists():
        part = path.with_suffix(".part")
        with open(part, "wb") as out:
            make(out)
        part.rename(path)
    return path


def of_members(dump):
    def make(out):
        with open(dump, "rb") as file:
            in_parallel(iter(lambda: file.read(MIB), b""), out)
    return once(WORK / f"{dump.stem}.members.gz", make)


def of_one_member(dump):
    def make(out):
        coder = zlib.compressobj(1, zlib.DEFLATED, 31)
        with open(dump, "rb") as file:
            for block in iter(lambda: file.read(4 * MIB), b""):
                out.write(coder.compress(block))
        out.write(coder.flush())
    return once(WORK / f"{dump.stem}.single.gz", make)


def tenfold(dump):
    """Front, ten times all segments, end."""
    def pieces(file, front):
        segments = bytearray()
        while head := file.read(9):
            record = head + file.read(int.from_bytes(head[5:9], "big"))
            if head[0] == SEGMENT:
                segments += record
                if len(segments) >= MEMBERS:
                    yield bytes(segments)
                    segments.clear()
            elif head[0] != END:
                front += record
        yield bytes(segments)

    def make(out):
        front = bytearray()
        body = WORK / "segments.part"
        with open(dump, "rb") as file, open(body, "w+b") as packed_body:
            while (byte := file.read(1)) != b"\0":
                front += byte
            front += byte + file.read(12)
            in_parallel(pieces(file, front), packed_body)
            out.write(packed(bytes(front)))
            for _ in range(10):
                packed_body.seek(0)
                shutil.copyfileobj(packed_body, out, 4 * MIB)
        out.write(packed(bytes([END]) + bytes(8)))
        body.unlink()
    return once(WORK / f"{dump.stem}.tenfold.gz", make)


def large_log() -> Path:
    """2 GB of broker log, with a failure of a different size after every thousand entries."""
    entry = "[2026-03-03 04:12:09,118] INFO [LocalLog partition=orders-{}] Rolled new log segment in 1 ms. (kafka.log.LocalLog)\n"
    entries = "".join(map(entry.format, range(1000)))
    failure = ("[2026-03-03 04:12:09,118] ERROR Processor got uncaught exception. (kafka.network.Processor)\n"
               "java.lang.OutOfMemoryError: Cannot reserve {} bytes of direct buffer memory (allocated: 2147000000, limit: 2147483648)\n"
               "\tat sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n")
    blocks = ((entries + failure.format(MIB + number)).encode() for number in range(2 * 10**9 // len(entries)))
    return once(WORK / "server.log", lambda out: out.writelines(blocks))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dump", type=Path, metavar="FILE")
    parser.add_argument("--only", action="append", choices=KINDS)
    paired.add_flags(parser, "--rounds")
    parser.add_argument("--report", help="a file for everything as JSON")
    options = parser.parse_args()
    WORK.mkdir(parents=True, exist_ok=True)
    wanted = options.only or KINDS
    dump = options.dump.resolve() if options.dump else None if set(wanted) <= {"holders", "buffers", "log"} else make_dump("heap")

    # With this log the doctor analyzes a direct memory failure. The threads' caches explain it, so the short report needs no graph.
    failure = WORK / "failure.log"
    failure.write_text("java.lang.OutOfMemoryError: Direct buffer memory\n")
    rows, wrong, report, comparisons = [("input", "who", "wall s", "CPU s", "peak RssAnon MiB")], [], {}, []
    limits = paired.limits_of(options)
    single_turn, few_turns = paired.Limits(1, 1), paired.Limits(max(1, limits.min_turns // 2))

    def note(kind, path, results):
        comparisons.extend(results.comparisons)
        note_figures(kind, path, {name: summary(results, name) for name in results.turns})

    def note_figures(kind, path, measured):
        report[kind] = {"bytes": path.stat().st_size, **measured}
        ours = measured["weir"]
        for name, figure in measured.items():
            for unit, value in (("s", figure["wall"]), ("CPU s", figure["cpu"]), ("MiB", figure["peak"] / MIB)):
                figures.record(f"{kind}, {name}, {unit}", value)
            rows.append((f"{kind}, {mib(path.stat().st_size)} MiB" if name == "weir" else "", name, f"{figure['wall']:.2f}",
                         f"{figure['cpu']:.2f}", f"{figure['peak'] / MIB:.1f}"))
        if ours["peak"] > MEMORY:
            wrong.append(f"{kind}: {ours['peak'] / MIB:.1f} MiB of anonymous memory, more than {MEMORY // MIB}")

    remarks = []
    if "holders" in wanted:
        peer, paths = f"hprof-analyzer {ANALYZER_VERSION}", {kind: make_dump(kind) for kind in ("5-million", "50-million")}
        few, many = counts = [live_objects(path) for path in paths.values()]

        def compare_holders(results):
            few_us, many_us = ([it * 1e6 / count for it in results.values(kind, "cpu")] for kind, count in zip(paths, counts))
            return [results.compare(f"5-million: time of {peer} / weir's", "wall", peer, "5-million"),
                    Comparison(f"50-million: {GATE_US} µs / weir's CPU time per object", [GATE_US / it for it in many_us], Gate(1, GATE_US / GOAL_US)),
                    Comparison("growth of n log n / that of weir's CPU time", [math.log(many, few) * a / b for a, b in zip(few_us, many_us)], Gate(1))]
        results = in_turns({peer: [analyzer(), paths["5-million"]], **{kind: [WEIR, "doctor", path] for kind, path in paths.items()}},
                           limits, compare_holders)
        comparisons += results.comparisons
        # The peer takes minutes for the larger dump, so it runs once and that gives no ratio.
        peers = summary(results, peer), run([analyzer(), paths["50-million"]])
        for (kind, path), objects, theirs in zip(paths.items(), counts, peers):
            report[f"{kind} objects"], ours = objects, summary(results, kind)
            note_figures(kind, path, {"weir": ours, peer: theirs})
            remarks.append(f"{objects:,} objects: {ours['cpu'] * 1e6 / objects:.2f} µs of CPU time each; {peer} takes {theirs['cpu'] * 1e6 / objects:.2f}")
    if "plain" in wanted:
        peer = f"hprof-slurp {SLURP_VERSION}"
        warm(dump)
        note("plain", dump, in_turns({"weir": [WEIR, "doctor", dump, failure], peer: [slurp(), dump]}, limits,
                                     lambda it: [it.compare(f"plain: time of {peer} / weir's", "wall", peer, "weir", Gate(FASTER))]))
    for kind, make in (("members", of_members), ("single", of_one_member)):
        if kind in wanted:
            path = make(dump)
            warm(path)
            note(kind, path, in_turns({"weir": [WEIR, "doctor", path, failure]}, few_turns))
    if "tenfold" in wanted:
        path = tenfold(dump)
        warm(path)
        note("tenfold", path, in_turns({"weir": [WEIR, "doctor", path, failure]}, single_turn))
    if "buffers" in wanted:
        path = make_dump("buffers")
        note("buffers", path, in_turns({"weir": [WEIR, "doctor", path], "weir --format json": [WEIR, "doctor", path, "--format", "json"]}, single_turn))
        peak = report["buffers"]["weir --format json"]["peak"]
        if peak > MEMORY:
            wrong.append(f"buffers, as JSON: {peak / MIB:.1f} MiB of anonymous memory, more than {MEMORY // MIB}")
    if "log" in wanted:
        path = large_log()
        note("log", path, in_turns({"weir": [WEIR, "doctor", path]}, single_turn))
    if options.report:
        Path(options.report).write_text(json.dumps(report, indent=1) + "\n")
    measure.print_table(rows)
    for line in [*remarks, *(f"FAILED {line}" for line in wrong)]:
        print(line)
    verdicts = [*paired.report(comparisons), Verdict.of(not wrong)]
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
