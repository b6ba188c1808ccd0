"""The gate of bench/isolation.py on one cell."""

import importlib

import pytest

from weirtest import brokers, measure


@pytest.mark.parametrize(("ours", "expected"), [
    ((9, 300, {"timeout"}), []), ((8.9, 50, set()), ["throughput"]), ((10, 301, set()), ["p99"]), ((10, 50, {"other"}), ["errors"])])
def test_a_cell_misses_only_beyond_its_gate(monkeypatch, ours, expected):
    monkeypatch.syspath_prepend(brokers.ROOT / "bench")
    monkeypatch.setattr(measure, "in_venv", lambda: None)
    isolation = importlib.import_module("isolation")
    assert isolation.misses(isolation.Figures(*ours), isolation.Figures(10, 50, {"timeout"})) == expected
