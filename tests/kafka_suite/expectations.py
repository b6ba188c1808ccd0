"""Reads expected-failures.txt, and gives each result its verdict."""

import dataclasses
import re
from pathlib import Path

from kafka_suite.releases import LATEST
from kafka_suite.results import Result

FILE = Path(__file__).with_name("expected-failures.txt")
KINDS = ("wording", "difference", "plugin", "internals", "control", "race", "vacuous", "fault")
PASSED, SKIPPED, NO_BROKER = "passed", "skipped", "no broker"
FAILED, UNEXPECTED_PASS = "FAILED", "UNEXPECTED PASS"
UNEXPECTED = (FAILED, UNEXPECTED_PASS)


@dataclasses.dataclass(frozen=True)
class Expectation:
    kind: str
    release: str
    # Matches the whole name of a test.
    tests: re.Pattern[str]
    failure: re.Pattern[str]
    reason: str


def parse(text: str) -> list[Expectation]:
    expectations = []
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        fields = [field.strip() for field in line.split(" | ")]
        if len(fields) != 4 or not all(fields) or fields[0] not in KINDS or "#" not in fields[1]:
            raise ValueError(f"line {number} of {FILE.name} must be `KIND | CLASS#METHOD | FAILURE | REASON`, with one of the kinds {KINDS}")
        kind, tests, failure, reason = fields
        qualified, _, methods = tests.partition("#")
        release, _, classes = qualified.rpartition(":")
        try:
            name = re.compile(rf"(.*\.)?({classes})#({methods})(#\d+)?")
            expectations.append(Expectation(kind, release or LATEST, name, re.compile(failure), reason))
        except re.error as error:
            raise ValueError(f"line {number} of {FILE.name} has an invalid pattern: {error}") from error
    return expectations


def continuing(expectations: list[Expectation], release: str) -> str:
    """A pattern of the tests that must pass their other assertions after the one that is expected to fail."""
    return "|".join(it.tests.pattern for it in expectations if it.release == release and it.kind in ("wording", "difference"))


def verdict(result: Result, expectations: list[Expectation]) -> str:
    listed = [it for it in expectations if it.release == result.release and it.tests.fullmatch(result.name)]
    if result.failures:
        explanations = [next((it for it in listed if it.kind != "vacuous" and it.failure.search(failure)), None) for failure in result.failures]
        return FAILED if None in explanations else max((it.kind for it in explanations if it), key=KINDS.index)
    if result.skipped:
        return SKIPPED
    if listed:
        return listed[0].kind if all(it.kind in ("race", "vacuous") for it in listed) else UNEXPECTED_PASS
    if not result.brokers:
        return NO_BROKER
    if not result.asked_weir:
        return "vacuous"
    return "wording" if result.other_wording else PASSED
