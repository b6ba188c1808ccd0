"""Runs one day on weir or on Kafka. It moves its thread into new network namespaces, so each run needs a process of its own."""

import contextlib
import resource
import tempfile
import time
from collections import Counter
from pathlib import Path

from ordinary.clients import Clients
from ordinary.events import Operator
from ordinary.plan import LIGHT, Day
from ordinary.site import Site
from ordinary.verdict import Result
from weirtest import kit

# A day is quiet before its first event and after each one.
MORNING_S, SETTLE_S, SHORTEST_DAY_S, WARM_UP_S = 10, 5, 30, 60
LOG_LINES = 300


def run(day: Day, kind: str, is_timed: bool, classes: Path, overrides: dict[str, str]) -> Result:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with contextlib.ExitStack() as stack:
        site = Site(stack, kit.Test(None, stack.enter_context(tempfile.TemporaryDirectory(prefix="weir-day-")), {}), day, kind, is_timed, overrides)
        nodes = site.cluster.brokers.values()
        stack.callback(lambda: print(*(f"The log of {it} ends:\n{it.tail(LOG_LINES)}" for it in nodes), sep="\n"))
        backlog, clients = site.end_offsets(), Clients(stack, site, classes)
        _spend(site, clients)

        history, stored = clients.history, Counter[str]()
        for key, end in site.end_offsets().items():
            stored[key[0]] += end - backlog[key]
        counts = history.counts + site.losses()
        libraries = {it.topic.name: it.library for it in day.producers}
        for topic, surplus in (stored - history.acknowledged).items():
            counts[f"duplicates, {libraries.get(topic, LIGHT)}"] += surplus
        counts["lost records"] += (history.acknowledged - stored).total()
        for node in nodes:
            site.limits.collect(node)
        return Result(counts=dict(+counts), errors=dict(history.errors), limits=dict(site.limits.acted), warnings=dict(site.limits.warnings),
                      records=stored.total(), budget_share=max(site.socket_bytes, *(it.peak_bytes() for it in nodes)) / site.cluster.budget_bytes,
                      latencies_ms={name: _quantiles(sorted(it)) for name, it in history.latencies_ms.items()})


def _spend(site: Site, clients: Clients) -> None:
    def note(what: object) -> None:
        print(time.strftime("%T"), what, "begins after", dict(clients.read().counts + site.losses()), flush=True)
    note("the deployment")
    clients.start()
    if site.is_timed:
        time.sleep(WARM_UP_S)
        clients.read().latencies_ms.clear()
    note("the day")
    evening = time.monotonic() + SHORTEST_DAY_S
    time.sleep(MORNING_S)
    for event in site.day.events:
        note(event)
        Operator(site, clients).perform(event)
        time.sleep(SETTLE_S)
        site.cluster.wait_in_sync()
    time.sleep(max(0, evening - time.monotonic()))
    consumed = {it.topic.name for it in site.day.groups}
    ends = Counter({key: end for key, end in site.end_offsets().items() if key[0] in consumed})
    kit.wait_until(lambda: clients.read().positions >= ends, lambda: f"the groups read {ends - clients.history.positions}", pause=0.5)
    note("the shutdown")
    clients.stop()


def _quantiles(ordered: list[float]) -> dict[str, float]:
    return {"samples": len(ordered), "median": ordered[len(ordered) // 2], "p99": ordered[len(ordered) * 99 // 100]}
