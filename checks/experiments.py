"""Decides whether a large experiment must be repeated, and whether an interrupted one can resume."""

from __future__ import annotations

import platform
import re
from pathlib import Path

from checks.task import RESULTS, SCORES
from sims.experiments.experiment import current_commit
from sims.experiments.journal import CASES, read_header, why_unverifiable
from sims.scorecard.clusters import CLUSTERS
from sims.scorecard.scores import Scores, cluster_of, load_baselines, load_scores, newest_release
from sims.scorecard.verdicts import find_differences

APPENDIX = Path("docs/results.md")
LARGE_CLUSTER = 16
"""The number of nodes from which a cluster of the scorecard counts as large."""


def reason_to_skip(experiment: str) -> str | None:
    """Return a reason unless a figure of the scorecard's large clusters is significantly better or worse.

    The comparison is with the release that the appendix shows for this experiment, so that small changes
    cannot add up over several releases.
    """
    baselines = load_baselines()
    release = _measured_release(experiment)
    if release is None or not SCORES.exists():
        return None
    if release not in baselines:  # it is the one being prepared
        release = newest_release(baselines)
    old, new = (_large_rows(scores, experiment) for scores in (baselines[release], load_scores(SCORES)))
    if old.keys() != new.keys() or any(find_differences(new, {release: old}, {})):
        return None
    return f"the scorecard's {len(new)} large rows have not moved since {release}"


def resume_option(experiment: str) -> str:
    """Return `--resume` if this code has left a journal. The experiment would refuse any other."""
    header = read_header(RESULTS / experiment / CASES)
    commit = current_commit()
    is_same_code = header.get("commit") == commit and why_unverifiable(commit) is None
    return "--resume" if is_same_code and header.get("python") == platform.python_version() else ""


def _measured_release(experiment: str) -> str | None:
    _, _, rest = APPENDIX.read_text("utf-8").partition(f"<!-- tables: {experiment} -->")
    section, _, _ = rest.partition("<!-- end -->")
    match = re.search(r"^gossipgroups ([^\s,]+),", section, re.MULTILINE)
    return match[1] if match else None


def _large_rows(scores: Scores, experiment: str) -> Scores:
    """Clusters with a job count only for the experiment that has one."""
    clusters = {
        name
        for name, cluster in CLUSTERS.items()
        if cluster.setup.size >= LARGE_CLUSTER and (experiment == "large_job" or not cluster.setup.has_job)
    }
    return {row: figures for row, figures in scores.items() if cluster_of(row) in clusters}
