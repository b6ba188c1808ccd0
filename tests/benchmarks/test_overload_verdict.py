"""The verdict of bench/overload.py on the longest wait of a record, with simulated clusters."""

import importlib
from types import SimpleNamespace

import pytest

from weirtest import brokers, measure


@pytest.mark.parametrize(("waits_ms", "expected"), [
    ({"weir": 171, "Kafka": 54}, "MISSED"), ({"weir": 54, "Kafka": 54}, "HOLDS"), ({"weir": 1}, "UNDECIDED")])
def test_a_wait_holds_only_if_it_is_at_most_kafkas(monkeypatch: pytest.MonkeyPatch, waits_ms: dict[str, int], expected: str) -> None:
    monkeypatch.syspath_prepend(brokers.ROOT / "bench")
    monkeypatch.setattr(measure, "in_venv", lambda: None)
    overload = importlib.import_module("overload")
    contenders = [SimpleNamespace(name=name, lose_follower=lambda *_, wait_ms=wait_ms: (1, wait_ms)) for name, wait_ms in waits_ms.items()]
    *_, (_, _, verdict) = overload.check_fault("hung", 1, contenders, overload.DEFAULTS)
    assert verdict.name == expected
