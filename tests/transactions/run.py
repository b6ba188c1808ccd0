#!/usr/bin/env python3
"""Tests transactions and the loading of coordinators against a real weir process.

    --full    adds the cases whose id begins with full/, among them 100 rounds of kill -9"""

import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "faults"), str(TESTS / "interop")]
sys.dont_write_bytecode = True

import suite

if __name__ == "__main__":
    sys.exit(suite.main(__file__, __doc__, fixtures=suite.WithFull()))
