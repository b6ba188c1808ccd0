"""Assembles the Python package from its sources and a native library that Cargo has built."""

import os
import shutil
from pathlib import Path

from weirtest import brokers
from weirtest.kit import check

SOURCES = brokers.ROOT / "bindings" / "python"
LIBRARY = "libweir_python.so"


def assemble(directory, library=None):
    """Returns the directory for PYTHONPATH. The default library is WEIR_PYTHON_LIBRARY, the one beside WEIR_BIN, or the checked build."""
    beside = brokers.BINARY.with_name(LIBRARY)
    library = Path(library or os.environ.get("WEIR_PYTHON_LIBRARY") or (beside if beside.exists() else brokers.ROOT / "target" / "checked" / LIBRARY))
    check(library.exists(), f"{library} is missing: run cargo build --profile checked --workspace")
    package = Path(directory) / "weir"
    shutil.copytree(SOURCES / "weir", package, ignore=shutil.ignore_patterns("__pycache__", "*.so"), dirs_exist_ok=True)
    shutil.copyfile(library, package / "_native.abi3.so")
    return Path(directory)
