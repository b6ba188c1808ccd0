"""The README and the page of performance show exactly the figures of bench/figures.json, and the README's fit in a release's three hours."""

import re

import pytest

from benchmarks.scripts import load
from weirtest.brokers import ROOT

pages, steps, store = map(load, ("published.pages", "published.steps", "published.store"))
ENTRIES = store.load(ROOT)
TEXTS = {it: (ROOT / it).read_text("utf-8") for it in pages.PAGES}


@pytest.mark.parametrize("page", pages.PAGES)
def test_the_tables_are_those_of_the_stored_figures(page):
    assert TEXTS[page] == pages.generate(TEXTS[page], ENTRIES), "edit bench/published/tables.md instead, and run bench/all.py --tables"


@pytest.mark.parametrize("page", pages.PAGES)
def test_an_edited_page_and_an_edited_figure_are_both_a_difference(page):
    edited = re.sub(r"(?m)^\| idle \| ", r"\g<0>1", TEXTS[page])
    assert edited != pages.generate(edited, ENTRIES) == TEXTS[page]
    entries = store.load(ROOT)
    entries["attack"]["figures"]["idle, MiB"] += 1
    assert pages.generate(TEXTS[page], entries) != TEXTS[page]


def test_no_result_is_typed_beside_the_generated_ones():
    readme, performance = (pages.MARKED.sub("", it) for it in TEXTS.values())
    results = readme.partition("\n## Results\n")[2].partition("\n## ")[0]
    assert results and re.findall(r"(?m)^\|.*|.*\d ×.*", results + performance) == []


def test_the_pages_show_exactly_what_is_measured():
    assert {name for it in TEXTS.values() for _, name, _ in pages.MARKED.findall(it)} == {*pages.BLOCKS, pages.SOURCES}
    assert {step for it in pages.BLOCKS.values() for step, _, _ in pages.FIGURE.findall(it)} == set(steps.STEPS)
    assert {name: set(it["figures"]) for name, it in ENTRIES.items()} == {name: pages.published(name) for name in steps.STEPS}
    assert [it.command for it in steps.STEPS.values() if not (ROOT / "bench" / it.command.split()[0]).is_file()] == []


def test_weir_is_worse_in_each_row_of_that_section():
    """The second column is weir's, and the third is the peer's. More is better only in a rate."""
    section = TEXTS["docs/reference/performance.md"].partition("\n## Where weir is worse\n")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| ([^|]+) \| [a-z ]*([\d.,]+)([^|]*)\| [a-z ]*([\d.,]+)", section)
    assert len(rows) == len(re.findall(r"(?m)^\| ", section)) - section.count("\n|---") > 0
    for case, ours, unit, theirs in rows:
        excess = float(ours.replace(",", "")) - float(theirs.replace(",", ""))
        is_rate = "/s" in unit or re.match("their rate|records per", case)
        assert excess < 0 if is_rate else excess > 0, f"move this row to another block of bench/published/tables.md: {case}"


@pytest.mark.parametrize("name", steps.STEPS)
def test_a_figure_of_another_release_is_shown_with_its_version(name):
    entries = store.load(ROOT)
    entries[name]["build"]["version"] = "9.8.7"
    sources = pages.generate(TEXTS["docs/reference/performance.md"], entries).partition("\n## Builds and machines\n")[2]
    assert re.search(rf"build of 9\.8\.7 on .* for: {re.escape(steps.STEPS[name].subject)}\.\n", sources)


def test_a_subject_with_figures_of_two_builds_is_named_with_both():
    entries = store.load(ROOT)
    entries["replication"]["build"]["version"] = "9.8.7"
    lines = pages.sources({"end-to-end", "run", "replication"}, entries).splitlines()
    assert [it.endswith(f"for: {steps.STEPS['run'].subject}.") for it in lines] == [True, True]


def test_the_demo_quotes_the_stored_figures_of_kafka():
    source, figures = (ROOT / "weir/src/demo/report.rs").read_text("utf-8"), ENTRIES["attack-tuned"]["figures"]
    quoted = re.search(r'const KAFKA: [^=]*= \[[^]]*"peak ([\d,]+) MiB",\s*"(\d+) of 80 acknowledged"', source)
    stored = [pages.formatted(figures[f"large-batch, {it}"], None) for it in ("peak MiB", "acknowledged")]
    assert quoted and list(quoted.groups()) == stored, "copy the figures into KAFKA in weir/src/demo/report.rs"


def test_the_figures_of_the_readme_take_at_most_three_hours_to_measure():
    assert sum(steps.STEPS[it].minutes for it in pages.steps_of(TEXTS[pages.README])) <= 180
