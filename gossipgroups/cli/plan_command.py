"""Option parsing for `gossipgroups plan`."""

__lazy_modules__ = ["gossipgroups.cli.plan"]

from typing import Any

import click

from gossipgroups.cli.options import as_json_option, set_option
from gossipgroups.cli.plan import show_plan
from gossipgroups.cli.running import usage_errors
from gossipgroups.config import PRESETS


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
def plan(**flags: Any) -> None:
    """Predict detection time, convergence time, bandwidth and memory use.

    Uses an analytical model and contacts no cluster. docs/configuration.md describes the config fields.

    \b
    Examples:
      gossipgroups plan --nodes 128
      gossipgroups plan --nodes 500 --loss 1% --preset wan --latency 80ms
      gossipgroups plan --nodes 32 --set probe_period=0.5 --set probe_timeout=0.25 --json
    """  # noqa: D301  (click needs the literal \b)
    with usage_errors():
        show_plan(**flags)
