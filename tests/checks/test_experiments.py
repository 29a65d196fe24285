"""The large experiments run only if the scorecard's large rows move, and others resume only if they can."""

import json
import platform

import pytest

from checks import experiments
from checks.task import RESULTS, SCORES
from sims.experiments.journal import CASES
from sims.scorecard.scores import load_baselines, newest_release, save_scores
from tests.checks.support import write

pytestmark = pytest.mark.usefixtures("checkout")

BASELINES = load_baselines()
NEWEST = newest_release(BASELINES)


def experiments_to_run(scores, measured=NEWEST):
    names = ("deployment", "large_job")
    section = "<!-- tables: {} -->\n\ngossipgroups {}, commit 1234, 4 cases.\n<!-- end -->\n"
    write(experiments.APPENDIX, "".join(section.format(name, measured) for name in names))
    write(SCORES)
    save_scores(scores, SCORES)
    return [name for name in names if experiments.reason_to_skip(name) is None]


def with_traffic(cluster, factor):
    return {
        row: figures | {"bytes": [factor * size for size in figures["bytes"]]}
        if row.startswith(f"{cluster} ")
        else figures
        for row, figures in BASELINES[NEWEST].items()
    }


@pytest.mark.parametrize(
    ("cluster", "factor", "expected"),
    [
        ("lan64", 1.01, []),
        ("lan3", 3, []),
        ("lan64", 3, ["deployment", "large_job"]),
        ("lan64", 1 / 3, ["deployment", "large_job"]),
        ("job16", 3, ["large_job"]),
    ],
)
def test_large_experiments_run_if_a_large_row_moves(cluster, factor, expected):
    assert experiments_to_run(with_traffic(cluster, factor)) == expected


def test_rows_are_compared_with_the_release_that_was_last_measured():
    assert experiments_to_run(BASELINES[NEWEST], measured="0.4.0") == ["deployment", "large_job"]
    assert experiments_to_run(BASELINES[NEWEST], measured="99.0.0") == []


def test_large_experiments_run_if_a_large_row_is_missing():
    scores = {row: figures for row, figures in BASELINES[NEWEST].items() if not row.startswith("lan64 ")}
    assert experiments_to_run(scores) == ["deployment", "large_job"]


@pytest.mark.parametrize(
    ("recorded", "current", "python", "expected"),
    [
        ("abc", "abc", platform.python_version(), "--resume"),
        ("abc", "def", platform.python_version(), ""),
        ("abc-dirty", "abc-dirty", platform.python_version(), ""),
        ("abc", "abc", "3.0.0", ""),
    ],
    ids=["same code", "other commit", "uncommitted changes", "other Python"],
)
def test_experiment_resumes_only_its_own_journal(monkeypatch, recorded, current, python, expected):
    monkeypatch.setattr(experiments, "current_commit", lambda: current)
    assert experiments.resume_option("swim") == ""
    write(RESULTS / "swim" / CASES, json.dumps({"commit": recorded, "python": python}) + "\n")
    assert experiments.resume_option("swim") == expected
