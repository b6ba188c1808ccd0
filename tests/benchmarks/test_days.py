"""The generator, the counts and the gates of bench/days.py."""

import importlib
from types import SimpleNamespace

import pytest

from weirtest import brokers


@pytest.fixture
def ordinary(monkeypatch):
    monkeypatch.syspath_prepend(brokers.ROOT / "bench")
    return SimpleNamespace(**{it: importlib.import_module(f"ordinary.{it}") for it in ("history", "limits", "plan", "verdict")})


def test_the_default_seeds_cover_the_ranges(ordinary):
    days = [ordinary.plan.generate(seed) for seed in range(1, 61)]
    assert days[0] == ordinary.plan.generate(1)
    assert len({(it.brokers, it.budget, it.tls) for it in days}) == 12
    assert len({it.name for day in days for it in day.events}) == 7
    assert len({(it.library, it.codec) for day in days for it in day.producers}) == 10
    assert len({(it.library, it.auto_commit, it.bytes_per_s, bool(it.pause_ms)) for day in days for it in day.groups}) == 12
    assert {sum(it.clients for it in day.fleets if it.acks) for day in days} == {500, 1000, 2000}


def test_a_pause_among_the_first_seeds_queues_more_than_the_socket_buffers_may_hold(ordinary):
    plan = ordinary.plan
    assert any(fleet.clients * fleet.size_bytes * event.arguments[2] > plan.BUDGETS_MIB[day.budget] << 20
               for day in map(plan.generate, range(1, 21)) for fleet in day.fleets if not fleet.acks for event in day.events if event.name == "pause")


def test_lost_records_miss_the_gate_however_much_memory_was_used(ordinary):
    results = [ordinary.verdict.Result({name: 1}, budget_share=2) for name in ("lost records", "dropped packets")]
    assert [ordinary.verdict.is_gated(it) for it in results] == [True, False]


@pytest.mark.parametrize(("ours", "kafka", "holds"), [(5, [5], True), (6, [5], False), (9, [5, 7], True), (10, [7, 5], False), (1, [0, 0], False)])
def test_a_count_may_exceed_kafkas_by_the_difference_of_its_runs(ordinary, ours, kafka, holds):
    first, *others = (ordinary.verdict.Result({"rebalances": it} if it else {}) for it in (ours, *kafka))
    assert (not ordinary.verdict.counts(first, others)) == holds


@pytest.mark.parametrize(("ours", "misses"), [((3, 60), 0), ((3.1, 60), 1), ((3, 61), 1)])
def test_a_latency_misses_only_beyond_its_margin(ordinary, ours, misses):
    both = (ordinary.verdict.Result({}, latencies_ms={"t": {"samples": 100, "median": median, "p99": p99}}) for median, p99 in (ours, (1, 10)))
    assert len(ordinary.verdict.latencies(*both)) == misses


@pytest.mark.parametrize(("deliveries", "created_ms", "expected"), [
    ("00 10 01 11 02 12", 0, {}), ("00 01 02 03 10", 0, {"least-served partition": 2}), ("00 01 02 03 10", 4, {}),
    ("00 01 01", 0, {"records delivered again": 1}), ("00 03", 0, {"lost records": 2})])
def test_deliveries_are_counted(ordinary, deliveries, created_ms, expected):
    history = ordinary.history.History((ordinary.plan.Group("java", ordinary.plan.Topic("t", 2, 1, True), 1, True, 0, 0),))
    history.add("assigned 0 t 0")
    for at_ms, (partition, offset) in enumerate(deliveries.split(), 1):
        history.add(f"consumed {at_ms} t 0 {partition} {offset} {created_ms} {1 << 20}")
    assert +history.counts == expected


def test_every_counter_of_a_limit_is_a_metric(ordinary):
    page = (brokers.ROOT / "docs/reference/metrics.md").read_text()
    assert [it for it in ordinary.limits.COUNTERS if f"`{it}` | counter" not in page] == []
