"""A values file that was written for the released Helm chart keeps working."""

import json

import pytest

from compat import chart
from deploy.chart import CHART
from weirtest.kit import check


@pytest.mark.external
def test_every_released_value_is_accepted_and_has_its_effect(test):
    for name, case in json.loads(chart.RECORDED.read_text()).items():
        facts = chart.facts(test, CHART, case["values"])
        wrong = [*(f"missing: {it}" for it in case["present"] if it not in facts), *(f"unwanted: {it}" for it in case["absent"] if it in facts)]
        check(not wrong, "\n".join([f"in the case '{name}':", *wrong]))
        test.prove(f"{name}: {len(case['present']) + len(case['absent'])} facts about the manifests hold")
