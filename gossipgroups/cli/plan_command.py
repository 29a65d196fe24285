"""Option parsing for `gossipgroups plan`."""

from __future__ import annotations

import click

from gossipgroups.cli.options import as_json_option, set_option
from gossipgroups.config import PRESETS
from gossipgroups.errors import InvalidValue
from gossipgroups.parsing import parse_duration


def _parse_fraction(context: click.Context, option: click.Parameter, text: str) -> float:
    """Parse 0.05 or 5%. `gossipgroups.plan` checks the range."""
    try:
        return float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a fraction such as 0.05 or 5%") from None


@click.command()
@click.option("--nodes", type=int, required=True, metavar="N", help="Live nodes, 2 to 8,192.")
@click.option(
    "--loss",
    callback=_parse_fraction,
    default="0",
    metavar="P",
    help="Packet loss rate, such as 0.05 or 5%; at most 50%.  [default: 0]",
)
@click.option(
    "--latency",
    metavar="DURATION",
    help="Median one-way latency.  [default: 110us, 1.1ms or 60ms for local, lan, wan]",
)
@click.option(
    "--preset",
    type=click.Choice(sorted(PRESETS), case_sensitive=False),
    default="lan",
    show_default=True,
    help="Base configuration.",
)
@set_option
@click.option("--groups", type=int, default=1, show_default=True, metavar="N", help="Number of groups.")
@click.option("--members", type=int, metavar="N", help="Members per group.  [default: one per node]")
@as_json_option
def plan(
    *,
    nodes: int,
    loss: float,
    latency: str | None,
    preset: str,
    changes: tuple[str, ...],
    groups: int,
    members: int | None,
    as_json: bool,
) -> None:
    """Predict detection time, convergence time, bandwidth and memory use.

    Uses an analytical model and contacts no cluster. docs/configuration.md describes the config fields.

    \b
    Examples:
      gossipgroups plan --nodes 128
      gossipgroups plan --nodes 500 --loss 1% --preset wan --latency 80ms
      gossipgroups plan --nodes 32 --set probe_period=0.5 --set probe_timeout=0.25 --json
    """  # noqa: D301  (click needs the literal \b)
    from gossipgroups.cli.plan import show_plan  # noqa: PLC0415

    try:
        show_plan(
            preset,
            changes,
            nodes=nodes,
            loss=loss,
            latency=None if latency is None else parse_duration(latency, "--latency"),
            groups=groups,
            members=members,
            as_json=as_json,
        )
    except InvalidValue as error:
        raise click.UsageError(str(error)) from None
