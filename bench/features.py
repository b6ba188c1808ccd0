#!/usr/bin/env python3
"""Every feature on a small and a large input, as work per CPU-second: the broker beside Apache Kafka 4.4.0, the Rust client beside
librdkafka, and the commands beside kcat. It also checks that ten times the input costs weir at most 12 times the CPU time.

    features.py --check                               everything; exit code 1 if a gate is missed, or else 3 if one is undecided
    features.py --list                                the loads
    features.py --only snappy --only growth           the loads whose name contains one of these texts
    features.py --only Metadata --without-kafka --turns 100     weir alone, for a profiler

Needs tests/setup.sh, tests/kafka_suite/setup.sh and what client.py needs. bench/README.md has the method."""

import argparse
import contextlib
import functools
import itertools
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path

from weirtest import measure

measure.in_venv()

import paired
from featured import admin, clients, data, groups, growth, logins, storage, transactions
from featured.row import Row
from featured.server import KAFKA, WEIR, Server, Settings
from paired import Comparison, Figures, Gate, Limits, Results, Verdict

ROWS = [*data.ROWS, *transactions.ROWS, *groups.ROWS, *logins.ROWS, *admin.ROWS, *storage.ROWS, *clients.ROWS]
MEAN_GOAL = Gate(goal=4)
# A JVM that serves produce or fetch first gets small requests, for at most so many times the warm-up of a load.
FIRST_WARM_UP = 4
GROWTH_TURNS = 3

Load = tuple[Row, int]


@contextlib.contextmanager
def running(kind: str, settings: Settings) -> Iterator[Server]:
    with contextlib.ExitStack() as stack:
        server = Server(kind, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-features-"))), settings, stack)
        yield server
        server.check_log()


def microseconds(results: Results, contender: str) -> str:
    value = 1e6 / results.median(contender, "rate")
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def measure_load(row: Row, size: int, servers: dict[str, Server], limits: Limits, with_peer: bool) -> Results:
    began, loads = time.monotonic(), {WEIR: (row.load, servers[WEIR])}
    if with_peer:
        loads[row.peer] = (row.peer_load, servers[WEIR]) if row.peer_load else (row.load, servers[KAFKA])
    with contextlib.ExitStack() as stack:
        turns = {name: stack.enter_context(contextlib.contextmanager(load)(server, size)) for name, (load, server) in loads.items()}
        if not with_peer:
            print(f"{row.title(size)}: the broker's pid is {servers[WEIR].broker.pid}", flush=True)
        results = paired.take(turns, limits, lambda it: it.compare_rates(row.title(size), row.gate),
                              warm_share=paired.WARM_SHARE if row.can_warm_up and limits.warm_seconds else None)
    costs = ", ".join(f"{name} {microseconds(results, name)}" for name in turns)
    ratios = "".join(f"; {it.ratio.median:.2f} ×{'' if it.is_warm else ', not warm'}" for it in results.comparisons)
    print(f"  {row.title(size)}: µs per {row.operation}: {costs}{ratios} ({time.monotonic() - began:.0f} s)", flush=True)
    return results


def measure_loads(loads: Sequence[Load], limits: Limits, with_peer: bool) -> dict[Load, Results]:
    """Omits a load that fails. The next one then gets new brokers."""
    measured = {}
    for (settings, peer), adjacent in itertools.groupby(loads, lambda it: (it[0].settings, it[0].peer)):
        waiting = list(adjacent)
        while waiting:
            with contextlib.ExitStack() as stack:
                servers = {kind: stack.enter_context(running(kind, settings)) for kind in [WEIR, *[KAFKA] * (with_peer and peer == KAFKA)]}
                if KAFKA in servers and limits.warm_seconds and waiting[0][0] in data.ROWS:
                    paired.warm_up(functools.partial(data.small_requests, servers[KAFKA]), FIRST_WARM_UP * limits.warm_seconds)
                try:
                    while waiting:
                        row, size = waiting.pop(0)
                        measured[row, size] = measure_load(row, size, servers, limits, with_peer)
                except Exception:  # noqa: BLE001 - the other loads are still of use
                    print(f"FAILED: {row.title(size)}\n{traceback.format_exc()}", flush=True)
    return measured


def compare(measured: dict[Load, Results]) -> list[Comparison]:
    comparisons = [each for it in measured.values() for each in it.comparisons]
    # The ratios of startup are so high that they would distort the mean.
    of_broker = [each for (row, _), it in measured.items() if row.peer == KAFKA and row.can_warm_up for each in it.comparisons]
    if of_broker:
        comparisons.append(paired.geometric_mean("geometric mean of the broker's loads, without startup", of_broker, MEAN_GOAL))
    return comparisons


def check_growth(rows: Sequence[growth.Growth], turns: int) -> list[Verdict]:
    def turn(row: growth.Growth, size: int) -> Figures:
        with running(WEIR, row.settings) as server:
            began = time.monotonic()
            return {"cpu": row.cost(server, size), "wall": time.monotonic() - began}

    table, verdicts = [["growth", "inputs", "CPU-seconds", "seconds, with the preparation", "factor", f"at most {growth.MAX_COST_FACTOR}"]], []
    for row in rows:
        sizes = {f"{it:,}": it for it in (row.small, growth.FACTOR * row.small)}
        results = paired.take({name: functools.partial(turn, row, size) for name, size in sizes.items()}, Limits(turns, turns))
        small, large = sizes
        factor = results.compare(row.name, "cpu", large, small).ratio.median
        verdicts.append(Verdict.of(factor <= growth.MAX_COST_FACTOR))
        table.append([row.name, " and ".join(sizes), *(" and ".join(f"{results.median(it, figure):.3f}" for it in sizes) for figure in ("cpu", "wall")),
                      f"{factor:.1f}", str(verdicts[-1])])
        print(f"  growth, {row.name}: {factor:.1f} × the CPU time", flush=True)
    if rows:
        print()
        measure.print_table(table)
    return verdicts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    paired.add_flags(parser, "--turns", max_seconds=6)
    parser.set_defaults(warm_seconds=12)
    parser.add_argument("--only", action="append", default=[], metavar="TEXT")
    parser.add_argument("--without-kafka", action="store_true", help="runs no peer, and prints the pid of weir's broker")
    parser.add_argument("--list", action="store_true")
    options = parser.parse_args()
    loads = {row.title(size): (row, size) for row in ROWS for size in row.sizes}
    growing = {f"growth, {row.name}": row for row in growth.ROWS}
    if unknown := [text for text in options.only if not any(text in name for name in [*loads, *growing])]:
        parser.error(f"--only {unknown[0]} matches no load; --list shows them")
    chosen = [name for name in [*loads, *growing] if not options.only or any(text in name for text in options.only)]
    if options.list:
        print(*chosen, sep="\n")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    limits, wanted = paired.limits_of(options), [loads[name] for name in chosen if name in loads]
    measured = measure_loads(wanted, limits, not options.without_kafka)
    verdicts = paired.report(compare(measured))
    verdicts += check_growth([growing[name] for name in chosen if name in growing], min(GROWTH_TURNS, limits.max_turns))
    if len(measured) < len(wanted):
        sys.exit(f"{len(wanted) - len(measured)} loads have failed")
    return paired.exit_code(verdicts) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
