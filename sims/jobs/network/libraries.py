"""Gives a simulated process the code of the checkout, or that of the previous release."""

from dataclasses import dataclass
from importlib import import_module
from typing import Any

from sims.harness.releases import import_release
from sims.nemesis.settings import OLD_RELEASE

_SIMULATION_VARIABLES = {"transport.network": "current_network", "process.logs": "error_hook"}
"""The context variables through which a coordinator finds the simulation, by module."""


@dataclass(frozen=True)
class Library:
    """One copy of the package. The classes of two copies are unrelated."""

    package: str

    @property
    def api(self) -> Any:
        return import_module(self.package)

    def module(self, name: str) -> Any:
        return import_module(f"{self.package}.{name}")

    def enter_simulation(self) -> None:
        """Make this copy use the calling task's simulated network."""
        for module, name in _SIMULATION_VARIABLES.items():
            getattr(self.module(module), name).set(getattr(CHECKOUT.module(module), name).get())


CHECKOUT = Library("gossipgroups")


def previous_release() -> Library:
    """Return the release that the checkout forms a cluster with. Raises `CommitUnavailable`."""
    return Library(import_release(OLD_RELEASE))
