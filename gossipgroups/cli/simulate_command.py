"""Lists `gossipgroups simulate` without importing the simulator, which would slow down every command."""

from typing import Any

import click


class _Deferred(click.Command):
    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Hand over to the real command, which click then invokes through the context."""
        from gossipgroups.cli.simulate.command import simulate  # noqa: PLC0415

        return simulate.make_context(info_name, args, parent, **extra)


simulate = _Deferred("simulate", help="Simulate a cluster, its shards or your program under faults.")
