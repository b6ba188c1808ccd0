"""Fills the heap of a real JVM, and gives `weir doctor` nothing but the dump that the JVM wrote."""

import json
import os
import pty
import re
import signal
import subprocess
import termios
from pathlib import Path

import pytest

from doctor import browser
from weirtest import agent, brokers, devtools, kit, skips

HEAP_BYTES = 24 << 20
TIMEOUT_S = 300
# The heaps on which a ratio is checked. WEIR_SEED does not change them.
RATIO_SEEDS = [0, pytest.param(1, marks=pytest.mark.full), pytest.param(2, marks=pytest.mark.full)]

pytestmark = [pytest.mark.jvm, pytest.mark.xdist_group("doctor-heap")]


@pytest.fixture(scope="module")
def dump_of(module_scratch: Path):
    source = Path(__file__).with_name("FullHeap.java")
    subprocess.run([*brokers.JAVAC, "-d", module_scratch, source], check=True, timeout=TIMEOUT_S)

    def dump_of(failure: str, *options: str, java: Path | str = "java") -> Path:
        dump = module_scratch / f"{failure}{''.join(options)}.hprof"
        if not dump.exists():
            subprocess.run([java, *options, f"-Xmx{HEAP_BYTES}", "-XX:TieredStopAtLevel=1", "-XX:+UseG1GC", "-XX:+HeapDumpOnOutOfMemoryError",
                            "-XX:+ExitOnOutOfMemoryError", f"-XX:HeapDumpPath={dump}", "-cp", module_scratch, "FullHeap", failure],
                           capture_output=True, check=False, timeout=TIMEOUT_S)
        return dump

    return dump_of


def doctor(dump: Path, form: str) -> str:
    return subprocess.run([brokers.BINARY, "doctor", dump, "--format", form, "--verbose"], capture_output=True, text=True, check=True,
                          timeout=TIMEOUT_S).stdout


@pytest.mark.parametrize("failure, field", [("queue", "FullHeap.uploads"), ("map", "FullHeap.sessions"),
                                            ("executor", "FullHeap.workers")])
def test_the_headline_and_its_fix_name_the_field(dump_of, check, failure, field):
    report = json.loads(doctor(dump_of(failure), "json"))
    headline, heap = report["headline"], report["heaps"][0]
    check("the heap is exhausted", report["findings"][0]["id"] == "heap-exhausted", headline)
    check("the headline and the fix name the field", field in headline["what"] and field in headline["cure"]["action"], headline)
    check("the heap's size is read from the dump", heap["max_heap_bytes"] == HEAP_BYTES, heap)
    check("the holder retains most of it", HEAP_BYTES / 2 < heap["holders"][0]["retained_bytes"] < heap["live_bytes"] <= HEAP_BYTES, heap)


def test_one_huge_allocation_blames_no_holder(dump_of, check):
    report = doctor(dump_of("huge", "-XX:MaxDirectMemorySize=8m"), "json")
    check("the thread's name is redacted", "Thread-1…" in report and "canary" not in report)
    headline = json.loads(report)["headline"]
    check("the addresses show the free heap", re.search(r"suggest that 2[23]\.\d+ MiB", report), headline)
    check("the allocation is the cause", "one allocation was too large" in headline["why"], headline)
    check("the fix names its method", "FullHeap.main" in headline["cure"]["action"], headline)


@pytest.mark.full
@pytest.mark.parametrize("jdk", [17, 25])
def test_the_regions_of_large_arrays_are_explained_and_the_direct_pool_is_not(dump_of, check, jdk):
    text = " ".join(doctor(dump_of("pages", f"-Djdk={jdk}", java=agent.java(jdk)), "text").split())
    check("the other half of the heap is explained", "humongous" in text and "fix 1 bound FullHeap.uploads" in text, text)
    check("the direct pool has one sentence", "The direct pool uses" in text and "cached by threads" not in text, text)


@pytest.mark.full
def test_objects_with_compact_headers_fit_in_their_heap(dump_of, check):
    heap = json.loads(doctor(dump_of("map", "-XX:+UseCompactObjectHeaders", java=agent.java(25)), "json"))["heaps"][0]
    check("the live objects nearly fill the heap", 0.75 * HEAP_BYTES < heap["live_bytes"] <= HEAP_BYTES, heap)


def test_the_first_screen_has_the_icicle_chart(dump_of, scratch, check):
    program = devtools.find()
    if not program:
        return skips.skip("browser", "chromium is missing; tests/setup.sh installs it")
    file = scratch / "report.html"
    file.write_text(doctor(dump_of("executor"), "html"))
    with devtools.Chromium(program) as page:
        for width in (1280, 390):
            page.open(file, width)
            boxes = page.value(browser.RECTS % "header .icicle rect")
            check("the boxes are as wide as their bytes", len(boxes) > 2 and browser.proportional(boxes), boxes)
            check("the largest holder is marked", any("k-first" in box["kind"] for box in boxes), boxes)
            check(f"the page fits {width} pixels", page.value("return document.documentElement.scrollWidth") <= width)
        check("the direct pool has no chart", page.value("return document.querySelectorAll('header .fill').length") == 0)


