"""Lists `gossipgroups simulate` without importing the simulator, which would slow down every command."""

__lazy_modules__ = ["gossipgroups.cli.simulate.command"]

from typing import Any

import click

from gossipgroups.cli.simulate.command import simulate as real_command


class _Deferred(click.Command):
    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Hand over to the real command, which click then invokes through the context."""
        return real_command.make_context(info_name, args, parent, **extra)


simulate = _Deferred("simulate", help="Simulate a cluster, its shards or your program under faults.")
