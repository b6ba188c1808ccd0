#!/usr/bin/env python3
"""Measures what one faulty part costs healthy clients, on weir and on Apache Kafka 3.9.2 with default timeouts.

Three brokers, a controller and five bystanders each have a network namespace, a link with an MTU of 1500, and the brokers have the
socket limits of a stock kernel. The bystanders offer the same fixed rates to both clusters. Each must get at least 0.9 of its throughput on
Kafka, no error that it does not get on Kafka, and a p99 of at most Kafka's plus 250 ms. Needs root, tests/setup.sh and tests/tier/setup.sh."""

import argparse
import contextlib
import signal
import sys
import tempfile
import time
from collections.abc import Generator

from weirtest import measure

measure.in_venv()

import figures
from isolated.bystanders import Bystanders, Figures
from isolated.faults import FAULTS, REMOVING
from isolated.site import Site
from weirtest import kit
from weirtest.cluster import JVM, WEIR

THROUGHPUT_GATE, P99_GATE_MS = 0.9, 250


def misses(ours: Figures, kafka: Figures) -> list[str]:
    held = {"throughput": ours.mb_per_second >= THROUGHPUT_GATE * kafka.mb_per_second, "p99": ours.p99_ms <= kafka.p99_ms + P99_GATE_MS,
            "errors": ours.errors <= kafka.errors}
    return [name for name, holds in held.items() if not holds]


def under_faults(kind: str, options: argparse.Namespace) -> Generator[tuple[str, Site, Bystanders]]:
    """Yields while each fault lasts. The cluster and the clients have recovered before the next one begins."""
    with contextlib.ExitStack() as stack:
        test = kit.Test(None, stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-isolation-")), {})
        site = Site(stack, test, kind, options.short)
        bystanders = Bystanders(stack, site.hosts, site.bootstrap)
        bystanders.await_progress()
        time.sleep(options.warm_seconds if kind == JVM else 0)
        for name in (it for it in FAULTS if it in (options.only or FAULTS)):
            site.cluster.wait_in_sync(timeout=4 * kit.WAIT)
            site.cluster.elect()
            if not options.short:
                kit.wait_until(lambda: max(it.p99_ms for it in bystanders.mark().values()) < 1000, "the clients recover", 4 * kit.WAIT, 3)
            with contextlib.ExitStack() as fault:
                FAULTS[name](site, fault)
                yield name, site, bystanders


def measured(kind: str, options: argparse.Namespace) -> dict[tuple[str, str], Figures]:
    cells = {}
    with contextlib.closing(under_faults(kind, options)) as faults:
        for name, site, bystanders in faults:
            bystanders.mark()
            for _ in range(options.seconds):
                site.evict_backlog()
                time.sleep(1)
            for client, it in bystanders.mark().items():
                print(f"  {kind}, {name}, {client}: {it.mb_per_second:.2f} MB/s, p99 {it.p99_ms:.0f} ms", *it.errors, flush=True)
                cells[name, client] = it
    return cells


def check_states(options: argparse.Namespace) -> None:
    with contextlib.closing(under_faults(WEIR, options)) as faults:
        for name, site, bystanders in faults:
            if name in REMOVING:
                kit.wait_until(site.has_follower_left, f"{name}: the follower leaves the ISR", pause=0.2)
            kit.equal([error for it in bystanders.mark().values() for error in it.errors], [], f"{name}: the errors")
            bystanders.await_progress()
            print(f"{name}: all bystanders make progress without an error", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=FAULTS, help="this fault; may be repeated")
    parser.add_argument("--seconds", type=int, default=90, help="of each fault")
    parser.add_argument("--warm-seconds", type=float, default=60, help="of load on Kafka before the first fault")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a cell misses the gate")
    parser.add_argument("--short", action="store_true", help="weir alone with short timeouts; it checks states and measures nothing")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.short:
        check_states(options)
        return 0
    ours, kafka = measured(WEIR, options), measured(JVM, options)
    rows = [["fault", "bystander", "weir, MB/s", "Kafka", "weir, p99 ms", "Kafka", "weir, kinds of error", "Kafka", "result"]]
    for cell in ours:
        both = ours[cell], kafka[cell]
        for broker, it in zip(("weir", "Kafka"), both, strict=True):
            figures.record(f"{', '.join(cell)}, {broker}, p99 ms", it.p99_ms)
        rows.append([*cell, *(f"{it.mb_per_second:.2f}" for it in both), *(f"{it.p99_ms:.0f}" for it in both),
                     *(str(len(it.errors)) for it in both), ", ".join(f"MISSED {it}" for it in misses(*both))])
    measure.print_table(rows)
    return int(options.check and any(row[-1] for row in rows[1:]))


if __name__ == "__main__":
    sys.exit(main())
