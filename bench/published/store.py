"""Reads and writes bench/figures.json, which has each step's published figures with their build and machine."""

import hashlib
import json
import os
import platform
import re
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TypedDict

FILE = "bench/figures.json"


class Build(TypedDict):
    version: str
    # The name of the binary's directory, which is Cargo's profile, unless all.py was given another.
    kind: str
    # Of the checkout, and of the binary with its libraries. None if it is unknown.
    commit: str | None
    sha256: str | None


class Entry(TypedDict):
    build: Build
    machine: str
    figures: dict[str, float]
    # The name of the step's paired.Verdict.
    verdict: str


def load(root: Path) -> dict[str, Entry]:
    return dict(json.loads((root / FILE).read_text("utf-8")))


def save(root: Path, entries: dict[str, Entry]) -> None:
    replace(root / FILE, json.dumps(entries, indent=1, sort_keys=True, ensure_ascii=False) + "\n")


def replace(path: Path, text: str) -> None:
    """An interruption leaves the old content."""
    partial = path.with_suffix(".partial")
    partial.write_text(text, "utf-8")
    partial.replace(path)


def build_of(binary: Path, libraries: Iterable[str], kind: str) -> Build:
    digest = hashlib.sha256()
    for path in (binary, *map(binary.with_name, libraries)):
        digest.update(path.read_bytes())
    head = subprocess.run(["git", "rev-parse", "--short=8", "HEAD"], cwd=Path(__file__).parent, capture_output=True, text=True, check=False)
    version = subprocess.check_output([binary, "--version"], text=True).split()[1]
    return Build(version=version, kind=kind, commit=head.stdout.strip() or None, sha256=digest.hexdigest())


def has_changed(sources: Sequence[str], since: Build) -> bool:
    """Whether this checkout differs from that build's commit in one of the paths. It does if the clone lacks that commit."""
    command = ["git", "diff", "--quiet", since["commit"] or "unknown", "--", *sources]
    return bool(sources) and subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=False).returncode != 0


def this_machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    return f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()}) with {memory_gib:.0f} GiB"
