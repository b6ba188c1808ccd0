"""Builds an earlier commit of weir, to run it as a peer."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from weirtest.brokers import INTEROP, ROOT

# The name of the other build among the contenders.
EARLIER = "earlier"
HELP = "also run another build of weir: a commit, which is built once, or the path of a binary"
INSTEAD_HELP = "run another build of weir in place of Kafka, without a gate: a commit, which is built once, or the path of a binary"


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
