"""The pytest plugin that divides a long run into slices, resumes it from a journal, and records durations."""

import argparse
import collections
import os
import re
from pathlib import Path

import pytest

# What a test without the marker `seconds` is assumed to take.
SHORT_SECONDS, FULL_SECONDS = 3, 60


def parse_slice(text):
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text} is no slice: write K/N with K from 1 to N, such as 2/8")
    return int(found[1]), int(found[2])


def pytest_addoption(parser):
    parser.addoption("--slice", type=parse_slice, metavar="K/N", help="run only the Kth of N parts of about equal duration")
    parser.addoption("--journal", type=Path, metavar="FILE", help="append each outcome and duration to FILE, and omit the tests that passed in it")


def pytest_configure(config):
    for file in filter(None, (config.option.journal, os.environ.get("WEIR_DURATIONS"))):
        config.pluginmanager.register(Journal(Path(file)))


def seconds(item):
    return max((mark.args[0] for mark in item.iter_markers("seconds")), default=0)


def name_of(item):
    """A test's id, without the group that xdist appends to it."""
    return f"{item.parent.nodeid}::{item.name}"


def estimate_seconds(unit):
    """The cases of one function in a group share their work, and each is marked with the time of all."""
    marked = {(it.parent.nodeid, it.originalname, seconds(it)) for it in unit}
    unmarked = [FULL_SECONDS if it.get_closest_marker("full") else SHORT_SECONDS for it in unit if not seconds(it)]
    return sum(duration for *_, duration in marked) + sum(unmarked)


def divide(items, count):
    """Uses only the markers, so that all machines find the same slices. A group shares a server, and stays together."""
    units = collections.defaultdict(list)
    for item in sorted(items, key=name_of):
        group = item.get_closest_marker("xdist_group")
        units[group.args[0] if group else name_of(item)].append(item)
    slices, totals = [set() for _ in range(count)], [0] * count
    for unit in sorted(units.values(), key=estimate_seconds, reverse=True):
        shortest = totals.index(min(totals))
        slices[shortest].update(unit)
        totals[shortest] += estimate_seconds(unit)
    return slices


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    kept = set(items)
    if config.option.slice:
        number, count = config.option.slice
        kept = divide(items, count)[number - 1]
    # This follows the division, which must not depend on what has run.
    if (journal := config.option.journal) and journal.exists():
        passed = set(re.findall(r"^passed \d+ (.*)\n", journal.read_text(), re.MULTILINE))
        kept = {it for it in kept if name_of(it) not in passed}
    config.hook.pytest_deselected(items=[it for it in items if it not in kept])
    items[:] = [it for it in items if it in kept]


def pytest_sessionfinish(session, exitstatus):
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and (session.config.option.slice or session.config.option.journal):
        session.exitstatus = pytest.ExitCode.OK


class Journal:
    """Appends `OUTCOME SECONDS NAME` after each teardown. tests/steps.sh writes the same lines for its steps."""

    def __init__(self, file):
        self.file, self.reports = file, []

    def pytest_runtest_logreport(self, report):
        self.reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        self.reports.clear()
        result = yield
        outcome = next((it.outcome for it in self.reports if not it.passed), "passed")
        if outcome != "passed" or any(it.when == "call" for it in self.reports):
            with self.file.open("a") as file:
                file.write(f"{outcome} {sum(it.duration for it in self.reports):.0f} {name_of(item)}\n")
        return result
