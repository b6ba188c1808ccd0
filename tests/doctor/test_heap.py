"""Fills the heap of a real JVM, and gives `weir doctor` nothing but the dump that the JVM wrote."""

import json
import subprocess
from pathlib import Path

import pytest

from doctor import browser
from weirtest import brokers, devtools, skips

HEAP_BYTES = 24 << 20
TIMEOUT_S = 300

pytestmark = [pytest.mark.jvm, pytest.mark.xdist_group("doctor-heap")]


@pytest.fixture(scope="module")
def dump_of(module_scratch: Path):
    source = Path(__file__).with_name("FullHeap.java")
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-d", module_scratch, source], check=True, timeout=TIMEOUT_S)

    def dump_of(failure: str) -> Path:
        dump = module_scratch / f"{failure}.hprof"
        if not dump.exists():
            subprocess.run(["java", f"-Xmx{HEAP_BYTES}", "-XX:TieredStopAtLevel=1", "-XX:+UseG1GC", "-XX:+HeapDumpOnOutOfMemoryError",
                            "-XX:+ExitOnOutOfMemoryError", f"-XX:HeapDumpPath={dump}", "-cp", module_scratch, "FullHeap", failure],
                           capture_output=True, check=False, timeout=TIMEOUT_S)
        return dump

    return dump_of


def doctor(dump: Path, form: str) -> str:
    return subprocess.run([brokers.BINARY, "doctor", dump, "--format", form], capture_output=True, text=True, check=True,
                          timeout=TIMEOUT_S).stdout


@pytest.mark.parametrize("failure, field", [("queue", "FullHeap.uploads"), ("map", "FullHeap.sessions"),
                                            ("executor", "FullHeap.workers")])
def test_the_headline_and_its_fix_name_the_field(dump_of, check, failure, field):
    report = json.loads(doctor(dump_of(failure), "json"))
    headline, heap = report["headline"], report["heaps"][0]
    check("the heap is exhausted", report["findings"][0]["id"] == "heap-exhausted", headline)
    check("the cause and the fix name the field", field in headline["why"] and field in headline["cure"]["action"], headline)
    check("the heap's size is read from the dump", heap["max_heap_bytes"] == HEAP_BYTES, heap)
    check("the holder retains most of it", HEAP_BYTES / 2 < heap["holders"][0]["retained_bytes"] < heap["live_bytes"] <= HEAP_BYTES, heap)


def test_one_huge_allocation_blames_no_holder(dump_of, check):
    headline = json.loads(doctor(dump_of("huge"), "json"))["headline"]
    check("the allocation is the cause", "one allocation was too large" in headline["why"], headline)
    check("the fix names its method", "FullHeap.main" in headline["cure"]["action"], headline)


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
