"""What runs on each host: the built-in workload, or the user's function."""

import inspect
import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

import trio

from gossipgroups.api.coordinator import open_coordinator
from gossipgroups.cli.simulate.network import PORT
from gossipgroups.cli.simulate.scenario import GROUP, Scenario, node_name
from gossipgroups.errors import InvalidValue
from gossipgroups.introspection import inspect_callable
from gossipgroups.jobs.functions import run_shards
from gossipgroups.settings.parsing import quoted, suggestion
from gossipgroups.testing.backends import infer_backend
from gossipgroups.testing.network import SimulatedNetwork


async def workload(scenario: Scenario, host: str) -> None:
    """Join the group, and hold a share of the scenario's shards. A shard stops as soon as it is cancelled."""
    seeds = [f"{node_name(slot)}:{PORT}" for slot in range(scenario.seed_nodes)]
    async with open_coordinator(
        host, bind=f"0.0.0.0:{PORT}", seeds=seeds, config=scenario.config, start_alone=True
    ) as coordinator:
        await coordinator.join_group(GROUP, create=True, wait=False)
        if (job := scenario.job) is not None and job.shards is not None:
            await run_shards(
                coordinator, GROUP, job.shards, _hold, majority=job.majority, min_members=job.min_members
            )
        await trio.sleep_forever()


async def _hold(shard: int) -> None:
    await trio.sleep_forever()


@dataclass(frozen=True, slots=True)
class Program:
    """The user's function, by name, so that worker processes can import it too."""

    name: str
    """As MODULE:FUNCTION or FILE.py:FUNCTION."""
    backend: str | None = None
    sockets: bool = False
    """Whether its own TCP connections use the simulated network."""

    def load(self) -> tuple[Callable[[str], Any], str]:
        """Return a function of the host name, and its back end. Raises `InvalidValue`."""
        function = self._find()
        info, wrapped = inspect_callable(function, follow_wrapped=True), function
        with suppress(Exception):  # a proxy may have any attribute, or raise for it
            wrapped = inspect.unwrap(function)
        is_async = info.is_async
        backend = self.backend or (infer_backend(wrapped) if is_async else "threads")
        if is_async and backend == "threads":
            raise InvalidValue(f"{self.name} is async; use --backend trio or --backend asyncio")
        if not (is_async or inspect_callable(wrapped).is_async or backend == "threads"):
            raise InvalidValue(f"{self.name} is not async; name the async function, or use --backend threads")
        if self.sockets and backend == "threads":
            raise InvalidValue(
                f"cannot simulate the sockets of {self.name}, which is not async; omit --sockets"
            )
        # Prefer no argument, because that of `main(argv=None)` is not a host name.
        if not info.mismatch():
            return lambda host: function(), backend
        if not info.mismatch("host"):
            return function, backend
        raise InvalidValue(f"{self.name} must take no argument, or only the host name")

    def _find(self) -> Callable[..., Any]:
        source, _, name = self.name.rpartition(":")
        if not source or not name:
            raise InvalidValue(
                f"expected MODULE:FUNCTION or FILE.py:FUNCTION, got {quoted(self.name)}; put a script's "
                "top-level code in a function"
            )
        folder, module = (Path(source).parent, Path(source).stem) if source.endswith(".py") else (".", source)
        if os.path.abspath(folder) not in sys.path:
            sys.path.insert(0, os.path.abspath(folder))
        try:
            with (
                SimulatedNetwork()
            ):  # a module that starts its coordinator on import must not reach a cluster
                found = import_module(module)
        except (Exception, SystemExit) as error:
            frames = traceback.extract_tb(error.__traceback__)
            places = [
                f" ({frame.filename}, line {frame.lineno})" for frame in frames if frame.name == "<module>"
            ]
            raise InvalidValue(
                f"cannot import {quoted(source)}: {type(error).__name__}: {error}{''.join(places[-1:])}"
            ) from None
        function: Callable[..., Any] | None = getattr(found, name, None)
        if not callable(function):
            raise InvalidValue(
                f"{quoted(source)} has no function {quoted(name)}{suggestion(name, dir(found))}"
            )
        return function
