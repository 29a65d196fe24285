"""Errors that name the extra which installs a missing package."""

from collections.abc import Iterator
from contextlib import contextmanager


def describe_missing(feature: str, package: str, extra: str) -> str:
    """Return the message for a feature that lacks a package of an extra."""
    return (
        f"{feature} requires {package}, from the extra {extra!r}; "
        f"in a gossipgroups checkout, install it with: pip install '.[{extra}]'"
    )


@contextmanager
def requiring_extra(feature: str, extra: str) -> Iterator[None]:
    """Enclose a feature's imports, so that their `ModuleNotFoundError` names the extra."""
    try:
        yield
    except ModuleNotFoundError as error:
        package = (error.name or "").partition(".")[0]
        if package in ("", "gossipgroups"):  # no extra would help
            raise
        raise ModuleNotFoundError(describe_missing(feature, package, extra), name=error.name) from error
