"""Keeps a bug in an optional component from terminating membership."""

from types import TracebackType

from gossipgroups.process.logs import is_worth_logging, logger


class ErrorBoundary:
    """A reusable context manager that logs and suppresses internal errors of one component.

    - `component`: its name in the log, such as "mDNS".
    - `effect`: what the user loses while it fails.
    - `strict`: let errors propagate instead, so that a simulation cannot pass over a bug.
    """

    def __init__(self, component: str, effect: str, *, strict: bool = False) -> None:
        self.errors = 0
        self._component = component
        self._effect = effect
        self._strict = strict

    def report(self, error: Exception) -> None:
        """Log ever fewer of the errors, so that a permanent one does not fill the log."""
        if self._strict:
            raise error
        self.errors += 1
        if is_worth_logging(self.errors):
            logger.error(
                "internal error in %(component)s (%(count)d so far): %(effect)s; please report this bug",
                component=self._component,
                count=self.errors,
                effect=self._effect,
                exc_info=error,
            )

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.report(error)
        return True


def tcp_boundary(*, strict: bool = False) -> ErrorBoundary:
    """Return an error boundary for code that handles TCP connections."""
    return ErrorBoundary("TCP connections", "killed processes may be detected later, by UDP", strict=strict)
