"""Tables and plot for the regions experiment."""

from collections.abc import Sequence
from statistics import fmean
from typing import TYPE_CHECKING

from gossipgroups.formatting.tables import Cell, Table, shown
from sims.experiments.experiment import Row
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers

if TYPE_CHECKING:
    from matplotlib.figure import Figure

KIND = ("preset", "nodes", "loss")
CRASHED = {"process": "process, port refused", "machine": "machine, silence"}
SHARES = (0, 0.5, 0.99, 1)


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate changes, crashes, partitions and idle traffic."""
    return [
        Table(
            "Five regions: seconds from a join or a leave to the last callback",
            (*KIND, "changes", "min", "p50", "p99", "max", "× lower bound: p50", "missed", "unconverged"),
            tuple(
                (
                    *_named(kind),
                    len(subset),
                    *_quantiles(subset, "last_s"),
                    quantile([_over_least(row) for row in subset if row["last_s"] is not None], 0.5),
                    *_sums(subset, "missed", "unconverged"),
                )
                for kind, subset in _of(rows, "change").items()
            ),
            "The lower bound is the earliest time at which the last node can know that all others have the "
            "change: 0.25 to 0.33 s, depending on where the change originates. The missed and unconverged "
            "columns count individual callbacks.",
        ),
        Table(
            "Five regions: seconds from a crash to the last callback",
            (
                *("preset", "nodes", "crash", "loss", "crashes"),
                *("first: p50", "last: min", "p50", "p99", "max", "missed", "unconverged"),
            ),
            tuple(
                (
                    *kind[:2],
                    CRASHED[what],
                    *_named(kind)[2:],
                    len(subset),
                    quantile(numbers(subset, "first_s"), 0.5),
                    *_quantiles(subset, "last_s"),
                    *_sums(subset, "missed", "unconverged"),
                )
                for what in CRASHED
                for kind, subset in _of(rows, what).items()
            ),
        ),
        Table(
            "Five regions: one region is isolated, then reconnected",
            (
                *KIND,
                *(
                    "seconds",
                    "cuts",
                    "reported outside, %",
                    "all, s: max",
                    "reported inside, %",
                    "all, s: max ",
                ),
                *("reported late, %", "convergence, s: p50", "max", "false leaves"),
            ),
            tuple(_cut(kind, subset) for kind, subset in _of(rows, "cut", "seconds").items()),
            "The reported columns give the percentage of expected leaves delivered before healing, outside "
            "and inside the isolated region, each followed by the worst time to deliver all of them. Late "
            "leaves are delivered after healing. Convergence is timed from healing until all nodes are "
            "alive and all events are delivered. False leaves are those reported before convergence for a "
            "member on the observer's own side.",
        ),
        Table(
            "Five regions: idle cluster",
            (
                *("preset", "nodes", "between regions", "node-hours"),
                *("false suspicions per node-hour", "false deaths"),
                *("datagrams/s per node", "across, %", "bytes/s per node", "across, % "),
            ),
            tuple(
                (*kind[:2], between, *_rest(kind, subset))
                for what in ("rest", "spikes")
                for kind, subset in _of(rows, what).items()
                for between in ("high jitter" if what == "spikes" else f"{_named(kind)[2]} lost",)
            ),
            "Suspicions and deaths count once per node and incarnation, and are all false because no node "
            "crashes. Traffic is outbound and includes IPv4 and UDP headers. Under high jitter, one "
            "region's links have log-normal latency with σ = 1 for 5 s in every 30 s, so 1% of datagrams "
            "take ten times as long.",
        ),
    ]


def _of(rows: Sequence[Row], what: str, *columns: str) -> dict[tuple[Cell, ...], list[Row]]:
    kinds = grouped([row for row in rows if row["what"] == what], *KIND, *columns)
    return dict(sorted(kinds.items(), key=lambda item: (str(item[0][0]), *map(float, map(str, item[0][1:])))))


def _named(kind: tuple[Cell, ...]) -> tuple[Cell, ...]:
    preset, nodes, loss, *others = kind
    return (preset, nodes, f"{float(str(loss)):.0%}", *others)


def _quantiles(rows: Sequence[Row], column: str) -> tuple[float | None, ...]:
    seconds = numbers(rows, column)
    return tuple(quantile(seconds, fraction) for fraction in SHARES)


def _sums(rows: Sequence[Row], *columns: str) -> tuple[int, ...]:
    return tuple(int(sum(numbers(rows, column))) for column in columns)


def _over_least(row: Row) -> float:
    return number(row, "last_s") / number(row, "soonest_s")


def _cut(kind: tuple[Cell, ...], rows: Sequence[Row]) -> tuple[Cell, ...]:
    return (
        *_named(kind),
        len(rows),
        *_reported(rows, "others_told"),
        *_reported(rows, "one_told"),
        100 * fmean(numbers(rows, "late")),
        quantile(numbers(rows, "whole_s"), 0.5),
        _longest(rows, "whole_s"),
        *_sums(rows, "inside"),
    )


def _reported(rows: Sequence[Row], column: str) -> tuple[float, float | None]:
    return 100 * fmean(numbers(rows, column)), _longest(rows, f"{column}_s")


def _longest(rows: Sequence[Row], column: str) -> float | None:
    """Return the maximum of a column, or `None` if any value is missing."""
    seconds = numbers(rows, column)
    return max(seconds) if len(seconds) == len(rows) else None


def _rest(kind: tuple[Cell, ...], rows: Sequence[Row]) -> tuple[Cell, ...]:
    seconds = number({"nodes": kind[1]}, "nodes") * sum(numbers(rows, "seconds"))
    suspicions, deaths = _sums(rows, "suspicions", "deaths")
    sent: list[Cell] = []
    for what in ("datagrams", "bytes"):
        every, across = _sums(rows, what, f"{what}_across")
        sent += [every / seconds, 100 * across / every]
    hours = seconds / 3600
    return (hours, suspicions / hours, deaths / hours, *sent)


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the cumulative distribution of callback latency for changes and crashes."""
    axes = figure.subplots(1, 3, sharey=True)
    for ax, what in zip(axes, ("change", *CRASHED), strict=True):
        for (preset, nodes, loss), subset in _of(rows, what).items():
            seconds = sorted(numbers(subset, "last_s"))
            fractions = [(index + 1) / len(subset) for index in range(len(seconds))]
            colour = f"C{('lan', 'wan').index(str(preset)) * 2 + (number(subset[0], 'nodes') > 100)}"
            style = {0.0: "-", 0.01: "--"}.get(float(str(loss)), ":")
            label = f"{preset}, {nodes} nodes, {float(str(loss)):.0%} loss"
            ax.step(
                seconds[:1] + seconds,
                [0] * bool(seconds) + fractions,
                style,
                where="post",
                color=colour,
                label=label,
            )
        ax.set(
            title=CRASHED.get(what, "joins and leaves"), xlabel="seconds to the last callback", xlim=(0, None)
        )
        ax.grid(alpha=0.3)
    axes[0].set_ylabel("cumulative fraction")

    def medians(what: str) -> str:
        by_preset = grouped((row for row in rows if row["what"] == what), "preset")
        return " and ".join(
            f"{shown(quantile(numbers(subset, 'last_s'), 0.5))} s with {preset}"
            for (preset,), subset in by_preset.items()
        )

    return (
        f"Across five regions, the median join or leave takes {medians('change')}; a lost machine takes "
        f"{medians('machine')}"
    )
