"""Reads settings from the `GOSSIPGROUPS_*` variables, and warns about common mistakes in them."""

from __future__ import annotations

import os
import socket
from collections.abc import Container
from contextvars import ContextVar
from dataclasses import fields

from gossipgroups.config import Config
from gossipgroups.discovery.url import parse_url, shown_cluster
from gossipgroups.errors import InvalidValue, LimitExceeded
from gossipgroups.logs import logger
from gossipgroups.parsing import HIDDEN
from gossipgroups.protocol.keys import looks_like_key

VARIABLES = {
    name: f"GOSSIPGROUPS_{name.upper()}" for name in ("seeds", "bind", "advertise", "cluster", "keys")
}
"""The variable for each setting."""
_QUOTES = "\"'\u2018\u2019\u201c\u201d"

simulated_member_id: ContextVar[str | None] = ContextVar("gossipgroups.simulated_member_id", default=None)
"""The default member id of a simulated process, which shares its host name and pid with all others."""


def read_environment(*, skip: Container[str] = ()) -> dict[str, object]:
    """Return the settings in the environment, except those in `skip`, as overrides for `parse_url`.

    An empty variable counts as unset, except for the keys. Raises `InvalidValue`, naming the variable.
    """
    _warn_about_unread_variables()
    settings: dict[str, object] = {}
    for name, variable in VARIABLES.items():
        value = os.environ.get(variable)
        if name in skip or value is None:
            continue
        if name == "keys" and not value:
            raise InvalidValue(f"{variable} is empty; unset it to disable encryption")
        if not value or (name == "seeds" and value.isspace()):
            continue
        try:
            parse_url("gossip://", {name: value})
        except (InvalidValue, LimitExceeded) as error:
            raise InvalidValue(f"{variable}: {error}") from None
        settings[name] = value
    return settings


def _warn_about_unread_variables() -> None:
    """Warn about variables that look like settings. Others with the prefix may be the application's own."""
    from difflib import get_close_matches  # noqa: PLC0415 - most commands never get here

    settings = {field.name.upper() for field in fields(Config)} | {"PRESET", "URL"}
    known = [name.upper() for name in VARIABLES]
    for variable in sorted(os.environ):
        prefix, _, name = variable.partition("_")
        if (
            prefix != "GOSSIPGROUPS"
            or name in known
            or os.environ.get(VARIABLES["keys"]) == f"env:{variable}"
        ):
            continue
        if name in settings or get_close_matches(name, known, cutoff=0.75):
            logger.warning(
                "%(variable)s is ignored: only %(known)s are read; use a URL for other settings",
                variable=variable,
                known=", ".join(VARIABLES.values()),
            )


def default_member_id() -> str:
    """Return the member id for this process: "hostname-pid"."""
    return simulated_member_id.get() or f"{socket.gethostname()}-{os.getpid()}"


def warn_about_cluster_name(cluster: str) -> None:
    """Warn about quotes or whitespace that an environment file may have left in a cluster name.

    They cannot be stripped, because a running cluster may already have that name.
    """
    if cluster.strip(_QUOTES) != cluster or " " in cluster or not cluster.isprintable():
        logger.warning(
            "cluster name %(cluster)r contains quotes, whitespace or control characters; they are part of "
            "the name, so nodes that omit them are in a different cluster",
            cluster=HIDDEN if looks_like_key(cluster) else shown_cluster(cluster),
        )
    elif "=" in cluster.partition("&")[2]:
        logger.warning(
            "cluster name %(cluster)r appears to contain a URL option; separate the first one with '?'",
            cluster=shown_cluster(cluster),
        )


def warn_about_unused_keys() -> None:
    """Warn if the environment specifies keys. Call this when running without any."""
    # The value is not logged, because people put the key itself there by mistake.
    if os.environ.get(VARIABLES["keys"]):
        logger.warning(
            "GOSSIPGROUPS_KEYS is set, but traffic is not encrypted, because a URL and open_coordinator() "
            "ignore the environment; specify 'keys' explicitly, or omit the URL"
        )
