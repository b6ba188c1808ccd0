"""The generator and the gates of bench/overloaded_days.py, and its runs."""

import pytest

from benchmarks.scripts import load, one_at_a_time, run
from weirtest.kit import CODECS


def test_the_default_seeds_cover_the_ranges():
    plan = load("overloaded.plan")
    days = [plan.generate(seed) for seed in range(1, 41)]
    assert days[0] == plan.generate(1)
    assert {it.is_short for it in days} == {False, True}
    assert len({(it.states_timeout, it.shares_id, it.retries) for day in days for it in day.load}) == 12
    assert any(it.size_bytes > 0.9 * day.heap_mib * plan.MIB for day in days for it in day.load)
    assert any(it.size_bytes < plan.MIB and it.clients * it.size_bytes > day.heap_mib * plan.MIB for day in days for it in day.load)


@pytest.mark.parametrize(("seed", "changed", "out_of_memory", "misses"), [
    (9, {"load-0": 85, "small": 90}, 0, 0), (9, {"load-0": 84}, 0, 1), (9, {"small": 89, "replicated": 89}, 0, 2), (9, {}, 1, 1),
    (1, {}, 0, 0), (1, {"load-0": 99}, 0, 1)])
def test_the_gates(seed, changed, out_of_memory, misses):
    verdict, day = load("overloaded.verdict"), load("overloaded.plan").generate(seed)
    ours, kafka = ({it.topic: {"acknowledged": counts.get(it.topic, 100)} for it in day.load + day.bystanders} for counts in (changed, {}))
    assert len(verdict.misses(day, verdict.Result(ours, out_of_memory), verdict.Result(kafka), verdict.Result(kafka))) == misses


@pytest.mark.parametrize(("live_mib", "had_room"), [([60, 77], True), ([60, 90], False), ([], False)])
def test_only_a_heap_with_room_excuses_a_failed_allocation(live_mib, had_room):
    """The day has requests of 20 MB and a heap of 128 MiB."""
    lines = ["GC(1) Pause Young (Normal) (G1 Evacuation Pause) 125M->120M(128M) 3.1ms",
             *(f"GC(2) Pause Full (G1 Compaction Pause) 125M->{it}M(128M) 108.6ms" for it in live_mib)]
    assert load("overloaded.verdict").had_room(load("overloaded.plan").generate(10), "\n".join(lines)) == had_room


@pytest.mark.parametrize(("our_cpu_s", "kafka_cpu_s", "kafka_failures", "ratio"), [
    (6, 4, {}, 1.5), (0, 4, {}, None), (6, 0, {}, None), (6, 4, {"timeouts": 1}, None)])
def test_cpu_time_is_compared_only_on_a_day_that_kafka_serves(our_cpu_s, kafka_cpu_s, kafka_failures, ratio):
    verdict = load("overloaded.verdict")
    kafka = verdict.Result({"small": {"acknowledged": 100, **kafka_failures}}, cpu_s=kafka_cpu_s)
    assert verdict.cpu_ratio(verdict.Result({}, cpu_s=our_cpu_s), kafka) == ratio


@pytest.mark.jvm
@pytest.mark.parametrize("seeds", [
    pytest.param(["9", "36"], id="two", marks=[pytest.mark.seconds(280), pytest.mark.timeout(1200)]),
    pytest.param(["1-40"], id="forty", marks=[pytest.mark.full, pytest.mark.seconds(5500), pytest.mark.timeout(10_800)])])
@one_at_a_time
def test_overload_costs_no_throughput(tmp_path, seeds):
    run("overloaded_days.py", *seeds, "--check", "--out", tmp_path)


def test_thirty_seeds_cover_the_conditions_of_harm():
    plan, rounds = load("overloaded.plan"), load("overloaded.rounds")
    days = [plan.generate(seed) for seed in range(1, 31)]
    shares = {day.host.state_share for day in days}
    assert (min(shares), max(shares)) == (0.2, 0.92)
    assert {day.host.collector for day in days} == set(rounds.FULLEST)
    assert {day.host.starts_with_agent for day in days} == {False, True}
    assert {event for day in days for it in day.rounds for event in it.events} == {rounds.ATTACH, rounds.DETACH, rounds.EXPIRE}
    assert {it.waiting.is_transactional for day in days for it in day.rounds if it.waiting} == {False, True}
    works = [(day.host, work) for day in days for it in day.rounds for work in it.works]
    assert {it.api for _, it in works if isinstance(it, rounds.Lookups)} == {"Metadata", "ListOffsets"}
    links = [(host, it) for host, it in works if isinstance(it, rounds.Links)]
    assert {(it.acks, it.is_stalled) for _, it in links} == {(0, False), (0, True), (1, False), (1, True)}
    assert any(it.clients * host.footprint_bytes(it.value_bytes) > 0.75 * host.free_bytes() > 50 * rounds.MIB for host, it in links)
    writers = [(host, it) for host, it in works if isinstance(it, rounds.Writers)]
    assert {it.codec for _, it in writers} == {it.topic_codec for _, it in writers} == set(CODECS)
    kinds = {(bool(it.headers), 0 < it.keys < it.records, it.codec == it.topic_codec, it.is_transactional) for _, it in writers}
    assert len(kinds) == 16
    assert {it.replicas for _, it in writers} == {(1,), (1, 2), (2, 1)}
    assert any(it.value_bytes > host.heap_mib * rounds.MIB / 16 for host, it in writers)
    assert any(it.decoded_bytes > host.free_bytes() for host, it in writers)


@pytest.mark.parametrize(("outcomes", "records", "kafka", "harms"), [
    ({"a": "served", "b": "served"}, "same", {"a": "served", "b": "served"}, []),
    ({"a": "error 87", "b": "served"}, "same", {"a": "served", "b": "served"}, ["a: error 87"]),
    ({"a": "served", "b": "served"}, "other", {"a": "served", "b": "served"}, ["b: the log has other, on Kafka same"]),
    ({"a": "exited"}, "same", {"a": "served", "b": "served"}, ["a: exited"]),
    ({"a": "exited"}, "same", {"a": "error 10", "b": "served"}, ["b: not reached"]),
    ({"a": "served", "b": "exited"}, "other", {"a": "served", "b": "exited"}, []),
    ({"a": "served", "b": "error 87"}, "other", {"a": "exited"}, [])])
def test_harm_is_what_only_plain_kafka_serves(outcomes, records, kafka, harms):
    verdict = load("overloaded.verdict")
    assert verdict.harms(verdict.Service(outcomes, {"b": records}), verdict.Service(kafka, {"b": "same"})) == harms


@pytest.mark.jvm
@pytest.mark.parametrize("seeds", [
    pytest.param(["20", "27"], id="two", marks=[pytest.mark.seconds(100), pytest.mark.timeout(1800)]),
    pytest.param(["1-30"], id="thirty", marks=[pytest.mark.full, pytest.mark.seconds(1500), pytest.mark.timeout(10_800)])])
def test_the_agent_serves_what_plain_kafka_serves(tmp_path, seeds):
    run("overloaded_days.py", *seeds, "--harm", "--check", "--jobs", "2", "--out", tmp_path)
