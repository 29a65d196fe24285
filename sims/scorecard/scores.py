"""The file format of saved runs and baselines."""

import json
from collections.abc import Iterable
from math import isfinite
from pathlib import Path

from sims.scorecard.figures import QUANTILES, TOLERANCES

BASELINES = Path(__file__).with_name("baselines")

Scores = dict[str, dict[str, list[float]]]
"""The value of each play, by row and figure. A row is named "CLUSTER SITUATION"."""


def cluster_of(row: str) -> str:
    return row.partition(" ")[0]


def save_scores(scores: Scores, path: Path) -> None:
    """Write JSON with one line per row, so that a diff shows which rows were recorded again."""
    lines = (f"{json.dumps(row)}: {json.dumps(scores[row], separators=(',', ':'))}" for row in scores)
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


def load_scores(path: Path) -> Scores:
    """Read a saved run. Raises `ValueError` if it is malformed."""
    try:
        scores: Scores = json.loads(path.read_text("utf-8"))
        samples = [figures[figure] for figures in scores.values() for figure in TOLERANCES]
        samples += [
            figures[figure] for figures in scores.values() for figure in QUANTILES if figure in figures
        ]
        if not samples or not all(len(values) > 0 and all(map(isfinite, values)) for values in samples):
            raise ValueError("expected rows with a list of numbers per figure")
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"cannot load {path}: {error!r}; use a file that --save wrote") from None
    return scores


def load_baselines() -> dict[str, Scores]:
    """Return the stored baselines by release, the oldest first."""
    paths = sorted(BASELINES.glob("*.json"), key=lambda path: _release_order(path.stem))
    return {path.stem: load_scores(path) for path in paths}


def newest_release(baselines: Iterable[str]) -> str:
    """Return the highest version among the names."""
    return max(baselines, key=_release_order)


def _release_order(name: str) -> list[int]:
    """Sort 0.10.0 after 0.9.0. A name that is no version comes first."""
    return [int(part) for part in name.split(".") if part.isdecimal()]