def seeded_heap(directory: Path, seed: int, links: int) -> tuple[Path, int]:
    """A dump of SeededHeap.java, and the bytes that the collector freed with its holder."""
    dump = directory / "seeded.hprof"
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-d", directory, Path(__file__).with_name("SeededHeap.java")], check=True, timeout=TIMEOUT_S)
    done = subprocess.run(["java", *brokers.QUICK, "-Xmx1g", "-Xmn400m", "-XX:MarkSweepDeadRatio=0", "-XX:-UseTLAB", "-cp", directory,
                           "SeededHeap", str(seed), str(links), dump], capture_output=True, text=True, check=True, timeout=TIMEOUT_S)
    return dump, int(done.stdout)


def check_sizes(check, dump: Path, field: str) -> int:
    """Compares the largest holder's retained bytes with shark's, and returns them."""
    holder = json.loads(doctor(dump, "json"))["heaps"][0]["holders"][0]
    check(f"{field} is the holder", holder["field"] == field, holder)
    done = subprocess.run(["java", *brokers.QUICK, "-Xmx1g", "-cp", f"{brokers.INTEROP}/shark/libs/*", Path(__file__).with_name("SharkSizes.java"),
                           dump, *field.split(".")], capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    kit.check(done.returncode == 0, done.stderr)
    in_dump, in_heap = map(int, done.stdout.split())
    ours = holder["retained_bytes"]
    check(f"the doctor's {ours} bytes are within 2 % of shark's {in_heap} ({in_dump} in the dump's layout)", ours == pytest.approx(in_heap, rel=0.02))
    return ours


@pytest.mark.parametrize("seed", RATIO_SEEDS)
def test_the_sizes_of_a_seeded_heap_agree_with_shark_and_with_the_collector(scratch, check, seed):
    # Shark's time is quadratic in the length of a chain.
    dump, freed = seeded_heap(scratch, seed, 500)
    check(f"the collector frees as much ({freed} bytes)", check_sizes(check, dump, "SeededHeap.entries") == pytest.approx(freed, rel=0.02))


@pytest.mark.full
def test_the_sizes_of_a_failure_agree_with_shark(dump_of, check):
    check_sizes(check, dump_of("map"), "FullHeap.sessions")


@pytest.mark.full
def test_a_chain_of_ten_million_links_has_the_size_that_the_collector_frees(scratch, check):
    dump, freed = seeded_heap(scratch, RATIO_SEEDS[0], 10_000_000)
    holder = json.loads(doctor(dump, "json"))["heaps"][0]["holders"][0]
    check("the chain is the holder", holder["field"] == "SeededHeap$Entry.chain" and holder["entries"] == 10_000_000, holder)
    check(f"it has most of the {freed} bytes that the collector frees", 0.95 * freed < holder["retained_bytes"] == 160_000_000 < freed, holder)


def test_a_terminal_shows_progress_and_an_interrupt_leaves_no_file(test, scratch, check):
    dump, _ = seeded_heap(scratch, test.seed, 3_000_000)
    (temporary := scratch / "temporary").mkdir()
    terminal, line = pty.openpty()
    termios.tcsetwinsize(line, (24, 200))
    process = subprocess.Popen(["env", "--default-signal=INT", f"TMPDIR={temporary}", "TERM=xterm", brokers.BINARY, "doctor", dump],
                               stdout=subprocess.DEVNULL, stderr=line)
    os.close(line)
    shown = b""
    while b"of temporary space" not in shown or not re.search(rb"pass \d.* left", shown):
        shown += os.read(terminal, 4096)
    test.prove("the file's size and a progress bar are shown")
    kit.wait_until(lambda: str(temporary) in Path(f"/proc/{process.pid}/maps").read_text(), "the graph's file is in use", pause=0.001)
    process.send_signal(signal.SIGINT)
    check("the interrupt ends the doctor", process.wait(TIMEOUT_S) == -signal.SIGINT)
    check("nothing is left", not list(temporary.iterdir()))


@pytest.mark.root
def test_a_small_disk_gives_a_message_and_the_rest_of_the_report(dump_of, scratch, check):
    (small := scratch / "small").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", small], check=True)
    done = subprocess.run(["env", f"TMPDIR={small}", brokers.BINARY, "doctor", dump_of("map"), "--format", "json"], capture_output=True,
                          text=True, check=True, timeout=TIMEOUT_S)
    report = json.loads(done.stdout)
    check("the message has the free space and the way out", "only 1.00 MiB is free" in done.stderr and "set TMPDIR" in done.stderr, done.stderr)
    check("the failure and native memory are still reported", report["findings"][0]["id"] == "heap-exhausted" and report["dumps"], report)
