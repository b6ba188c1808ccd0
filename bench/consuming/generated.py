"""Runs generated applications on the stock Java consumer and under the soft and the hard limit, and compares memory, fairness and speed."""

import functools
import tempfile
from pathlib import Path

import figures
import paired
from consuming.site import Site, matching
from paired import Figures, Gate, Verdict
from weirtest import agent, application_runs, applications, kit

SPEED = Gate(0.8)
# For an application that fits in half of the limit anyway.
SAME_SPEED = Gate(0.95)


def compare_seed(site: Site, seed: int, jars: dict[str, Path]) -> list[Verdict]:
    application = applications.generate(seed)
    print(f"\n{application}", flush=True)
    runs: dict[str, list[application_runs.Run]] = {kind: [] for kind in ("stock", *jars)}

    def turn(kind: str) -> Figures:
        run = application_runs.run(test, application, bootstrap, jars.get(kind), site.options.version, site.options.protocol)
        runs[kind].append(run)
        print(f"{kind}: {run}", flush=True)
        return {"rate": run.records / run.ms}

    def speeds(results: paired.Results) -> list[paired.Comparison]:
        gate = SAME_SPEED if runs["stock"][0].heap_bytes <= applications.LIMIT_BYTES / 2 else SPEED
        return [results.compare(f"records per second, {kind} / stock", "rate", kind, "stock", gate) for kind in jars]

    with tempfile.TemporaryDirectory(prefix="weir-generated-") as scratch:
        test = kit.Test(None, scratch, {})
        with application_runs.deployed(test, application) as bootstrap:
            results = paired.take({kind: functools.partial(turn, kind) for kind in runs}, site.limits, speeds)
    for kind in jars:
        traffic = [limited.received_bytes / stock.received_bytes for limited, stock in zip(runs[kind], runs["stock"], strict=True)]
        figures.record(f"bytes received, {kind} / stock, highest", max(traffic))
    faults = {f"MISSED by the {kind} limit: {fault}" for kind in jars for limited, stock in zip(runs[kind], runs["stock"], strict=True)
              for fault in application_runs.faults(application, kind, limited, stock)}
    print("\n".join(sorted(faults)) or "The gates of memory, fairness and traffic hold.")
    return [Verdict.of(not faults), *paired.report(results.comparisons)]


def compare_service(site: Site, seed: int) -> list[Verdict]:
    service = applications.generate_service(seed)
    print(f"\n{service}", flush=True)

    def turn(jar: Path | None) -> Figures:
        run = application_runs.run_service(test, service, deployment, jar)
        return {"rate": run.records / run.ms}

    def speeds(results: paired.Results) -> list[paired.Comparison]:
        return [results.compare("records per second, memory=auto / stock", "rate", "memory=auto", "stock", SPEED)]

    with tempfile.TemporaryDirectory(prefix="weir-services-") as scratch:
        test = kit.Test(None, scratch, {})
        with application_runs.deployed_service(test, service) as deployment:
            results = paired.take({"stock": lambda: turn(None), "memory=auto": lambda: turn(agent.jar())}, site.limits, speeds)
    return list(paired.report(results.comparisons))


def services(site: Site) -> list[Verdict]:
    return [verdict for seed in site.options.seeds or range(len(applications.KEEPING)) for verdict in compare_service(site, seed)]


def compare(site: Site) -> list[Verdict]:
    jars = {kind: (site.jar if kind == "hard" else agent.jar()).resolve() for kind in matching(["soft", "hard"], site.options.only)}
    return [verdict for seed in site.options.seeds or range(len(applications.PATTERNS)) for verdict in compare_seed(site, seed, jars)]
