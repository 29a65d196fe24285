"""Experiments. Each module defines an `EXPERIMENT` and runs as `python -m sims.experiments.NAME`.

`python -m sims.experiments` runs several, or all.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sims.experiments.experiment import Experiment

NAMES = (
    "swim",
    "lifeguard",
    "rapid",
    "convergence",
    "churn",
    "floods",
    "deployment",
    "large_job",
    "rollout",
    "periodic",
    "updates",
    "detection",
    "partition",
    "ablation",
)
"""All experiments, in the order of the report."""


def load(name: str) -> Experiment:
    """Import and return the named experiment."""
    experiment: Experiment = import_module(f"sims.experiments.{name}").EXPERIMENT
    return experiment
