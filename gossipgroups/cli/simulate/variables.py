"""Passes a scenario's settings to the simulated program, in the variables that a deployment would set."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.scenario import Scenario
from gossipgroups.settings.environment import VARIABLES
from gossipgroups.settings.parsing import FOREVER

Variables = Mapping[str, str | None]
"""Changes to the environment. `None` unsets a variable."""


def for_program(scenario: Scenario) -> Variables:
    """Return a variable for each setting that the user has stated. The shell's other variables apply too."""
    variables = {}
    for name in scenario.stated:
        value = scenario.preset if name == "preset" else getattr(scenario.config, name)
        variables[VARIABLES[name]] = FOREVER if value is None else str(value)
    return variables


def for_workload() -> Variables:
    """Unset all variables, because the scenario and the seed alone determine a run without a program."""
    return dict.fromkeys(name for name in os.environ if name.startswith("GOSSIPGROUPS_"))


def has_refused_preset(result: Result) -> bool:
    """Return whether the program passes a `Config`, which cannot be combined with a preset."""
    return any(f"{VARIABLES['preset']} would be ignored" in raised.text for raised in result.exceptions)


@contextmanager
def applied(variables: Variables) -> Iterator[None]:
    """Change the environment for the duration of the block."""
    previous = {name: os.environ.get(name) for name in variables}
    _update(variables)
    try:
        yield
    finally:
        _update(previous)


def _update(variables: Variables) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
