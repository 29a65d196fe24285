"""Reads the scorecard's earlier baselines from git, as figures with real regressions."""

import subprocess
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.scorecard.archive import ROOT, extract
from sims.scorecard.scores import BASELINES, load_scores
from tests.support.releases import LAST_RELEASE, Release


@cache
def retired(name):
    """Return a baseline as it was before its removal. Those of 0.5.0 and 0.8.0 have regressions."""
    Release.from_git(LAST_RELEASE)  # skips without git history
    path = (BASELINES / f"{name}.json").relative_to(ROOT).as_posix()
    command = ["git", "log", "-1", "--format=%H", "--diff-filter=D", "--", path]
    removal = subprocess.check_output(command, cwd=ROOT, encoding="utf-8").strip()
    with TemporaryDirectory() as scratch:
        extract(f"{removal}^", Path(scratch), path)
        return load_scores(Path(scratch, path))
