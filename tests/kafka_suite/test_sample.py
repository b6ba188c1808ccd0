"""Apache Kafka's integration tests: the sample, and with --full all of them, in parts that a run can resume between."""

import subprocess
from pathlib import Path

import pytest

HERE = Path(__file__).parent
SAMPLE = [line for line in (HERE / "sample.txt").read_text().splitlines() if line and not line.startswith("#")]
PARTS = 12
pytestmark = [pytest.mark.jvm, pytest.mark.timeout(3600)]


def run(test, selections):
    output = test.run(HERE / "run.sh", "--results", test.scratch / "results", *selections, timeout=3500)
    test.prove(output.splitlines()[-2])


@pytest.mark.seconds(180)
def test_the_sample_has_no_unexpected_result(test):
    run(test, SAMPLE)


@pytest.mark.full
@pytest.mark.seconds(900)
@pytest.mark.parametrize("part", range(PARTS))
def test_no_class_has_an_unexpected_result(test, part):
    run(test, subprocess.check_output([HERE / "run.sh", "--list"], text=True).split()[part::PARTS])
