"""The names and addresses of a simulated network's hosts."""

import re
from collections import Counter
from collections.abc import Iterable

from gossipgroups.process.logs import warning_hook

ANY = "0.0.0.0"  # noqa: S104
LOOPBACK = "127.0.0.1"
"""The host of code that is not started by `SimulatedNetwork.run`."""
_WORKER = re.compile(r"(.+)/[0-9]+")


def host_of(name: str) -> str:
    """Return the host of a worker, such as "alpha" for "alpha/1". Any other name is that of a host."""
    return match[1] if (match := _WORKER.fullmatch(name)) else name


def is_worker(name: str) -> bool:
    """Return whether a name means one of several processes on a host."""
    return host_of(name) != name


def hosts_of(names: Iterable[str]) -> list[str]:
    """Return the names, with each host in place of all its workers."""
    hosts: list[str] = []
    for name in names:
        if not is_worker(name) or host_of(name) not in hosts:
            hosts.append(host_of(name))
    return hosts


def workers_of(host: str, names: Iterable[str]) -> list[str]:
    """Return those of the names that are workers of this host."""
    return [name for name in names if is_worker(name) and host_of(name) == host]


class Hosts:
    """Answers which hosts exist."""

    def __init__(self) -> None:
        self.names: dict[str, tuple[str, ...]] = {"localhost": (LOOPBACK,)}
        """The addresses of each name, which is in lower case."""
        self.used: set[str] = set()
        """The addresses at which a program has run."""
        self.unknown_names: Counter[str] = Counter()
        """How often programs failed to resolve each name."""

    def resolve(self, name: str) -> tuple[str, ...]:
        """Return the addresses of a name, or nothing if it is unknown."""
        return self.names.get(name.lower().removesuffix("."), ())

    def name_of(self, address: str) -> str:
        """Return the first name that has only this address, or else the address."""
        return next((name for name, found in self.names.items() if found == (address,)), address)

    def is_simulated(self, host: str) -> bool:
        """Return whether a name or an address belongs to a simulated host. The test's own is real."""
        return any(
            address != LOOPBACK
            and (address in self.used or any(address in found for found in self.names.values()))
            for address in self.resolve(host) or [host.removeprefix("::ffff:")]
        )

    def on_unknown_name(self, name: str) -> None:
        """Record that the calling program failed to resolve a name."""
        self.unknown_names[name] += 1
        if (record := warning_hook.get()) is not None:
            record(f"cannot resolve {name!r}")
