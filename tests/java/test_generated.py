"""Generated applications on the stock consumer, under the soft and the hard limit, and with memory=auto. A benchmark adds their speed."""

import pytest

from weirtest import agent, application_runs, applications
from weirtest.kit import equal

pytestmark = [pytest.mark.jvm, pytest.mark.full]

CLIENTS = [("3.9.2", "classic"), ("4.4.0", "classic"), ("4.4.0", "consumer")]
COUNT = 4 * len(applications.PATTERNS)
# Seed 266 needs a whole round to be fair, and most of the heap of seed 20271 is Kafka's metrics.
FIXED_SEEDS = [*range(COUNT), 266, 20271]


@pytest.mark.seconds(60)
@pytest.mark.parametrize("number", range(COUNT))
def test_both_limits_keep_the_invariants(test, weir_jar, number):
    compare(test, weir_jar, applications.generate(test.seed + number), application_runs.broken_invariants)


@pytest.mark.seconds(60)
@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_both_limits_serve_as_the_stock_consumer(test, weir_jar, seed):
    compare(test, weir_jar, applications.generate(seed), application_runs.faults)


@pytest.mark.seconds(60)
def test_consumers_that_restart_within_their_first_fetch_read_from_every_broker(test, weir_jar):
    application = applications.generate(20285)
    equal((application.pattern, application.brokers, application.poll_records), ("restarting", 6, 5), "the application")
    compare(test, weir_jar, application, application_runs.faults)


def test_thirty_services_cover_the_conditions_of_harm(test):
    services = [applications.generate_service(it) for it in range(30)]
    equal({(it.filling, it.pause) for it in services} >= {("fetches", "early"), ("fetches", "late"), ("data", "none"), ("data", "late")}, True, "pauses")
    equal({it.acks for it in services if it.burst_records}, {"0", "all"}, "the producers' acks")
    equal(max(100 * (it.kept_bytes + applications.BASE_BYTES // 2 + 100) // (it.heap_mib << 20) for it in services), 92, "the fullest heap")
    test.prove("thirty services pause partitions, send with acks=0, and fill up to 92 % of their heaps")


@pytest.mark.seconds(30)
@pytest.mark.parametrize("seed", range(30))
def test_a_service_that_works_without_the_agent_does_not_notice_memory_auto(test, seed):
    service = applications.generate_service(seed)
    print(service)
    with application_runs.deployed_service(test, service) as deployment:
        stock = application_runs.run_service(test, service, deployment, None, samples=True)
        limited = application_runs.run_service(test, service, deployment, agent.jar())
    equal(application_runs.harms(service, limited, stock), [], f"the harms ({limited} beside {stock})")
    test.prove(f"{limited} beside {stock}")


def compare(test, weir_jar, application, find_faults):
    client = CLIENTS[application.seed // len(applications.PATTERNS) % len(CLIENTS)]
    print(application, *client)
    with application_runs.deployed(test, application) as bootstrap:
        runs = {kind: application_runs.run(test, application, bootstrap, jar, *client)
                for kind, jar in {"stock": None, "soft": agent.jar(), "hard": weir_jar}.items()}
    figures = "; ".join(f"{kind}: {run}" for kind, run in runs.items())
    faults = [f"{kind}: {fault}" for kind in ("soft", "hard") for fault in find_faults(application, kind, runs[kind], runs["stock"])]
    equal(faults, [], f"the faults ({figures})")
    test.prove(figures)
