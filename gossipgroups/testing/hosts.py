"""The names and addresses of a simulated network's hosts."""

from __future__ import annotations

from collections import Counter

from gossipgroups.process.logs import warning_hook

ANY = "0.0.0.0"  # noqa: S104
LOOPBACK = "127.0.0.1"
"""The host of code that is not started by `SimulatedNetwork.run`."""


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
