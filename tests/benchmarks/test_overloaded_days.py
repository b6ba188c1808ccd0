"""The generator and the gates of bench/overloaded_days.py, and its runs."""

import pytest

from benchmarks.scripts import load, one_at_a_time, run


def test_the_default_seeds_cover_the_ranges():
    plan = load("overloaded.plan")
    days = [plan.generate(seed) for seed in range(1, 41)]
    assert days[0] == plan.generate(1)
    assert {it.is_short for it in days} == {False, True}
    assert len({(it.states_timeout, it.shares_id, it.retries) for day in days for it in day.load}) == 12
    assert any(it.size_bytes > 0.9 * day.heap_mib * plan.MIB for day in days for it in day.load)
    assert any(it.size_bytes < plan.MIB and it.clients * it.size_bytes > day.heap_mib * plan.MIB for day in days for it in day.load)


@pytest.mark.parametrize(("seed", "changed", "out_of_memory", "misses"), [
    (9, {"load-0": 90, "small": 90}, 0, 0), (9, {"load-0": 89}, 0, 1), (9, {"small": 89, "replicated": 89}, 0, 2), (9, {}, 1, 1),
    (1, {}, 0, 0), (1, {"load-0": 99}, 0, 1)])
def test_the_gates(seed, changed, out_of_memory, misses):
    verdict, day = load("overloaded.verdict"), load("overloaded.plan").generate(seed)
    ours, kafka = ({it.topic: {"acknowledged": counts.get(it.topic, 100)} for it in day.load + day.bystanders} for counts in (changed, {}))
    assert len(verdict.misses(day, verdict.Result(ours, out_of_memory), verdict.Result(kafka), verdict.Result(kafka))) == misses


@pytest.mark.jvm
@pytest.mark.parametrize("seeds", [
    pytest.param(["9", "36"], id="two", marks=[pytest.mark.seconds(150), pytest.mark.timeout(1200)]),
    pytest.param(["1-40"], id="forty", marks=[pytest.mark.full, pytest.mark.seconds(3000), pytest.mark.timeout(10_800)])])
@one_at_a_time
def test_overload_costs_no_throughput(tmp_path, seeds):
    run("overloaded_days.py", *seeds, "--check", "--out", tmp_path)
