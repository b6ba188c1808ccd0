"""The README and the page of performance show exactly the figures of bench/figures.json, and one command measures those in two hours."""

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


def test_the_steps_measure_exactly_what_the_pages_show():
    assert {name for it in TEXTS.values() for _, name, _ in pages.MARKED.findall(it)} == {*pages.BLOCKS, pages.SOURCES}
    assert {step for it in pages.BLOCKS.values() for step, _, _ in pages.FIGURE.findall(it)} == set(steps.STEPS)
    assert {name: set(it["figures"]) for name, it in ENTRIES.items()} == {name: pages.published(name) for name in steps.STEPS}
    assert [it.command for it in steps.STEPS.values() if not (ROOT / "bench" / it.command.split()[0]).is_file()] == []


def test_the_figures_take_at_most_two_hours_to_measure():
    assert sum(it.minutes for it in steps.STEPS.values()) <= 120
