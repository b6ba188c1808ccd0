"""The broker's memory, and the progress of a healthy client, under abusive clients."""

import pytest

from benchmarks.scripts import one_at_a_time, run


@pytest.mark.external
@pytest.mark.seconds(210)
@pytest.mark.timeout(3000)
@one_at_a_time
def test_memory_attacks(pytestconfig):
    run("attack.py", "--start", "weir", "--budget", "64MiB", "--check", *[] if pytestconfig.option.full else ["--short"])


@pytest.mark.full
@pytest.mark.external
@pytest.mark.timeout(3000)
@one_at_a_time
@pytest.mark.parametrize("flags", ["64MiB", "256MiB", "256MiB --full-pool"])
def test_memory_attacks_on_a_large_machine(flags):
    run("attack.py", "--start", "weir", "--budget", *flags.split(), "--check", "--short", "--large-machine")
