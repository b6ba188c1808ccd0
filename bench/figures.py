"""Passes a benchmark's results to all.py, which names a file for them in WEIR_FIGURES."""

import json
import os
from pathlib import Path

VARIABLE = "WEIR_FIGURES"


def record(name: str, value: float) -> None:
    """`name` ends with the unit. A benchmark that runs on its own only prints its results."""
    if path := os.environ.get(VARIABLE):
        with open(path, "a", encoding="utf-8") as file:
            print(json.dumps([name, value]), file=file)


def read(path: Path) -> dict[str, float]:
    return dict(map(json.loads, path.read_text("utf-8").splitlines()))
