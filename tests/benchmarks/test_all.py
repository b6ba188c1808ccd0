"""What bench/all.py publishes when a step's benchmark holds, misses its gate or fails. A small script takes the benchmark's place."""

import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from benchmarks.scripts import copy_published, load
from weirtest import brokers

command, pages, store = load("all"), load("published.pages"), load("published.store")
STEP = "io-window"
RECORD = f"for name in {sorted(pages.published(STEP))}: figures.record(name, 7654)"
each_verdict = pytest.mark.parametrize(("ending", "code"), [("", 0), ("sys.exit(3)", 3), ("print('MISSED'); sys.exit(1)", 1)],
                                       ids=["holds", "undecided", "missed"])


@pytest.fixture
def root(tmp_path):
    return copy_published(tmp_path)


@pytest.fixture
def measure(root, monkeypatch):
    """Calls all.py with one step, which runs `code`. Returns the exit code."""
    script, binary = root / "step.py", root / "custom" / "weir"
    binary.parent.mkdir()
    monkeypatch.setattr(command, "STEPS", {STEP: command.STEPS[STEP]._replace(command=str(script))})
    monkeypatch.setenv("PYTHONPATH", str(brokers.ROOT / "bench"))

    def call(code, *arguments, version="9.8.7"):
        script.write_text(f"import figures, sys\n{code}\n")
        binary.write_text(f"#!/bin/sh\necho weir {version}\n")
        binary.chmod(0o755)
        monkeypatch.setattr(sys, "argv", ["all.py", "--root", str(root), "--binary", str(binary), *arguments])
        return command.main()
    return call


def contents(root):
    return [(root / it).read_text("utf-8") for it in (store.FILE, *pages.PAGES)]


@each_verdict
def test_a_step_with_a_verdict_replaces_only_its_own_figures(root, measure, ending, code):
    before = store.load(root)
    assert measure(f"{RECORD}\nfigures.record('not published', 1)\n{ending}") == code
    after, page = store.load(root), (root / "docs/reference/performance.md").read_text("utf-8")
    assert [name for name in after if after[name] != before[name]] == [STEP]
    assert after[STEP]["figures"] == dict.fromkeys(before[STEP]["figures"], 7654)
    assert "| with the agent | 7,654 MiB | 7,654 ms | 7,654 ms |" in page
    assert f"A custom build of 9.8.7 on {store.this_machine()} gave the figures for: the agent." in page


@pytest.mark.parametrize("code", [f"{RECORD}\nprint('MISSED'); 1 / 0", f"{RECORD}\nsys.exit('no peer')", f"{RECORD}\nsys.exit(9)", f"{RECORD}; break"],
                         ids=["exception", "message", "other code", "incomplete"])
def test_a_failed_step_changes_nothing_and_runs_again(root, measure, code):
    before = contents(root)
    assert measure(code) == 1
    assert contents(root) == before
    assert measure(RECORD) == 0
    assert contents(root) != before


def test_a_measured_step_runs_again_only_if_it_is_named_or_the_binary_changes(measure):
    assert measure(RECORD) == 0
    assert [measure("sys.exit(9)"), measure("sys.exit(9)", STEP), measure("sys.exit(9)", version="9.8.8")] == [0, 1, 1]


@each_verdict
def test_a_second_call_prints_and_counts_the_stored_verdict(measure, capsys, ending, code):
    assert measure(f"{RECORD}\n{ending}") == code
    capsys.readouterr()
    assert measure("sys.exit(9)") == code
    assert f"{command.Verdict(code)}, measured earlier" in capsys.readouterr().out


@pytest.mark.parametrize(("name", "sources", "minutes", "is_due"), [
    (STEP, (), 4, True), (STEP, (), 3, False), ("seeks", ("missing",), 4, False), ("seeks", ("missing", "client"), 4, True), ("seeks", (), 4, False)])
def test_a_step_is_due_for_the_readme_or_for_changed_code_while_there_is_time(root, monkeypatch, name, sources, minutes, is_due):
    entries = store.load(root)
    entries[name]["build"]["commit"] = "4f6cc09e"
    store.save(root, entries)
    monkeypatch.setattr(command, "STEPS", {name: command.STEPS[name]._replace(sources=sources)})
    assert list(command.due_steps(root, minutes)) == [name] * is_due


@pytest.mark.parametrize(("failed_records", "code"), [(0, 0), (5, 1)])
def test_a_sustained_overload_is_published_with_its_verdict(root, measure, capsys, failed_records, code):
    """That phase has no ratio, so only the line about failed records distinguishes a missed gate from a crash."""
    overload = load("overload")
    turn = dict.fromkeys(("offered", "acknowledged", overload.BACKLOG, overload.REMOTE, "p99_ms", overload.paired.COMPILING), 1)
    weir = SimpleNamespace(name=overload.WEIR, errors=failed_records, step=lambda *_: turn, shrinks=lambda: 0, cluster=Mock())
    verdicts = overload.run([weir], SimpleNamespace(only=["sustained"], rate=1, sustained_seconds=1))
    assert measure(f"{RECORD}\nprint({capsys.readouterr().out!r})\nsys.exit({overload.paired.exit_code(verdicts)})") == code
    assert store.load(root)[STEP].get("verdict") == command.Verdict(code).name
