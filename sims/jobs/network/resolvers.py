"""Records which names each host's resolver really failed to resolve, and how."""

from itertools import pairwise
from math import inf

ERRORS = ("unknown", "temporary", "timeout")
"""The name does not exist, no name server is in reach, or the lookup never returns."""
MULTICAST = "multicast"
"""As with mDNS, a name is "unknown" only while its host is off or out of reach."""


class Resolvers:
    """The errors of lookups over time, by the host that asks and the host whose name it asks for."""

    def __init__(self) -> None:
        self._changes: list[tuple[float, dict[tuple[str, str], str]]] = [(-inf, {})]

    @property
    def times(self) -> list[float]:
        return [time for time, _ in self._changes]

    def change(self, askers: str, hosts: str, error: str, now: float) -> None:
        """Let these lookups fail from now on or, without an `error`, succeed."""
        _, errors = self._changes[-1]
        self._changes.append((now, errors | {(asker, host): error for asker in askers for host in hosts}))

    def error(self, asker: str, host: str) -> str:
        _, errors = self._changes[-1]
        return errors.get((asker, host), "")

    def is_faulty(self, asker: str) -> bool:
        _, errors = self._changes[-1]
        return any(error for (one, _), error in errors.items() if one == asker)

    def has_failed(self, asker: str, host: str, began: float, ended: float) -> bool:
        """Return whether a lookup would have failed at some time of an interval, although the host was up."""
        phases = pairwise([*self._changes, (inf, {})])
        within = (errors for (start, errors), (end, _) in phases if start <= ended and began < end)
        return any(errors.get((asker, host)) in ERRORS for errors in within)
