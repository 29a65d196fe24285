"""Holds the manual to its budgets, so that a part at its limit must lose a paragraph to gain one."""

import pytest

from tests.support.manual import ROOT

DOCS = ROOT / "docs"
REFERENCE = set(DOCS.glob("api*.md"))
PARTS = {
    "README": ({ROOT / "README.md"}, 1_250),
    "user pages": ({ROOT / "README.md", *DOCS.glob("*.md")} - REFERENCE, 42_000),
    "reference": (REFERENCE, 20_000),
    "results": (set(DOCS.glob("results/*.md")), 14_000),
}


@pytest.mark.parametrize(("pages", "budget"), PARTS.values(), ids=PARTS)
def test_part_of_the_manual_keeps_to_its_budget_of_words(pages, budget):
    words = sum(len(page.read_text("utf-8").split()) for page in pages)
    assert 0 < words <= budget, "remove a paragraph, as CONTRIBUTING.md#documentation describes"
