"""The written reasons for which a figure may be worse than in a release."""

import tomllib
from collections.abc import Mapping
from math import isfinite
from pathlib import Path
from typing import NamedTuple

from sims.scorecard.scores import BASELINES, Scores

REASONS = BASELINES / "reasons.toml"


class Subject(NamedTuple):
    """One figure of a baseline."""

    release: str
    row: str
    figure: str


class Reason(NamedTuple):
    ceiling: float
    """The worst mean that the reason excuses: for `converged` the lowest, and for a quantile the median."""
    why: str


def load_reasons(baselines: Mapping[str, Scores], path: Path = REASONS) -> dict[Subject, Reason]:
    """Read the reasons. Raises `ValueError` if one is incomplete, repeated or about no stored figure."""
    try:
        document = tomllib.loads(path.read_text("utf-8"))
        if unknown := document.keys() - {"reason"}:
            raise ValueError(f"unknown key {min(unknown)!r}; start each entry with [[reason]]")
        reasons = {}
        for subject, reason in map(_parse, document.get("reason", [])):
            if subject.figure not in baselines.get(subject.release, {}).get(subject.row, {}):
                raise ValueError(f"no baseline has {tuple(subject)}; correct or remove that reason")
            if subject in reasons:
                raise ValueError(f"{tuple(subject)} has two reasons; merge them")
            reasons[subject] = reason
    except ValueError as error:
        raise ValueError(f"cannot load {path}: {error}") from None
    return reasons


def _parse(entry: object) -> tuple[Subject, Reason]:
    match entry:
        case {
            "release": str(release),
            "row": str(row),
            "figure": str(figure),
            "ceiling": int() | float() as ceiling,
            "why": str(why),
        } if isfinite(ceiling) and why.strip():
            return Subject(release, row, figure), Reason(ceiling, " ".join(why.split()))
    raise ValueError(
        f"{entry} is incomplete; give release, row, figure and why as text, and a finite ceiling"
    )
