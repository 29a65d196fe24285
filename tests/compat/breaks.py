"""What the checkout breaks on purpose of the last release's samples and API. Empty it after a release.

A failing check prints the id or name to list here:

    BREAKS = (
        Break(
            step="If your nodes run without a key, set `GOSSIPGROUPS_KEYS=plain`.",
            samples=("tests/docs/test_pages.py::test_python_blocks_run[docs/jobs.md:88]",),
        ),
    )

An entry fails if its step is missing from the changelog, or if what it lists works again or does not exist.
"""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Break:
    """One deliberate change."""

    step: str
    """A sentence of the changelog's *Upgrading* section, word for word. Line breaks do not matter."""
    samples: tuple[str, ...] = ()
    """Ids of the release's tests that run the broken samples.

    An id without parameters, or a file, stands for all its tests, each of which must then fail.
    """
    names: tuple[str, ...] = ()
    """Names as `test_released_api.py` reports them, such as `"Coordinator.settle(group_id)"`."""


BREAKS: tuple[Break, ...] = ()


def missing_steps(breaks, changelog, last_release):
    """Return the steps that no *Upgrading* section above the heading of that commit has."""
    heading = re.search(rf"^## .*{last_release}", changelog, re.M)
    assert heading, f"no heading of the changelog names {last_release}; add the commit to its release's"
    sections = re.findall(r"^### Upgrading\n(.*?)(?=^#{1,3} |\Z)", changelog[: heading.start()], re.M | re.S)
    text = " ".join("".join(sections).split())
    steps = [" ".join(each.step.split()) for each in breaks]
    return [step for step in steps if not step or step not in text]
