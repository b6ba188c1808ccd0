"""The randomized operator on fixed seeds and, with --full, on WEIR_SEED. tests/randomized.sh runs campaigns."""

from dataclasses import replace

import pytest

from client import shared
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR
from weirtest.kit import Test as Context
from weirtest.kit import check
from weirtest.randomized.deployment import COMBINED, STANDALONE
from weirtest.randomized.run import Case, run

pytestmark = [pytest.mark.jvm, pytest.mark.root]


def expect_no_anomaly(test: Context, case: Case) -> None:
    outcome = run(test, case)
    check(not outcome.failure, f"{outcome.failure}\n{replace(case, only=tuple(outcome.applied))}")
    test.prove(f"seed {case.seed}: no anomaly after {dict(outcome.counts)}; recovery took {outcome.recovery_s} s")


@pytest.mark.seconds(30)
@pytest.mark.parametrize("seed, version", [(7, KAFKA_4), (85, KAFKA_3)])
def test_a_fixed_seed(test: Context, seed: int, version: str) -> None:
    """Without group members, which test_chaos.py has: one has stalled for an unknown reason (tests/randomized-testing.md)."""
    expect_no_anomaly(test, Case(seed, WEIR, version, rounds=1, has_members=False))


@pytest.mark.seconds(40)
@pytest.mark.parametrize("kind", [STANDALONE, WEIR])
def test_power_failures(test: Context, kind: str) -> None:
    expect_no_anomaly(test, Case(test.seed, kind, KAFKA_4, rounds=6 if test.full else 1, loses_power=True))


@pytest.fixture
def peer() -> None:
    """Builds the client's programs before the test's timeout begins."""
    shared.programs()


@pytest.mark.seconds(90)
@pytest.mark.usefixtures("peer")
@pytest.mark.parametrize("kind, version", [(WEIR, KAFKA_3), *(pytest.param(it, KAFKA_4, marks=pytest.mark.full) for it in (WEIR, JVM))])
def test_weirs_clients_keep_up_with_kafkas(test: Context, kind: str, version: str) -> None:
    expect_no_anomaly(test, Case(1, kind, version, rounds=1, has_members=False, has_programs=True))


@pytest.mark.full
@pytest.mark.seconds(300)
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
@pytest.mark.parametrize("kind", [WEIR, COMBINED])
def test_a_long_schedule(test: Context, kind: str, version: str) -> None:
    expect_no_anomaly(test, Case(test.seed, kind, version, rounds=6))
