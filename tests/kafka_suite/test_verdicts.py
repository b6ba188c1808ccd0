"""The rules by which a result of Kafka's tests counts as passed, expected or unexpected."""

import random
import re

import pytest

from kafka_suite import expectations
from kafka_suite.results import Result, Selection

LISTED = expectations.parse("""
wording | ATest#text | expected: <Kafka> | The message differs.
internals | ATest#variant#2 | shim lacks | It reads a Java object.
vacuous | ATest#idle | - | It asks the controller.
internals | 4.0.2:ATest#old | shim lacks | It reads a Java object.
""")


@pytest.mark.parametrize(("method", "facts", "verdict"), [
    ("other", {}, "passed"),
    ("other", {"failures": ["timeout"]}, "FAILED"),
    ("other", {"asked_weir": False}, "vacuous"),
    ("other", {"brokers": 0}, "no broker"),
    ("other", {"other_wording": True}, "wording"),
    ("text#1", {"failures": ["expected: <Kafka>"]}, "wording"),
    ("text", {"failures": ["expected: <Kafka>", "expected: <1>"]}, "FAILED"),
    ("text", {}, "UNEXPECTED PASS"),
    ("texts", {}, "passed"),
    ("variant#1", {}, "passed"),
    ("variant#2", {"failures": ["the shim lacks it"]}, "internals"),
    ("idle", {}, "vacuous"),
    ("idle", {"failures": ["topic-0"]}, "FAILED"),
    ("old", {"failures": ["the shim lacks it"]}, "FAILED"),
])
def test_a_result_gets_its_verdict(method, facts, verdict):
    result = Result("4.4.0", f"kafka.ATest#{method}", **{"failures": [], "brokers": 1, "asked_weir": True, **facts})
    assert expectations.verdict(result, LISTED) == verdict


def test_a_damaged_line_is_read_or_named():
    lines = expectations.FILE.read_text().splitlines()
    assert expectations.parse("\n".join(lines))
    choices = random.Random(0)
    for line in choices.choices(lines, k=200):
        position = choices.randrange(len(line) + 1)
        try:
            assert len(expectations.parse(line[:position] + choices.choice(["(", " | ", "#", ":"]) + line[position + 1:])) <= 1
        except ValueError as error:
            assert "line 1 of expected-failures.txt" in str(error)


def test_a_resumed_class_omits_only_the_methods_that_have_run():
    rest = Selection("4.4.0", "ATest", "test.*").without({"testOne"})
    assert [name for name in ("testOne", "testOneMore", "other") if re.fullmatch(rest.methods, name)] == ["testOneMore"]
