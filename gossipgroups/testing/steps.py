"""Schedule steps: faults, recoveries and delays.

The `repr` of a step is valid Python. An inapplicable step, such as crashing a host that is down, is a no-op.
Any subsequence of a schedule is therefore valid, which makes shrinking possible.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import MISSING, dataclass, fields, replace

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.latency import Exponential
from gossipgroups.testing.medium import Line


@dataclass(frozen=True, repr=False)
class Step:
    """Base class for steps. Define a custom step as a frozen dataclass subclass with `repr=False`."""

    def take(self, cluster: Cluster) -> bool | None:
        """Apply the step. Return `False` if it is not applicable and had no effect."""
        raise NotImplementedError

    def __repr__(self) -> str:
        """Return the constructor call, omitting arguments that have their default value."""
        arguments = [
            repr(value) if field.default is MISSING else f"{field.name}={value!r}"
            for field in fields(self)
            if (value := getattr(self, field.name)) != field.default
        ]
        return f"{type(self).__name__}({', '.join(arguments)})"


@dataclass(frozen=True, repr=False)
class Wait(Step):
    """Advance virtual time by `seconds`."""

    seconds: float

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return False  # `Schedule.play` handles waits, so that it can check invariants during them


@dataclass(frozen=True, repr=False)
class Crash(Step):
    """Kill a host's program, like SIGKILL. With `silent`, the entire machine goes down."""

    host: str
    silent: bool = False

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.crash(self.host, silent=self.silent)


@dataclass(frozen=True, repr=False)
class Stop(Step):
    """Stop a host's program gracefully: its cleanup runs, and its coordinators leave.

    The program's SIGTERM handler runs, if the simulation knows of one. Otherwise an async program is
    cancelled, and a threaded one is interrupted as by Ctrl-C.
    """

    host: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.stop(self.host)


@dataclass(frozen=True, repr=False)
class Start(Step):
    """Restart the program on a host where it has exited."""

    host: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.start(self.host)


@dataclass(frozen=True, repr=False)
class Pause(Step):
    """Suspend a host's program and its coordinators, as when a hypervisor freezes the machine."""

    host: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.pause(self.host)


@dataclass(frozen=True, repr=False)
class Busy(Step):
    """Stall a host's program and its coordinators, like a call that holds the GIL, or SIGSTOP.

    Unlike after `Pause`, its members stay in their groups for `Config.busy_timeout`.
    """

    host: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.pause(self.host, busy=True)


@dataclass(frozen=True, repr=False)
class Resume(Step):
    """Resume a paused or busy host."""

    host: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        return cluster.resume(self.host)


@dataclass(frozen=True, init=False, repr=False)
class Partition(Step):
    """Drop all datagrams between these hosts and all others."""

    hosts: frozenset[str]

    def __init__(self, hosts: Iterable[str]) -> None:
        if isinstance(hosts, str):
            raise InvalidValue(f"'hosts' must be a set of hosts, got {shortened(hosts)}; put it in {{}}")
        object.__setattr__(self, "hosts", frozenset(hosts))

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        cluster.network.partition(self.hosts)
        return True

    def __repr__(self) -> str:
        return f"Partition({{{', '.join(map(repr, sorted(self.hosts)))}}})"


@dataclass(frozen=True, repr=False)
class Cut(Step):
    """Drop all datagrams from one host to another, but not those in the other direction."""

    source: str
    target: str

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        cluster.network.cut(self.source, self.target, both=False)
        return True


@dataclass(frozen=True, repr=False)
class Heal(Step):
    """Heal all cuts and partitions."""

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        cluster.network.heal()
        return True


@dataclass(frozen=True, repr=False)
class BadLines(Step):
    """Set the loss rate and mean latency (in seconds) of all links. `BadLines()` restores the defaults."""

    loss: float = 0.0
    latency: float = 0.0

    def take(self, cluster: Cluster) -> bool:  # noqa: D102
        line = Line(loss=self.loss)
        cluster.network.line = replace(line, latency=Exponential(self.latency)) if self.latency else line
        return True
