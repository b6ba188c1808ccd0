#!/usr/bin/env python3
"""How many cores small requests could use, calculated from the atomic writes that unrelated requests make to the same cache line.

Two applications with their own topics, groups, directories and followers run on different workers. A cache line that every such run writes
belongs to the whole process, and only one core at a time can write it. The busiest line sets the ceiling. The calculation leaves out the
kernel, and what Tokio does between tasks: polling the sockets and waking idle workers. Under load, many requests share each of those steps.
A read-write lock counts only with its writes.

It recognizes Tokio's functions by name, so inlining can change its result. Run it on a `checked` build."""

import argparse
import collections
import functools
import tempfile
from concurrent.futures import ThreadPoolExecutor

from weirtest import measure

measure.in_venv()

from stepping import Step, Stepper
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import Test, check, equal, wait_until
from weirtest.small_requests import Requests
from weirtest.weir import Weir

CORES = 64
# Assumed times. The CPU time of a request includes the kernel's, and is below that of any request here on the machine of bench/README.md.
REQUEST_NS, WRITE_NS, LOCKED_INSTRUCTION_NS = 30_000, 50, 1
MOST_WORKERS = 4
# Only builds for tests count their allocations. The counter is found by its address, because the function that writes it may be inlined.
ALLOCATION_COUNTER = "weir_allocations"
# A clock that can be paused, which also only those builds have, and the waking of idle workers.
IGNORED = ("tokio::time::clock", "notify_parked", "multi_thread::idle", "unpark", "wake_deferred")
PROPERTIES = {"offsets.topic.num.partitions": 2, "scrub.bytes.per.second": 0, "max.connections": 100}
Line = collections.namedtuple("Line", "ns writers")


def lines_of(steps: list[Step], ignored_addresses: set[int]) -> tuple[dict[int, Line], dict[int, str]]:
    """For each cache line that tasks write atomically: for how long they occupy it, and from where. Also returns their mutexes."""
    lines: dict[int, Line] = collections.defaultdict(lambda: Line(0, ()))
    locks: dict[int, str] = {}
    locked_at: dict[int, int] = {}
    for count, (stack, address, takes_lock) in enumerate(steps):
        if not address or address in ignored_addresses or "weir" not in (calls := " ".join(stack)) or any(it in calls for it in IGNORED):
            continue
        (ns, writers), writer = lines[address >> 6], next(it for it in reversed(stack) if "weir" in it)
        if address in locked_at:
            ns += (count - locked_at.pop(address)) * LOCKED_INSTRUCTION_NS
            locks[address] = writer
        elif takes_lock:
            locked_at[address] = count
        lines[address >> 6] = Line(ns + WRITE_NS, (*writers, writer))
    return lines, locks


def check_scaling(test: Test, stepper: Stepper, applications: list[Requests], loads: dict[str, int]) -> None:
    """`loads` has the number of requests that each method of an application causes."""
    def is_new_worker() -> bool:
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(lambda it: [getattr(it, name)() for name in loads], applications))
        return stepper.poller() not in [None, *workers]

    shared: dict[str, dict[int, Line]] = {}
    locks: dict[str, dict[int, str]] = {}
    workers: list[int] = []
    ignored_addresses = {at for at, name in stepper.symbols if name == ALLOCATION_COUNTER}
    # Further workers only remove the lines that two of them share by chance.
    while len(workers) < MOST_WORKERS:
        wait_until(is_new_worker, "another worker polls the sockets", pause=0)
        application = applications[len(workers) % len(applications)]
        with stepper.alone() as worker:
            if worker in workers:
                continue
            workers.append(worker)
            for name in loads:
                action = functools.partial(application.tail, stepper.settle) if name == "tail" else getattr(application, name)
                for _ in range(3):
                    action()
                lines, taken = lines_of(stepper.trace(action), ignored_addresses)
                check(taken, "not even a worker's own locks were seen")
                shared[name] = {at: min(it, lines[at]) for at, it in shared.get(name, lines).items() if at in lines}
                locks[name] = {at: it for at, it in locks.get(name, taken).items() if at in taken}
        ceilings = {name: loads[name] * REQUEST_NS // max([WRITE_NS, *(it.ns for it in lines.values())]) for name, lines in shared.items()}
        print(f"after {len(workers)} workers: {ceilings}", *[locks] * (len(workers) > 1))
        if min(ceilings.values()) >= CORES and not any(locks.values()):
            test.prove(f"on {len(workers)} workers: no process-wide mutex, and ceilings in cores of {ceilings}")
            return
    check(False, ceilings, locks, *(f"\n{name}: {it}" for name, lines in shared.items() for it in sorted(lines.values(), reverse=True)))


def standalone(test: Test) -> None:
    stepper = Stepper(test, CORES)
    server = Weir(test, prefix=stepper.prefix, overrides={"log.dirs": f"{test.scratch}/0,{test.scratch}/1", **PROPERTIES}, budget="4GiB")
    stepper.observe(server.pid)
    equal([server.wire().create_topic(name) for name in "ab"], [0, 0], "CreateTopics")
    check_scaling(test, stepper, [Requests(server.wire, name) for name in "ab"], {"produce": 1, "fetch": 1, "commit": 1, "tail": 2})
    server.kill()


def leader(test: Test) -> None:
    stepper, hour_ms = Stepper(test, CORES), 3_600_000
    # The leader's clock stops, and nobody may conclude that it has failed.
    patient = {"replica.lag.time.max.ms": hour_ms, "replica.socket.timeout.ms": hour_ms, "offsets.topic.replication.factor": 2}
    with Cluster(test, [WEIR] * 3, properties=PROPERTIES | patient, budget_mib=4096, log_dirs=2, start=False,
                 controller_properties={"broker.session.timeout.ms": hour_ms}) as cluster:
        cluster[1].prefix = stepper.prefix
        cluster.start()
        stepper.observe(cluster[1].pid)
        cluster.create_topic([[1, 2], [1, 3]], {"cleanup.policy": "compact"}, name="__consumer_offsets")
        for name, follower in (("a", 2), ("b", 3)):
            cluster.create_topic([[1, follower]], name=name)
        applications = [Requests(cluster[1].wire, name) for name in "ab"]
        # Its responses to the leader's metadata fetches would be counted too.
        cluster[101].pause()
        # Each request also causes a replica fetch.
        check_scaling(test, stepper, applications, {"produce": 2, "commit": 2})


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    for case in (standalone, leader):
        print(f"{case.__name__}:", flush=True)
        with tempfile.TemporaryDirectory(prefix="weir-scaling-", ignore_cleanup_errors=True) as scratch:
            case(Test(None, scratch, None))
