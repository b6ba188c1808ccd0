"""Runs a script of bench/ as a test."""

import subprocess
import sys

import pytest

from weirtest import brokers

# Each saturates two cores, and each has clients with timeouts.
one_at_a_time = pytest.mark.xdist_group("saturating")


def run(script: str, *arguments: str) -> None:
    code = subprocess.call([*brokers.DIE_WITH_PARENT, sys.executable, brokers.ROOT / "bench" / script, *arguments],
                           stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
    assert code == 0, f"bench/{script} exited with {code}"
