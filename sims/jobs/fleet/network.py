"""A simulated network whose names resolve through caching name servers."""

from collections import defaultdict
from collections.abc import Sequence
from random import Random

import trio

from gossipgroups.testing import Line, SimulatedNetwork
from gossipgroups.testing.process import current_process
from sims.jobs.fleet.aliases import Aliases
from sims.jobs.fleet.clock import with_clock

true_time = with_clock(trio.current_time, of_machine=False)


class CachingNetwork(SimulatedNetwork):
    """Each lookup asks one of two name servers, so a later answer can be older than an earlier one."""

    def __init__(self, seed: int, line: Line, lag: float) -> None:
        super().__init__(seed, line=line)
        self.records: defaultdict[str | None, list[str]] = defaultdict(list)
        """The current addresses of each name."""
        self.offline: str | None = None
        """The address that reaches nothing."""
        self._caches: list[dict[str, tuple[float, Sequence[str]]]] = [{}, {}]
        self._lag, self._rng = lag, Random(f"dns {seed}")

    def use_aliases(self, aliases: Aliases) -> None:
        self._udp.translation = aliases

    def disconnect(self, address: str) -> None:
        self.offline = address
        self.partition([address])

    def reconnect(self) -> None:
        self.offline = None
        self.heal()

    async def look_up(self, name: str) -> Sequence[str]:
        await trio.lowlevel.checkpoint()
        if (process := current_process.get()) and process.host == self.offline:
            raise OSError("no name server is reachable")
        cache = self._rng.choice(self._caches)
        if name not in cache or true_time() >= cache[name][0]:
            cache[name] = true_time() + self._lag, tuple(self.records[name])
        return cache[name][1]
