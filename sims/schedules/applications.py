"""The simulated applications that call `ask` and handle requests.

A call's topic selects the behaviour of its handlers. Every call and every reply has a unique value, so that
the invariants can tell which handler produced an outcome.
"""

import random
from collections.abc import Iterable
from itertools import count

from gossipgroups.protocol.messaging.answerer import Incoming
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.wire.messages import ANSWERED, BUSY, ERROR, NO_HANDLER, OUTCOMES
from sims.engine import Process, Simulation, Watcher
from sims.invariants import Checks

HANDLERS: dict[str, tuple[int, tuple[float, ...]]] = {
    "prompt": (ANSWERED, (0.0,)),
    "slow": (ANSWERED, (0.004, 0.03, 0.3, 1.5)),
    "failing": (ERROR, (0.0, 0.3)),
    "hanging": (ANSWERED, (float("inf"),)),
    "missing": (NO_HANDLER, (0.0,)),
    "overloaded": (BUSY, (0.0, 0.3)),
}
"""Each behaviour's status and its possible delays in seconds, by its name in saved schedules."""
MIXED = "mixed"
"""Selects a random behaviour for each request."""


class Applications(Watcher):
    """Drives every node's messenger, and reports to the checks."""

    def __init__(self, seed: int, checks: Checks) -> None:
        self.askers: dict[Process, None] = {}
        """The processes that have made a call, in order."""
        self._rng = random.Random(f"handlers {seed}")
        self._outsiders = checks.outsiders
        self._check = checks.messages
        self._serials = count()
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def ask(
        self,
        process: Process,
        group: str,
        handler: str,
        timeout: float,
        to: Iterable[str] | None = None,
        size: int = 0,
        *,
        first: int = 0,
    ) -> GroupAsk:
        """Start a call to an existing group. Its value and its replies are padded to `size` bytes."""
        expires_at = process.clock.read(self._simulation.now) + timeout
        call = GroupAsk(group, handler, self._unique_value(size), expires_at, first or None)
        self.askers[process] = None
        self._check.asked(process, call, to)
        self._simulation.ask(process, call, to)
        return call

    def turned(self, process: Process) -> None:
        if not self.askers:
            return
        messenger = process.node.messenger
        calls, requests = messenger.take_finished(), messenger.take_incoming()
        if process.address in self._outsiders:
            return  # a clone's handlers hang, because no protocol could stop them from running a second time
        for call in calls:
            self._check.finished(process, call)
        self._check.check_timeouts(process, self._simulation.now)
        for request in requests:
            behaviour = self._rng.choice(tuple(HANDLERS)) if request.topic == MIXED else request.topic
            status, delays = HANDLERS[behaviour]
            self._check.delivered(process, request, runs=status in (ANSWERED, ERROR))
            self._simulation.after(self._rng.choice(delays), self._reply, process, request, status)

    def _reply(self, process: Process, request: Incoming, status: int) -> None:
        if process.running:
            value = self._unique_value(len(request.value)) if status == ANSWERED else b""
            self._check.replied(process, request, value or OUTCOMES[status])
            self._simulation.reply(process, request, status, value)

    def _unique_value(self, size: int) -> bytes:
        return str(next(self._serials)).encode().ljust(size)
