"""Plays this checkout's situations with the library of another commit, in a child process."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import gossipgroups
from gossipgroups.testing.sweep import Where
from sims.scorecard.archive import ROOT, extract
from sims.scorecard.play import Case, play_cases
from sims.scorecard.scores import Scores


def play_commit(commit: str, cases: Sequence[Case], jobs: int = 1, *, verbose: bool = False) -> Scores:
    """Like `play_cases`. Raises `CommitUnavailable`, or `ChildProcessError` if the commit cannot play."""
    with TemporaryDirectory() as folder:
        extract(commit, Path(folder), "gossipgroups")
        child = subprocess.run(
            # Without -P, the library in the current directory would come first.
            [sys.executable, "-P", "-c", f"from {__name__} import _run_child; _run_child()"],
            env=os.environ | {"PYTHONPATH": os.pathsep.join([folder, str(ROOT)])},
            input=json.dumps([folder, cases, jobs, verbose]).encode(),
            stdout=subprocess.PIPE,
            check=False,
        )
    if child.returncode:
        raise ChildProcessError(
            f"cannot play commit {commit}: see the error above; it must be 0.7.0 or later"
        )
    scores: Scores = json.loads(child.stdout)
    return scores


def _run_child() -> None:
    folder, cases, jobs, verbose = json.load(sys.stdin)
    if not Path(gossipgroups.__file__).is_relative_to(folder):
        sys.exit(f"cannot import the library from {folder}: {gossipgroups.__file__} hides it; uninstall that")
    json.dump(play_cases([Case(*case) for case in cases], Where(jobs), verbose=verbose), sys.stdout)
