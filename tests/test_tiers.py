"""The tables of `tests/tiers.py` name paths that exist, and give the marks that they promise."""

from pathlib import Path

import pytest

from tests import tiers

ROOT = Path(__file__).parents[1]


def test_every_listed_path_exists():
    listed = [*tiers.MARKS_BY_PREFIX, *tiers.SMOKE_TESTS]
    listed += [path for paths in tiers.CI_LISTS.values() for path in paths]
    assert [path for path in listed if not (ROOT / path).exists()] == []


@pytest.mark.parametrize(
    ("node_id", "marks"),
    [
        ("tests/protocol/test_idle.py::test", set()),
        ("tests/sims/test_nemesis.py::test", {"long"}),
        ("tests/sims/experiments/test_swim.py::test", {"long", "harness"}),
        ("tests/docs/test_pages.py::test[README.md:8]", set()),
        ("tests/docs/test_pages.py::test[docs/jobs.md:8]", {"long"}),
    ],
)
def test_path_gives_marks(node_id, marks):
    assert tiers.marks_by_path(node_id) == marks


def test_only_deferred_cases_are_marked():
    cases = tiers.defer([1, 2, (3, 4)], to="extended", keep=[2])
    assert [(case.values, [mark.name for mark in case.marks]) for case in cases] == [
        ((1,), ["extended"]),
        ((2,), []),
        ((3, 4), ["extended"]),
    ]
