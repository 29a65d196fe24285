"""The flags that describe a scenario, shared by the command and the comparisons in `sims`."""

from pathlib import Path
from typing import Any

import click

from gossipgroups.cli.simulate.document import (
    DEFAULT_LATENCY,
    DEFAULT_NODES,
    DEFAULT_SEED_NODES,
    KEYS,
    WORKLOAD_KEYS,
    build,
    read,
)
from gossipgroups.cli.simulate.faults import MAX_NODES, OUTAGES, RESTART_DOWNTIME, RESTART_GAP
from gossipgroups.errors import InvalidValue
from gossipgroups.settings.parsing import parse_assignments

SETTINGS = (
    ("--nodes", "N", f"Cluster size, at most {MAX_NODES:,}.  [default: {DEFAULT_NODES}]"),
    ("--zones", "N|NAMES", "Spread the nodes evenly over zone1 to zoneN, or over zones such as eu,us."),
    ("--latency", "TIME", f"One-way latency, or a range.  [default: {DEFAULT_LATENCY}]"),
    ("--zone-latency", "TIME", "The same between zones.  [default: --latency]"),
    ("--loss", "FRACTION", "Packet loss on every link, such as 2% or 0.02."),
    ("--preset", "NAME", "Timing of the nodes: local, lan or wan.  [default: lan]"),
    ("--seed-nodes", "N", f"Nodes join through the first N nodes.  [default: {DEFAULT_SEED_NODES}]"),
    ("--duration", "TIME", "Length of the run.  [default: until 25s after the last fault, with lan]"),
    ("--shards", "N", "Divide N shards among the nodes, and report their idle time, overlap and moves."),
    ("--min-members", "N", "A node runs no shard while it sees fewer than N members."),
)
FAULTS = (
    ("--kill", "FAULT", "Kill processes. They restart after DURATION."),
    ("--power-off", "FAULT", "Lose machines, which close no connections. They restart after DURATION."),
    ("--stop", "FAULT", "Stop processes gracefully (scale down). They restart after DURATION."),
    ("--pause", "FAULT", "Freeze machines, as a hypervisor does."),
    ("--busy", "FAULT", "Stall processes, as a call that holds the GIL or a long GC pause does."),
    ("--cut", "FAULT", "Partition the targets from all other nodes."),
    (
        "--lossy",
        "FAULT",
        "Drop packets on every link of the targets. Write TARGET=LOSS, as in zone3=30%:60s.",
    ),
    (
        "--restart",
        "FAULT",
        f"Rolling restart. Each node is down for DURATION (default {RESTART_DOWNTIME:g}s), or is skipped if "
        "another fault affects it then.",
    ),
    ("--add", "N[@TIME]", "Start N more nodes (scale up)."),
)
ROLLING = (
    (
        "--every",
        "TIME",
        f"Interval between the batches of --restart.  [default: DURATION + {RESTART_GAP:g}s]",
    ),
    ("--batch", "N", "Nodes per batch of --restart.  [default: 1]"),
)


class ScenarioCommand(click.Command):
    """A command that takes a scenario file and flags. Its callback receives `scenario` and `seed`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params[:0] = [
            click.Argument(["file"], required=False, type=click.Path(dir_okay=False, path_type=Path)),
            *(click.Option([flag], metavar=metavar, help=text) for flag, metavar, text in SETTINGS),
            click.Option(["--majority"], is_flag=True, help="Run shards only under a lease from most nodes."),
            click.Option(
                ["--set", "overrides"],
                metavar="FIELD=VALUE",
                multiple=True,
                help="Override a Config field, such as probe_period=500ms (detection speed against traffic) "
                "or silent_timeout=5s (tolerated pauses).",
            ),
            *(
                click.Option([flag], metavar=metavar, help=text, multiple=True)
                for flag, metavar, text in FAULTS
            ),
            *(click.Option([flag], metavar=metavar, help=text) for flag, metavar, text in ROLLING),
            click.Option(
                ["--seed"], type=click.IntRange(0), metavar="N", default=1, help="Random seed.  [default: 1]"
            ),
        ]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and replace the scenario's flags with a `Scenario`."""
        # Faults happen in the order of their flags, but click groups the values by flag.
        _, _, order = self.make_parser(ctx).parse_args(list(args))
        rest = super().parse_args(ctx, args)
        actions = [parameter.name for parameter in order if parameter.name in OUTAGES]
        try:
            ctx.params["scenario"] = build(_take_document(ctx.params, actions))
        except InvalidValue as error:
            raise click.UsageError(str(error), ctx) from None
        return rest


def _take_document(params: dict[str, Any], actions: list[str]) -> dict[str, Any]:
    """Remove the scenario's flags from `params`, and return the file's keys with the flags applied."""
    file = params.pop("file")
    try:
        document = {} if file is None else read(file)
    except InvalidValue as error:
        raise InvalidValue(f"{file}: {error}") from None
    _apply_settings(params, document)
    for fault in _take_faults(params, actions):
        document.setdefault("fault", []).append(fault)
    return document


def _apply_settings(params: dict[str, Any], document: dict[str, Any]) -> None:
    """Move the flags other than faults from `params` to `document`, where they replace the file's values."""
    params["majority"] = params["majority"] or None  # without the flag, the file's value applies
    flags = _take_given(params, (*KEYS, *WORKLOAD_KEYS))
    if params.get("program") is not None:
        for key in WORKLOAD_KEYS:
            if key in flags:
                raise InvalidValue(f"--program runs its own jobs; remove --{key.replace('_', '-')}")
            document.pop(key, None)
    document.update(flags)
    document["config"] = document.get("config", {}) | parse_assignments(params.pop("overrides"))


def _take_faults(params: dict[str, Any], actions: list[str]) -> list[dict[str, Any]]:
    """Remove the flags of faults from `params`, and return the faults in the order of `actions`."""
    rolling = _take_given(params, ("every", "batch"))
    if rolling and "restart" not in actions:
        raise InvalidValue(f"--{next(iter(rolling))} applies only to --restart; add that flag")
    texts = {action: iter(params.pop(action)) for action in OUTAGES}
    return [_parse_fault(action, next(texts[action]), rolling) for action in actions]


def _take_given(params: dict[str, Any], keys: tuple[str, ...]) -> dict[str, Any]:
    """Remove these flags from `params`, and return those that were given."""
    return {key: value for key in keys if (value := params.pop(key)) is not None}


def _parse_fault(action: str, text: str, rolling: dict[str, Any]) -> dict[str, Any]:
    """Convert TARGET[:DURATION][@TIME] to the keys of a fault in a scenario file."""
    text, has_time, time = text.partition("@")
    target, has_duration, duration = text.partition(":")
    fault = {action: target}
    if action == "restart":
        fault |= rolling
    if action == "lossy" and "=" in target:
        fault["lossy"], _, fault["loss"] = target.rpartition("=")
    if has_time:
        fault["at"] = time
    if has_duration:
        fault["for"] = duration
    return fault
