"""The intervals and the turn-taking of bench/paired.py, on simulated turns."""

import argparse
import itertools
import math
import random

import pytest

from benchmarks.scripts import load

paired = load("paired")
Gate, Limits, Ratio, Verdict = paired.Gate, paired.Limits, paired.Ratio, paired.Verdict

# Factors with a median of 1.
NOISES = {
    "log-normal": lambda source: source.lognormvariate(0, 0.15),
    "outliers": lambda source: source.lognormvariate(0, 0.05 if source.random() < 0.8 else 1),
    "skewed": lambda source: source.expovariate(math.log(2)),
}


class Machine:
    """Runs simulated turns of one second each. Its speed drifts, which adjacent turns share."""

    def __init__(self, source):
        self.source, self.now, self.speed, self.order = source, 0, 1, []

    def contender(self, name, rate, noise=0.1, compiling=()):
        shares = itertools.chain(compiling, itertools.repeat(0))

        def turn():
            self.now += 1
            self.speed *= self.source.lognormvariate(0, 0.05)
            self.order.append(name)
            share = next(shares)
            return {"rate": rate * self.speed * self.source.lognormvariate(0, noise) * (1 - share), paired.COMPILING: share}
        return turn

    def take(self, ratio, least, limits=None, noise=0.1, compiling=(), warm_share=None):
        turns = {"weir": self.contender("weir", ratio, noise), "peer": self.contender("peer", 1, noise, compiling)}
        return paired.take(turns, limits or Limits(), lambda it: [it.compare("rate", "rate", "weir", "peer", Gate(least))],
                           warm_share=warm_share, clock=lambda: self.now)


@pytest.fixture
def source():
    """The seed is fixed, because these tests check rates of error, which another seed may exceed by chance."""
    return random.Random(0)


def test_the_exact_error_over_all_looks_is_at_most_five_percent():
    # Counts the sequences of signs, by how many are below the median, for which no interval has missed it so far.
    covered, turns = [1], 120
    for count in range(1, turns + 1):
        low = Ratio.of(range(1, count + 1)).low
        covered = [one + other if low <= below <= count - low else 0 for below, (one, other) in enumerate(zip([*covered, 0], [0, *covered]))]
    assert 0.04 < 1 - sum(covered) / 2**turns <= 0.05


@pytest.mark.parametrize("noise", NOISES)
def test_the_intervals_of_all_looks_cover_the_true_ratio_together(source, noise):
    runs, misses = 1000, 0
    for _ in range(runs):
        ratios = [2 * NOISES[noise](source) for _ in range(40)]
        misses += any(not it.low <= 2 <= it.high for it in (Ratio.of(ratios[:count]) for count in range(1, 41)))
    # The allowance is four standard deviations of this estimate.
    assert 0.01 < misses / runs < 0.05 + 0.028


def test_a_ratio_at_its_gate_is_rarely_decided_although_every_turn_is_a_look(source):
    verdicts = [Machine(source).take(1, 1, Limits(max_turns=30)).comparisons[0].verdict for _ in range(400)]
    assert verdicts.count(Verdict.UNDECIDED) > 0.9 * len(verdicts)


@pytest.mark.parametrize(("ratio", "verdict"), [(1.2, Verdict.HOLDS), (1 / 1.2, Verdict.MISSED)])
def test_a_ratio_a_fifth_from_its_gate_is_decided_correctly(source, ratio, verdict):
    assert {Machine(source).take(ratio, 1).comparisons[0].verdict for _ in range(100)} == {verdict}


def test_a_clear_ratio_takes_the_fewest_turns_in_alternating_order(source):
    machine = Machine(source)
    assert machine.take(5, 1).comparisons[0].ratio.turns == paired.MIN_TURNS
    assert machine.order[:6] == ["weir", "peer", "peer", "weir", "weir", "peer"]


def test_the_limits_end_an_undecided_comparison():
    def take(limits):
        rates, clock = itertools.cycle((0.5, 2)), itertools.count()
        results = paired.take({"weir": lambda: {"rate": next(rates)}, "peer": lambda: {"rate": 1}}, limits,
                              lambda it: [it.compare("rate", "rate", "weir", "peer", Gate(1))], clock=lambda: next(clock))
        [comparison] = results.comparisons
        assert comparison.verdict is Verdict.UNDECIDED
        return comparison.ratio.turns
    assert [take(it) for it in (Limits(max_turns=12), Limits(max_seconds=9), Limits(max_seconds=0), Limits(2, 2))] == [12, 9, 7, 2]


def test_a_peer_gets_no_more_turns_once_its_only_comparison_is_decided():
    rates = itertools.cycle((0.5, 2))
    contenders = {"weir": lambda: {"rate": 1}, "slow": lambda: {"rate": 0.5}, "equal": lambda: {"rate": next(rates)}}
    results = paired.take(contenders, Limits(max_turns=12), lambda it: [
        it.compare(peer, "rate", "weir", peer, Gate(1), sole_peer=peer) for peer in ("slow", "equal")])
    assert [len(it) for it in results.turns.values()] == [12, paired.MIN_TURNS, 12]
    assert [(it.verdict, it.ratio.turns) for it in results.comparisons] == [(Verdict.HOLDS, paired.MIN_TURNS), (Verdict.UNDECIDED, 12)]
    with pytest.raises(ValueError, match="shorter"):
        results.compare("slow", "rate", "weir", "slow")


def test_a_peer_that_compiles_again_after_its_warm_up_is_warmed_for_longer(source):
    results = Machine(source).take(2, 1, noise=0, compiling=[0.5, 0.01, 0.01, 0.01, *[0.4] * 20], warm_share=0.05)
    assert not results.cold and results.median("peer", paired.COMPILING) == 0
    assert results.comparisons[0].verdict is Verdict.HOLDS


def test_a_peer_that_never_gets_warm_decides_nothing(source):
    machine = Machine(source)
    results = machine.take(5, 1, Limits(warm_seconds=50), compiling=itertools.repeat(0.4), warm_share=0.05)
    assert results.comparisons[0].verdict is Verdict.UNDECIDED and machine.now < 70


def test_the_geometric_mean_combines_the_turns_that_all_loads_have():
    mean = paired.geometric_mean("mean", [paired.Comparison("a", [1, 2, 7]), paired.Comparison("b", [4, 8])])
    assert mean.ratios == pytest.approx([2, 4])


def test_a_missed_gate_outranks_an_undecided_one_in_the_exit_code(capsys):
    holds, undecided, missed = (paired.Comparison("load", [0.9, 1.1] * 4, Gate(least)) for least in (0.9, 1, 1.2))
    assert [paired.exit_code(paired.report(it)) for it in ([holds], [holds, undecided], [undecided, missed])] == [0, 3, 1]
    assert "1.00 (0.90 to 1.10) | 8 | 1: UNDECIDED" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(("flags", "turns"), [
    ("", (7, 60)), ("--rounds 3", (3, 3)), ("--rounds 3 --check", (7, 60)), ("--rounds 9 --check", (9, 60)), ("--check --max-turns 2", (2, 2))])
def test_a_number_of_turns_is_exact_unless_a_gate_is_checked(flags, turns):
    parser = argparse.ArgumentParser()
    paired.add_flags(parser, "--rounds")
    assert paired.limits_of(parser.parse_args(flags.split()))[:2] == turns
