"""Schedules of faults: what happens to the hosts of a cluster, as a value that prints as its code.

`gossipgroups.testing.strategies` lets hypothesis look for a schedule that breaks a program.
"""

from __future__ import annotations

import logging
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

import trio

from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue, first_exception
from gossipgroups.plan.bounds import rest_seconds
from gossipgroups.testing.cluster import CallbackErrors, Check, Cluster, Program
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.steps import Step, Wait


@dataclass(frozen=True)
class Schedule:
    """Steps that happen to these hosts, in order. `seed` decides everything that is random."""

    hosts: tuple[str, ...]
    steps: tuple[Step, ...] = ()
    seed: int = 0

    def play(
        self,
        program: Program,
        *,
        always: Check | None = None,
        after_calm: Check | None = None,
        within: float | None = None,
        backend: Literal["trio", "asyncio"] = "trio",
    ) -> None:
        """Run a program on all hosts in virtual time, and let the steps happen to it.

        `program` is an async function. It gets the name of its host, and is called anew at each start. At the
        end, all faults end, but hosts whose program has ended stay down.

        - `always` is called every 0.1 s from the first step on, and must always hold.
        - `after_calm` must come to hold within `within` seconds after the faults have ended. By default, that
          is the longest time in which coordinators with `Config.lan()` may need to find each other again.
        - `backend`: what the program is written for.

        Both checks get the hosts whose program runs. A check holds unless it raises `AssertionError` or
        returns a false value other than `None`.

        Raises what a check, the program or a callback raises, with a note of what has happened when.
        """
        if backend not in ("trio", "asyncio"):
            raise InvalidValue(f"backend {backend!r}: choose 'trio' or 'asyncio'")
        # Here, as it imports pytest, and simulations import this module without playing schedules.
        from trio.testing import MockClock  # noqa: PLC0415

        if within is None:
            within = rest_seconds(Config.lan(), len(self.hosts))
        _order_tasks(self.seed)
        played.count += 1
        played.latest = self
        with SimulatedNetwork(self.seed, hosts=self.hosts) as network:
            run = network.run if backend == "trio" else network.run_asyncio
            cluster = Cluster(network, self.hosts, run, program)
            actions = [each.seconds if isinstance(each, Wait) else each for each in self.steps]
            play = partial(cluster.play, actions, always=always, after_calm=after_calm, within=within)
            logger, errors = logging.getLogger("gossipgroups"), CallbackErrors(cluster)
            logger.addHandler(errors)
            try:
                trio.run(play, clock=MockClock(autojump_threshold=0))
            except BaseException as group:
                error = first_exception(group)  # hypothesis distinguishes failures by their origin
                if isinstance(error, RuntimeError) and "no running event loop" in str(error):
                    error.add_note('for an asyncio program, pass backend="asyncio"')
                error.add_note(cluster.history)
                error.add_note(f"to keep this case, paste it above the test:\n@example({self!r})")
                raise error from error.__cause__
            finally:
                logger.removeHandler(errors)
                played.happened += cluster.happened

    def __repr__(self) -> str:
        steps = "".join(f"\n    {step!r}," for step in self.steps)
        arguments = [repr(self.hosts), *([f"({steps}\n)"] if steps else [])]
        return f"Schedule({', '.join(arguments)}{f', seed={self.seed}' if self.seed else ''})"

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        """Print the code for hypothesis, which prints dataclasses in its own way otherwise."""
        first, *others = repr(self).split("\n")
        printer.text(first)
        for line in others:
            printer.break_()
            printer.text(line)


@dataclass(slots=True)
class Played:
    """What was played in this process. `gossipgroups.testing.search` asks for it."""

    count: int = 0
    """The number of schedules."""
    latest: Schedule | None = None
    """After a test that has failed, this is the schedule that hypothesis has shortened."""
    happened: Counter[str] = field(default_factory=Counter)
    """How often each kind of step has happened."""


played = Played()


def _order_tasks(seed: int) -> None:
    """Let the seed decide the order in which trio runs tasks that are ready at the same moment.

    hypothesis makes this order the same in all runs, so some would never be tried.
    """
    trio._core._run._r.seed(seed)
