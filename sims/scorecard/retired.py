"""Reads a baseline that the checkout no longer keeps from git, so that `--against` can still name it."""

from __future__ import annotations

import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.scorecard.archive import ROOT, extract
from sims.scorecard.reasons import REASONS, Reason, Subject, load_reasons
from sims.scorecard.scores import BASELINES, Scores, load_scores

_FOLDER = BASELINES.relative_to(ROOT)


def load_retired(name: str) -> tuple[Scores, dict[Subject, Reason]] | None:
    """Return a baseline and its reasons as they were before its removal, or `None` if git knows of none."""
    removal = _find_removal(_FOLDER / f"{name}.json")
    if removal is None:
        return None
    with TemporaryDirectory() as scratch:
        extract(f"{removal}^", Path(scratch), _FOLDER.as_posix())
        folder = Path(scratch, _FOLDER)
        baselines = {path.stem: load_scores(path) for path in folder.glob("*.json")}
        reasons = load_reasons(baselines, folder / REASONS.name)
    return baselines[name], {subject: reasons[subject] for subject in reasons if subject.release == name}


def _find_removal(path: Path) -> str | None:
    """Return the last commit that deleted a file."""
    command = ["git", "--literal-pathspecs", "log", "-1", "--format=%H", "--diff-filter=D", "--", str(path)]
    try:
        log = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=False)
    except FileNotFoundError:
        return None
    return log.stdout.strip() or None
