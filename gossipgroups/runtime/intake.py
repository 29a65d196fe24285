"""Whether a process takes new work, and which requests it has yet to finish."""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager


class Intake:
    """Servers and stops have their say here, each as an `owner`. Any thread may call these methods."""

    __slots__ = ("_checks", "_listeners", "_listers", "_refusers")

    def __init__(self) -> None:
        self._refusers: set[object] = set()
        self._listeners: dict[Callable[[], object], None] = {}
        self._checks: dict[object, Callable[[], str | None]] = {}
        self._listers: dict[object, Callable[[], Collection[object]]] = {}

    @property
    def takes_work(self) -> bool:
        """Whether the process accepts further jobs, shards and calls. It keeps those that it has."""
        return not self._refusers

    def add_refuser(self, owner: object) -> None:
        """Record a refusal. `NodeHandle.refuse_work` also tells the node."""
        self._refusers.add(owner)

    def remove_refuser(self, owner: object) -> bool:
        """Forget an owner's refusal, and return whether it had one."""
        had_refused = owner in self._refusers
        self._refusers.discard(owner)
        return had_refused

    @contextmanager
    def listening(self, listener: Callable[[], object]) -> Iterator[None]:
        """Have the gossip loop call a function whenever `takes_work` may have changed."""
        self._listeners[listener] = None
        try:
            yield
        finally:
            del self._listeners[listener]

    def notify_listeners(self) -> None:
        """Call the functions that are `listening`."""
        for listener in list(self._listeners):
            listener()

    def add_check(self, owner: object, check: Callable[[], str | None]) -> None:
        """Add a function that returns why the process should get no new requests, or `None`."""
        self._checks[owner] = check

    def add_lister(self, owner: object, list_requests: Callable[[], Collection[object]]) -> None:
        """Add a function that returns a server's open requests that will end by themselves."""
        self._listers[owner] = list_requests

    def remove_server(self, owner: object) -> None:
        """Remove an owner's check and lister, if it has any."""
        self._checks.pop(owner, None)
        self._listers.pop(owner, None)

    @property
    def has_checks(self) -> bool:
        """Whether any server has a say in the readiness."""
        return bool(self._checks)

    def run_checks(self) -> str | None:
        """Return the reason of the first check that fails."""
        return next(filter(None, (check() for check in self._checks.copy().values())), None)

    def list_requests(self) -> set[object]:
        """Return the open requests of all servers."""
        return {request for list_requests in self._listers.copy().values() for request in list_requests()}
