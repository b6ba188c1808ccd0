"""Runs a script of bench/ as a test, or imports one."""

import importlib
import shutil
import subprocess
import sys

import pytest

from weirtest import brokers


def one_at_a_time(case):
    """For a script that saturates two cores, and has clients with timeouts. The group also separates them in a plain call of pytest."""
    return pytest.mark.alone(pytest.mark.xdist_group("saturating")(case))


def load(module: str):
    """bench/ does not stay on the path, because it has scripts with the names of suites."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(brokers.ROOT / "bench")
        return importlib.import_module(module)


def copy_published(root):
    """Copies the figures and their pages, so that a test can publish without changing the checkout."""
    for name in (load("published.store").FILE, *load("published.pages").PAGES):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(brokers.ROOT / name, root / name)
    return root


def run(script: str, *arguments: str) -> None:
    code = subprocess.call([*brokers.DIE_WITH_PARENT, sys.executable, brokers.ROOT / "bench" / script, *arguments],
                           stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
    assert code == 0, f"bench/{script} exited with {code}"
