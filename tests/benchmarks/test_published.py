"""Each step of bench/all.py, in its shortest form, takes its benchmark's results into the pages."""

import re
import sys

import pytest

from benchmarks.scripts import copy_published, load, one_at_a_time

command, figures, pages, store, steps = map(load, ("all", "figures", "published.pages", "published.store", "published.steps"))
ONE_TURN = "--max-turns 1 --warm-seconds 0"
# The seconds that a step takes, and the arguments that shorten it.
SHORT = {
    "attack": (90, f"--short {steps.ATTACKS}"),
    "attack-tuned": (240, "--short --hold-ms 1000"),
    "run-tuned": (120, ""),
    "end-to-end": (60, f"{ONE_TURN} --warm-up 2 --seconds 0.5"),
    "cargo-install": (30, f"{ONE_TURN} --warm-up 2 --seconds 0.5"),
    "durability": (150, f"{ONE_TURN} --warm-up 2 --seconds 0.3"),
    "run": (180, f"{ONE_TURN} --pieces 1"),
    "features": (600, ONE_TURN),
    "replication": (90, f"{ONE_TURN} --warm-up 1 --seconds 0.3 --pace 0.2 --touch-mib 64"),
    "replay": (220, "--short"),
    "replay-tuned": (90, "--short"),
    "replay-agent": (90, "--short"),
    "io-window": (90, ONE_TURN),
    "doctor": (600, ONE_TURN),
    "consumer-speed": (90, ONE_TURN),
    "many-consumers": (240, ""),
    "traffic": (180, ""),
    "zstd-states": (40, ONE_TURN),
    "seeks": (30, "--turns 1"),
    "overload": (90, "--rate 2 --sustained-seconds 1 --ramp 0.3 --backlog-mib 4 --producers 4"),
    "isolation": (240, "--seconds 3 --warm-seconds 0"),
    "frozen-election": (240, ""),
    "frozen-disk": (240, ""),
    "first-attach": (90, "--warm-seconds 0"),
    "cold-jvm": (60, "--turns 1"),
    "framework-memory": (600, ""),
    "overload-steps": (120, f"{ONE_TURN} --rate 2 --seconds 1 --ramp 0.3 --backlog-mib 4 --producers 4"),
    "overloaded-days": (150, "--out {scratch}"),
    "ordinary-days": (240, "--out {scratch}"),
}
# One seed takes the place of a step's range.
SEEDS = {"overloaded-days": "9", "ordinary-days": "27"}
DAILY = ("seeks",)
AS_ROOT = ("isolation", "frozen-election", "frozen-disk", "ordinary-days")


def case(name):
    marks = [pytest.mark.seconds(SHORT[name][0]), *[pytest.mark.full] * (name not in DAILY), *[pytest.mark.root] * (name in AS_ROOT)]
    return pytest.param(name, marks=marks)


@pytest.mark.jvm
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", [case(it) for it in steps.STEPS])
@one_at_a_time
def test_a_step_publishes_what_its_benchmark_has_measured(tmp_path, monkeypatch, name):
    """So few turns decide no gate, so the exit code is not checked."""
    root, step = copy_published(tmp_path), steps.STEPS[name]
    before, log = store.load(root), root / "target" / "figures" / f"{name}.log"
    script = re.sub(r"\d+-\d+", SEEDS[name], step.command) if name in SEEDS else step.command
    monkeypatch.setitem(steps.STEPS, name, step._replace(command=f"{script} {SHORT[name][1]}"))
    monkeypatch.setattr(sys, "argv", ["all.py", "--root", str(root), name])
    command.main()
    print(log.read_text(errors="replace"))
    after, recorded = store.load(root), figures.read(log.with_suffix(".jsonl"))
    assert [it for it in after if after[it] != before[it]] == [name]
    assert after[name]["figures"] == pytest.approx({it: recorded[it] for it in pages.published(name)}, abs=0.001)
    for page in ((root / it).read_text("utf-8") for it in pages.PAGES):
        assert page == pages.generate(page, after)
