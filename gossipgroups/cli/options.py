"""Options shared by several commands.

Addresses are validated by the library rather than by click, so that the command line, URLs and the API reject
the same values with the same messages.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from gossipgroups.config import PRESETS
from gossipgroups.discovery.url import check_seed, default_bind, parse_url

Function = TypeVar("Function", bound=Callable[..., Any])

as_json_option: Callable[[Function], Function] = click.option(
    "--json", "as_json", is_flag=True, help="Print JSON instead of text."
)

ask_option = click.option(
    "--ask",
    "selector",
    metavar="NODE",
    help="Local node to query, by name, node id or process id.",
)


if TYPE_CHECKING:
    from gossipgroups.coordinator import Coordinator


@dataclass(frozen=True, slots=True, kw_only=True)
class Connection:
    """Connection options. The fields correspond to the arguments of `open_coordinator`."""

    seeds: tuple[str, ...] | None
    bind: str | None
    advertise: str | None
    cluster: str
    preset: str
    join_timeout: float
    keys: str | None = None
    start_alone: bool = False
    has_cluster: bool = True
    """Whether the cluster name was given explicitly."""

    @classmethod
    def from_url(cls, text: str) -> Connection:
        """Parse a gossip:// URL. Raises `InvalidValue` or `LimitExceeded`."""
        url = parse_url(text)
        return cls(
            seeds=url.seeds,
            bind=url.bind,
            advertise=url.advertise,
            cluster=url.cluster,
            preset=url.preset,
            join_timeout=url.join_timeout,
            keys=url.keys,
            start_alone=url.start_alone,
        )

    def without_seeds(self) -> Connection:
        """Return a copy that starts a new cluster."""
        return replace(self, seeds=())

    def starting_alone(self) -> Connection:
        """Return a copy that starts a new cluster if no seed answers."""
        return replace(self, start_alone=True)

    def open(self, member_id: str) -> AbstractAsyncContextManager[Coordinator]:
        """Call `open_coordinator` with these settings."""
        from gossipgroups.coordinator import open_coordinator  # noqa: PLC0415  (most commands run no node)

        seeds = None if self.seeds is None else tuple(map(check_seed, self.seeds))
        return open_coordinator(
            member_id,
            bind=self.bind or default_bind(seeds),
            advertise=self.advertise,
            seeds=seeds,
            cluster=self.cluster,
            config=PRESETS[self.preset](),
            join_timeout=self.join_timeout,
            start_alone=self.start_alone,
            keys=self.keys,
        )


KEYS_VARIABLE = "GOSSIPGROUPS_KEYS"
Command = Callable[..., Any]

_BIND_HELP = (
    "UDP address to bind; port 0 picks a free one. Default: loopback, or every interface when a seed is on "
    "another machine."
)
_BIND = click.option(
    "--bind",
    metavar="HOST:PORT",
    envvar="GOSSIPGROUPS_BIND",
    show_envvar=True,
    help=_BIND_HELP,
)
# Ignores GOSSIPGROUPS_BIND: queries often share the environment of a node that already has that port.
_BIND_OBSERVER = click.option("--bind", metavar="HOST:PORT", help=_BIND_HELP)


def _options(bind: Command, *, observes: bool) -> tuple[Command, ...]:
    return (
        click.option(
            "--seeds",
            multiple=True,
            metavar="HOST:PORT,…",
            envvar="GOSSIPGROUPS_SEEDS",
            show_envvar=True,
            help="Nodes to query over the network, separated by commas; repeatable. Default: one that this "
            "user runs on this machine."
            if observes
            else "Other coordinators to join, separated by commas; repeatable. Default: those that this user "
            "runs on this machine.",
        ),
        bind,
        click.option(
            "--advertise",
            metavar="HOST:PORT",
            hidden=observes,  # queries ignore this and --preset, but still accept them
            help="Address at which peers reach this node, if not the bound one (NAT, containers).",
        ),
        click.option(
            "--cluster",
            metavar="NAME",
            default="default",
            show_default=True,
            envvar="GOSSIPGROUPS_CLUSTER",
            show_envvar=True,
            help="Cluster name. Nodes of other clusters are ignored.",
        ),
        click.option(
            "--preset",
            type=click.Choice(sorted(PRESETS)),
            default="lan",
            show_default=True,
            hidden=observes,
            help="Timing preset: local (one machine), lan (one data centre) or wan (several).",
        ),
        click.option(
            "--join-timeout",
            type=click.FloatRange(min=0, min_open=True),
            metavar="SECONDS",
            default=5.0,
            show_default=True,
            help="How long to wait for a seed to reply.",
        ),
        click.option(
            "--keys",
            metavar="FILE",
            envvar=KEYS_VARIABLE,
            show_envvar=True,
            help="Encrypt all datagrams with the keys in this file, which is reloaded when it changes. "
            "env:NAME reads the keys from an environment variable. Never pass a key directly.",
        ),
    )


def node_options(command: Command) -> Command:
    """Add the shared options to a command that runs a node. They are passed to it as one `connection`."""
    return _with_options(command, _options(_BIND, observes=False))


def observer_options(command: Command) -> Command:
    """Add the shared options to a read-only query command."""
    return _with_options(command, _options(_BIND_OBSERVER, observes=True))


def _with_options(command: Command, options: tuple[Command, ...]) -> Command:

    @functools.wraps(command)
    def with_connection(
        *,
        seeds: tuple[str, ...],
        bind: str | None,
        advertise: str | None,
        cluster: str,
        preset: str,
        join_timeout: float,
        keys: str | None,
        **kwargs: Any,
    ) -> Any:
        if keys is None and os.environ.get(KEYS_VARIABLE) == "":
            raise click.UsageError(f"{KEYS_VARIABLE} is empty; unset it to disable encryption")
        named = tuple(seed for text in seeds for seed in text.split(",") if seed.strip())
        if seeds and not named:
            raise click.UsageError("--seeds is empty; specify a seed, or omit the option to find local nodes")
        context = click.get_current_context()
        connection = Connection(
            seeds=named or None,
            bind=bind,
            advertise=advertise,
            cluster=cluster,
            preset=preset,
            join_timeout=join_timeout,
            keys=keys,
            has_cluster=context.get_parameter_source("cluster") is not ParameterSource.DEFAULT,
        )
        return command(connection=connection, **kwargs)

    for option in reversed(options):
        with_connection = option(with_connection)
    return with_connection
