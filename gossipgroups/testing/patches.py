"""Wraps attributes of other packages for as long as a simulation needs them.

A wrapper that another library has wrapped in turn stays, so it must be harmless outside a simulation.
"""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

_lock = threading.RLock()
_installed: list[tuple[Patches, Any, str, object, object]] = []
"""Oldest first: the patches, the owner, the name, the owner's own previous value if any, and the wrapper."""


class Patches:
    """Installed while they have a user.

    `wrappers` has a decorator for each owner and attribute name. One that returns its argument is skipped.
    """

    def __init__(self, wrappers: Mapping[tuple[Any, str], Callable[[Any], object]]) -> None:
        self._wrappers = wrappers
        self.users: set[object] = set()

    def add_user(self, user: object) -> None:
        """Install the wrappers, unless they have a user already."""
        with _lock:
            if not self.users:
                for (owner, name), wrap in self._wrappers.items():
                    base = getattr(owner, "__base__", None)
                    if name not in vars(owner) and (base, name) in self._wrappers:
                        continue  # it inherits the wrapper
                    current = getattr(owner, name)
                    wrapper = wrap(current)
                    if wrapper is current:
                        continue
                    _installed.append((self, owner, name, vars(owner).get(name), wrapper))
                    setattr(owner, name, wrapper)
            self.users.add(user)

    def remove_user(self, user: object) -> None:
        """Remove every unused wrapper that is outermost, including those that this uncovers."""
        with _lock:
            self.users.discard(user)
            for index, (patches, owner, name, previous, wrapper) in reversed(list(enumerate(_installed))):
                if not patches.users and vars(owner).get(name) is wrapper:
                    del _installed[index]
                    if previous is None:
                        delattr(owner, name)
                    else:
                        setattr(owner, name, previous)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Make a block a user."""
        self.add_user(user := object())
        try:
            yield
        finally:
            self.remove_user(user)
