"""The manual names each assumption by which the search excuses an overlap."""

from pathlib import Path

import pytest

from sims.jobs.network.guarantee import ASSUMPTIONS

GUIDE = Path(__file__).parents[2] / "docs" / "jobs.md"


@pytest.mark.parametrize("name", ASSUMPTIONS)
def test_section_on_safety_names_the_assumption(name):
    section = GUIDE.read_text("utf-8").partition("\n## Safety\n")[2].partition("\n## ")[0]
    assert name in " ".join(section.lower().split())
