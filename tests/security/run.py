#!/usr/bin/env python3
"""Tests TLS, SASL, ACLs and quotas of a real weir process with real clients."""

import resource
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "faults"), str(TESTS / "interop"), str(TESTS / "workloads"), str(TESTS.parent / "bench")]

import measure
import suite

if __name__ == "__main__":
    measure.in_venv()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    sys.exit(suite.main(__file__, __doc__))
