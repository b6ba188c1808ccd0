"""Builds an earlier commit of weir, to run it as a peer."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from paired import Comparison, Gate, Results
from weirtest.brokers import INTEROP, ROOT

# The name of the other build among the contenders.
EARLIER = "earlier"
GATE = Gate(1, tolerance=0.05)
HELP = "also run another build of weir: a commit, which is built once, or the path of a binary"
INSTEAD_HELP = "run another build of weir in place of Kafka: a commit, which is built once, or the path of a binary"


def binary(revision: str) -> Path:
    """An argparse type."""
    if Path(revision).is_file():
        return Path(revision).absolute()
    found = subprocess.run(["git", "rev-parse", "--verify", "--quiet", "--end-of-options", f"{revision}^{{commit}}"],
                           cwd=ROOT, capture_output=True, text=True, check=False)
    if found.returncode:
        raise argparse.ArgumentTypeError(f"{revision!r} is neither a commit nor a file")
    commit = found.stdout.strip()
    built = Path(INTEROP, "revisions", commit)
    if not built.exists():
        print(f"building {revision} as {built}", file=sys.stderr, flush=True)
        built.parent.mkdir(parents=True, exist_ok=True)
        # Outside the repository, whose Cargo configuration must not apply.
        with tempfile.TemporaryDirectory(prefix="weir-revision-") as source:
            subprocess.run(["tar", "-x", "-C", source], input=subprocess.check_output(["git", "archive", commit], cwd=ROOT), check=True)
            subprocess.run(["cargo", "build", "--release", "--locked", "--package", "weir", "--target-dir", "target"], cwd=source, check=True)
            os.rename(shutil.copy(Path(source, "target/release/weir"), built.with_suffix(".part")), built)
    return built


def add_flag(parser: argparse.ArgumentParser, description: str = HELP) -> None:
    parser.add_argument("--against", type=binary, metavar="REV", help=description)


def contenders(kafka: str, earlier: Path | None) -> dict[str, tuple[str, Path | None]]:
    """The kind of broker and the binary of each contender. weir's turn is next to those of both peers."""
    return {kafka: (kafka, None), "weir": ("weir", None), **({EARLIER: ("weir", earlier)} if earlier else {})}


def compare(results: Results, load: str, gate: Gate) -> list[Comparison]:
    """Compares weir's rate with that of each peer. `gate` applies to those that are not an earlier build."""
    return [results.compare(f"{load}, weir / {peer}", "rate", "weir", peer, GATE if peer == EARLIER else gate)
            for peer in results.turns if peer != "weir"]
