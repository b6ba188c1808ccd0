"""Runs contenders in turns until a confidence interval decides each gate, or until a limit is reached.

A ratio is the median of the ratios of adjacent turns. Its interval lies between two of those ratios, so it assumes no distribution,
only that the turns are independent. The error of 5 % is spent over all numbers of turns together. A benchmark may therefore look
after every turn, and stop whenever it likes."""

import argparse
import enum
import functools
import math
import statistics
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import figures
from weirtest import measure

ERROR = 0.05
# Fewer turns give no interval.
MIN_TURNS = 7
# The figure of a turn that has the JIT compilers' share of its CPU time. A contender that reports it is warmed up.
COMPILING = "compiling"
WARM_SHARE, WARM_TURNS = 0.05, 3
CHECK_HELP = "exit with 1 if a gate is missed, or else with 3 if one is undecided"

Figures = dict[str, float]
Turn = Callable[[], Figures]


class Verdict(enum.Enum):
    """The values are the exit codes of --check. argparse uses 2."""

    HOLDS = 0
    MISSED = 1
    UNDECIDED = 3

    def __str__(self) -> str:
        return "holds" if self is Verdict.HOLDS else self.name

    @staticmethod
    def of(holds: bool) -> Verdict:
        return Verdict.HOLDS if holds else Verdict.MISSED


def exit_code(verdicts: Iterable[Verdict]) -> int:
    seen = set(verdicts)
    return next((it.value for it in (Verdict.MISSED, Verdict.UNDECIDED) if it in seen), 0)


@functools.cache
def _rank(turns: int) -> int:
    """The k for which the k-th lowest and the k-th highest of so many ratios are the interval, or 0 if there is none.

    The lower bound is wrong if fewer than k ratios are below the true median, and each ratio is below it with probability 1/2. After n
    turns, k is the highest rank with which the probability that the bound was ever wrong stays within ERROR / 2 × (1 - 4 / n)."""
    # By the number of ratios below the median: the probability of that number, with no wrong bound so far.
    paths, spent, rank = [1.0], 0.0, 0
    for count in range(1, turns + 1):
        paths, rank = [(above + below) / 2 for above, below in zip([*paths, 0], [0, *paths], strict=True)], 0
        while not paths[rank] or spent + paths[rank] <= ERROR / 2 * (1 - 4 / count):
            spent += paths[rank]
            paths[rank] = 0
            rank += 1
    return rank


class Ratio(NamedTuple):
    median: float
    low: float
    high: float
    turns: int

    @staticmethod
    def of(ratios: Sequence[float]) -> Ratio:
        ordered, rank = sorted(ratios), _rank(len(ratios))
        low, high = (ordered[rank - 1], ordered[-rank]) if rank else (0, math.inf)
        return Ratio(statistics.median(ordered), low, high, len(ordered))

    def against(self, least: float) -> Verdict:
        return Verdict.MISSED if self.high < least else Verdict.HOLDS if self.low >= least else Verdict.UNDECIDED

    def __str__(self) -> str:
        return f"{self.median:.2f} ({f'{self.low:.2f} to {self.high:.2f}' if self.turns >= MIN_TURNS else 'no interval'})"


class Gate(NamedTuple):
    """The lowest acceptable ratio, and the one that the project aims for."""

    least: float | None = None
    goal: float | None = None


NO_GATE = Gate()


class Comparison(NamedTuple):
    """The ratios of adjacent turns. A higher ratio favours weir."""

    name: str
    ratios: Sequence[float]
    gate: Gate = NO_GATE
    is_warm: bool = True
    # A contender that no other comparison needs. It gets no more turns once this one is decided.
    sole_peer: str | None = None

    @property
    def ratio(self) -> Ratio:
        return Ratio.of(self.ratios)

    @property
    def verdict(self) -> Verdict:
        if self.gate.least is None:
            return Verdict.HOLDS
        return self.ratio.against(self.gate.least) if self.is_warm else Verdict.UNDECIDED


def geometric_mean(name: str, parts: Sequence[Comparison], gate: Gate = NO_GATE) -> Comparison:
    """Combines several loads turn by turn, over the turns that all of them have."""
    ratios = [statistics.geometric_mean(each) for each in zip(*(it.ratios for it in parts), strict=False)]
    return Comparison(name, ratios, gate, all(it.is_warm for it in parts))


@dataclass
class Results:
    """The figures of each contender's measured turns."""

    turns: dict[str, list[Figures]]
    # The contenders that were still compiling at the limit of the warm-up.
    cold: set[str] = field(default_factory=set)
    comparisons: list[Comparison] = field(default_factory=list)

    def values(self, contender: str, figure: str) -> list[float]:
        return [it[figure] for it in self.turns[contender]]

    def median(self, contender: str, figure: str) -> float:
        return statistics.median(self.values(contender, figure))

    def compare(self, name: str, figure: str, dividend: str, divisor: str, gate: Gate = NO_GATE, sole_peer: str | None = None) -> Comparison:
        pairs = zip(self.values(dividend, figure), self.values(divisor, figure), strict=sole_peer is None)
        return Comparison(name, [one / other if other else math.inf if one else 1 for one, other in pairs], gate,
                          self.cold.isdisjoint((dividend, divisor)), sole_peer)

    def compare_rates(self, load: str, gate: Gate) -> list[Comparison]:
        """Compares weir's figure "rate" with that of each peer."""
        return [self.compare(f"{load}, weir / {peer}", "rate", "weir", peer, gate) for peer in self.turns if peer != "weir"]


