"""The manual stays short enough to read."""

from weirtest.brokers import ROOT
from weirtest.kit import check

MAX_WORDS = 50_000
GENERATED = {ROOT / "docs" / "reference" / name for name in ("properties.md", "metrics.md")}


def test_the_manual_has_at_most_50000_words(test):
    pages = {ROOT / "README.md", *(ROOT / "docs").rglob("*.md")} - GENERATED
    check(len(pages) > 30, "too few pages were found:", len(pages))
    words = sum(len(page.read_text("utf-8").split()) for page in pages)
    check(words <= MAX_WORDS, f"the manual has {words:,} words (limit: {MAX_WORDS:,}): remove repetition, or move internals into doc comments")
    test.prove(f"the README and docs/ have {words:,} words without the generated pages")
