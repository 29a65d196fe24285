"""Which of the project's tasks a change outdates. Their commands are replaced, so none of them runs."""

from dataclasses import replace
from fnmatch import filter as matching

import pytest

from checks.tasks import TASKS
from sims.experiments import NAMES
from tests.checks.support import ROOT, enter_new_checkout, invoke, outdated, write

HARMLESS = [
    replace(task, command="true", needs_root=False, programs=(), reason_to_skip=None, extra_arguments=None)
    for task in TASKS
]
ALL = {task.name for task in TASKS}
EXPERIMENTS = set(matching(ALL, "experiment-*"))
OF_EVERY_PAGE = {"lint", "docs-site", "docs-tests"}
OF_SINGLE_PAGES = {"docs-servers", "docs-sdks", "docs-networks"}
REQUIRED = [
    "fresh_clone ci ",
    "fresh_clone readme ",
    *(f"-e {name} " for name in ("extended", "harness", "oldest", "macos-sockets", "compiled", "wheels")),
    *(f"-e {name} " for name in ("py312", "py314", "py315", "green-py313", "green-oldest")),
    *(f"-e {name} " for name in ("released-py311", "released-py315", "postgresql", "openstack")),
    *(f"-e {name} " for name in ("tests", "long", "sdks", "peers")),
    "GOSSIPGROUPS_SEED_SHIFT=$SEED ",
    "GOSSIPGROUPS_RESTARTS=10 GOSSIPGROUPS_OUTAGES=10 ",
    "-e kubernetes -- --rollouts 5 ",
    "sims.scorecard --rounds 6 ",
    "sims.jobs $SEED 1000 \n",
    "sims.jobs $SEED 1000 --majority ",
    *(f"sims.jobs $SEED 1000 --{mode} \n" for mode in ("share", "fleet", "requests")),
    *(f"sims.jobs $SEED 1000 --{mode} --majority " for mode in ("share", "fleet")),
    "GOSSIPGROUPS_JOB_SCHEDULES=1000 ",
    "GOSSIPGROUPS_DIRECTORIES=250 ",
    "GOSSIPGROUPS_CALL_SCHEDULES=200 ",
    "sims.repair --search 400 ",
    "sims.repair --markdown ",
    "tests/protocol/test_key_states.py ",
    "tests.calling.rules.grid --held-out ",
    "sims.calling --markdown ",
    *(f"sims.nemesis run --histories {series}" for series in ("30 ", "10 --mixed ", "3 --graceful ")),
    "sims.nemesis plant ",
    *(f"sims.experiments.{name} " for name in NAMES),
]
"""Parts of the commands that a change to the protocol must run before a release."""


@pytest.fixture(scope="module")
def after_change(tmp_path_factory):
    """Return a function that lists the outdated tasks while one file differs from a passing checkout."""
    with enter_new_checkout(tmp_path_factory.mktemp("checkout")) as checkout:
        write("gossipgroups/config.py")
        assert invoke(HARMLESS).exit_code == 0
        assert outdated(HARMLESS) == set()

        def after_change(path):
            assert (ROOT / path).is_file()
            write(path)
            try:
                return outdated(HARMLESS)
            finally:
                (checkout / path).unlink()

        yield after_change


@pytest.mark.parametrize(
    ("page", "own_checks"),
    [
        ("docs/jobs.md", set()),
        ("docs/results.md", set()),
        ("CHANGELOG.md", set()),
        ("sims/experiments/README.md", set()),
        ("docs/servers.md", {"docs-servers"}),
        ("README.md", {"docs-sdks"}),
    ],
)
def test_page_outdates_only_the_checks_of_the_docs(after_change, page, own_checks):
    assert after_change(page) == OF_EVERY_PAGE | own_checks


@pytest.mark.parametrize("path", ["gossipgroups/calling/health.py", "tests/calling/test_schedules.py"])
def test_calling_outdates_no_experiment_of_the_protocol(after_change, path):
    names = after_change(path)
    assert {"ci", "extended", "sdks", "search-calls", "calling-grid", "harness-calling"} <= names
    assert ("benchmark-calling" in names) == path.startswith("gossipgroups/")
    assert names.isdisjoint({*EXPERIMENTS, "scorecard", "harness", "kubernetes", "benchmark-peers"})
    assert matching(names, "search-*") == ["search-calls"]
    assert matching(names, "histories-*") == []


def test_protocol_outdates_every_task_that_runs_the_library(after_change):
    names = after_change("gossipgroups/protocol/swim/detector.py")
    assert names == ALL - OF_SINGLE_PAGES - {"tables"}
    commands = "\n".join(task.command + " " for task in TASKS if task.name in names)
    assert [part for part in REQUIRED if part not in commands] == []


def test_jobs_outdate_everything_but_the_simulations_that_start_none(after_change):
    with_jobs = {"experiment-rollout", "experiment-ablation", "experiment-large_job"}
    without_jobs = (EXPERIMENTS - with_jobs) | {"search-repairs"}
    names = after_change("gossipgroups/jobs/rules/claimant.py")
    assert names == ALL - OF_SINGLE_PAGES - {"tables"} - without_jobs


def test_job_search_outdates_no_experiment(after_change):
    names = after_change("sims/jobs/plain/measures.py")
    assert set(matching(ALL, "search-jobs-*")) <= names
    assert names.isdisjoint(EXPERIMENTS)


def test_new_baseline_outdates_no_measurement_but_the_scorecard(after_change):
    names = after_change("sims/scorecard/baselines/0.9.0.json")
    assert "scorecard" in names
    assert names.isdisjoint([*EXPERIMENTS, *matching(ALL, "histories-*"), *matching(ALL, "benchmark-*")])