class Limits(NamedTuple):
    """Of one call of `take`. `max_turns` and `max_seconds` limit only the turns beyond `min_turns`."""

    min_turns: int = MIN_TURNS
    max_turns: int = 60
    max_seconds: float = 120
    warm_seconds: float = 300


def _positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def add_flags(parser: argparse.ArgumentParser, turns_flag: str, max_seconds: float = Limits().max_seconds) -> None:
    """Adds the flags that `limits_of` reads. `turns_flag` is the script's name for the number of turns."""
    parser.add_argument("--check", action="store_true", help=CHECK_HELP)
    parser.add_argument(turns_flag, dest="turns", type=_positive, metavar="N",
                        help=f"turns of each contender at each load; with --check, at least so many (default: at least {MIN_TURNS})")
    parser.add_argument("--max-turns", type=_positive, default=Limits().max_turns, metavar="N",
                        help="a gate that so many turns do not decide is undecided (default %(default)s)")
    parser.add_argument("--max-seconds", type=float, default=max_seconds, metavar="SECONDS",
                        help="the same for the time of a load's measured turns (default %(default)s)")
    parser.add_argument("--warm-seconds", type=float, default=Limits().warm_seconds, metavar="SECONDS",
                        help="the longest warm-up of a JVM with each load (default %(default)s)")


def limits_of(options: argparse.Namespace) -> Limits:
    max_turns = options.turns if options.turns and not options.check else options.max_turns
    min_turns = min(MIN_TURNS, max_turns)
    return Limits(max(options.turns or 0, min_turns), max_turns, options.max_seconds, options.warm_seconds)


def warm_up(turn: Turn, seconds: float, share: float = WARM_SHARE, clock: Callable[[], float] = time.monotonic) -> None:
    """Runs turns until compilers take at most `share` of several in a row, or for `seconds`. A process without compilers gets one turn."""
    deadline, shares = clock() + seconds, [turn()[COMPILING]]
    while any(shares) and clock() < deadline and (len(shares) < WARM_TURNS or max(shares[-WARM_TURNS:]) > share):
        shares.append(turn()[COMPILING])


def take(contenders: Mapping[str, Turn], limits: Limits, compare: Callable[[Results], Iterable[Comparison]] = lambda _: (), *,
         warm_share: float | None = None, clock: Callable[[], float] = time.monotonic) -> Results:
    """Runs the contenders in alternating order until each gate of `compare` is decided, or a limit is reached.

    With `warm_share`, each contender is first warmed up alone. If its compilers then still take more than that share of the median
    turn, the earliest turns of all contenders count as warm-up too, and further turns replace them."""
    results, order = Results({name: [] for name in contenders}), list(contenders)
    warm_deadline = clock() + limits.warm_seconds
    if warm_share is not None:
        for turn in contenders.values():
            warm_up(turn, warm_deadline - clock(), warm_share, clock)
    durations: list[float] = []
    while True:
        began = clock()
        for name in order:
            results.turns[name].append(contenders[name]())
        order.reverse()
        durations.append(clock() - began)
        if len(durations) < limits.min_turns:
            continue
        # The first measured turn is fixed before any ratio is looked at, which the interval relies on.
        if warm_share is not None and len(durations) == limits.min_turns:
            results.cold = {name for name in contenders if results.median(name, COMPILING) > warm_share}
            if results.cold and clock() < warm_deadline:
                del durations[0]
                results.turns = {name: turns[1:] for name, turns in results.turns.items()}
                continue
        results.comparisons = list(compare(results))
        finished = {it.sole_peer for it in results.comparisons if it.verdict is not Verdict.UNDECIDED}
        order = [name for name in order if name not in finished]
        is_open = any(it.is_warm and it.verdict is Verdict.UNDECIDED for it in results.comparisons)
        if not is_open or len(durations) >= limits.max_turns or sum(durations) >= limits.max_seconds:
            return results


def report(comparisons: Sequence[Comparison]) -> list[Verdict]:
    """Prints and records the ratios, and returns their verdicts."""
    goals = {Verdict.HOLDS: "met", Verdict.MISSED: "not met", Verdict.UNDECIDED: "undecided"}
    rows = [["comparison", f"ratio ({1 - ERROR:.0%} interval)", "turns", "gate", "goal"]]
    for it in comparisons:
        for suffix, value in (("", it.ratio.median), (", low", it.ratio.low), (", high", it.ratio.high)):
            figures.record(it.name + suffix, value)
        least, goal = it.gate
        rows.append([it.name + ("" if it.is_warm else "; a JVM is not warm, so raise --warm-seconds"), str(it.ratio), str(it.ratio.turns),
                     "" if least is None else f"{least:g}: {it.verdict}",
                     "" if goal is None else f"{goal:g}: {goals[it._replace(gate=Gate(goal)).verdict]}"])
    if comparisons:
        print()
        measure.print_table(rows)
    return [it.verdict for it in comparisons]
