"""The cheap part of `released_samples.py`, and that it notices a break. The gate runs all samples."""

import shutil
from textwrap import dedent

import pytest

from sims.scorecard.archive import ROOT
from tests.compat.breaks import BREAKS, Break, missing_steps
from tests.compat.released_samples import collect, covers, prepare, run, surprises, without_internals
from tests.support.releases import LAST_RELEASE, Release

CHEAP = "tests/docs/test_readme.py", "tests/docs/test_calling.py", "tests/docs/test_jobs.py"
"""The drivers of the README, and of the first programs with calls and jobs."""


@pytest.fixture
def folder(tmp_path_factory):
    Release.from_git(LAST_RELEASE)  # skips the test in a shallow clone
    return tmp_path_factory.mktemp("released")


def test_first_programs_of_the_last_release_work(folder):
    prepare(folder)
    outcomes = run(folder, *CHEAP)
    assert {test.partition("::")[0] for test in outcomes} == set(CHEAP)
    assert surprises(outcomes, BREAKS) == []


def test_all_drivers_import_and_listed_samples_exist(folder):
    prepare(folder)
    ids, broken_drivers = collect(folder)
    assert surprises(dict.fromkeys(broken_drivers, False), BREAKS) == []
    listed = [sample for each in BREAKS for sample in each.samples]
    assert [sample for sample in listed if not any(covers(sample, id) for id in ids + broken_drivers)] == []


def test_sample_that_runs_but_prints_something_else_fails(folder, tmp_path):
    driver = "tests/docs/test_calling.py"
    assert not any(sample.startswith(driver) for each in BREAKS for sample in each.samples), "plant elsewhere"
    library = shutil.copytree(ROOT / "gossipgroups", tmp_path / "gossipgroups")
    with (library / "__init__.py").open("a", encoding="utf-8") as file:
        file.write("print('a planted line')\n")
    prepare(folder, library)
    [line] = surprises(run(folder, driver), ())
    assert line.startswith(f"{driver}::test_")
    assert " fails; " in line


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        ((), ["a.py::test[1] fails"]),
        (("a.py::test[1]",), []),
        (("a.py::test",), ["a.py::test[2] passes"]),
        (("a.py::test[2]",), ["a.py::test[1] fails", "a.py::test[2] passes"]),
        (("a.py",), ["a.py::test[2] passes", "a.py::test_more passes"]),
    ],
)
def test_exactly_the_listed_samples_must_fail(listed, expected):
    outcomes = {"a.py::test[1]": False, "a.py::test[2]": True, "a.py::test_more": True}
    lines = surprises(outcomes, [Break("Do this.", samples=listed)])
    assert [line.partition(";")[0] for line in lines] == expected


def test_every_break_has_its_upgrade_step():
    assert missing_steps(BREAKS, (ROOT / "CHANGELOG.md").read_text("utf-8"), LAST_RELEASE) == []
    assert [each.step for each in BREAKS if not (each.samples or each.names)] == []


def test_step_counts_only_under_upgrading_of_a_later_release():
    changelog = dedent("""
        ## Unreleased
        ### Upgrading
        - Set a
          key.
        ### Changed
        - Rename it.
        ## 0.2.0 (commit `abc`)
        ### Upgrading
        - Restart it.
    """)
    breaks = [Break(step) for step in ("Set a key.", "Rename it.", "Restart it.", "")]
    assert missing_steps(breaks, changelog, "abc") == ["Rename it.", "Restart it.", ""]


def test_driver_loses_only_what_needs_an_internal_name():
    source = dedent("""
        from gossipgroups.testing import Wait
        from gossipgroups.settings.url import parse_url
        SEEDS = parse_url("gossip://a").seeds
        @mark
        def test_seeds():
            assert SEEDS
        def test_lazily():
            import sims.schedules
        def test_wait():
            assert Wait(1)
    """)
    kept = [line for line in without_internals(source).splitlines() if line]
    assert kept == ["from gossipgroups.testing import Wait", "def test_wait():", "    assert Wait(1)"]
