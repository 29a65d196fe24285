"""Condenses the output of `python -m sims.peers --json` into the manual's tables.

The command's own table gives every time with three digits and its range, which is too wide for a page.
"""

import click

from gossipgroups.formatting.tables import shown
from sims.peers.report import METRICS
from sims.peers.systems import PEERS, SUBJECT
from sims.tables import Table

SYSTEMS = (SUBJECT, *PEERS)
STARTS = {
    "exec_call_ms": ("`exec`", "the call to join returns"),
    "exec_ms": ("`exec`", "the last callback"),
    "fork_call_ms": ("a fork after the imports", "the call to join returns"),
    "fork_ms": ("a fork after the imports", "the last callback"),
}
"""The metrics that have a table of their own, with the beginning and the end of each time."""
ROUND_TRIP = "round_trip_ms"
"""This metric checks the relay, and compares no libraries."""
STEADY_METRICS = {"idle_bytes", "rss_mib", "pss_mib"}
"""These vary so little between runs that they keep three digits."""


def tables(report):
    """Return the table of ratios, and the table of starts, which is empty if that phase did not run."""
    if report["skipped"]:
        reasons = "; ".join(f"{what} ({reason})" for what, reason in report["skipped"].items())
        raise click.ClickException(f"cannot publish the comparison, because it skipped {reasons}")
    measured = report["metrics"]
    compared = measured.keys() - {*STARTS, ROUND_TRIP}
    ratios = Table(
        "Ratios",
        ("metric", *SYSTEMS, *(f"{peer} ÷ ours" for peer in PEERS)),
        tuple(_ratio_row(metric, measured[metric.name]) for metric in METRICS if metric.name in compared),
    )
    starts = Table(
        "Starts",
        ("from", "until", *(f"{system}, ms" for system in SYSTEMS)),
        tuple(
            (*span, *(_start_cell(measured[name], system) for system in SYSTEMS))
            for name, span in STARTS.items()
            if name in measured
        ),
    )
    return [ratios, starts]


def _ratio_row(metric, figures):
    label = metric.label.replace(", median of {count}", "").format(count=len(figures["samples"][SUBJECT]))
    digits = 3 if metric.name in STEADY_METRICS else 2
    values = [_value_cell(figures, system, digits) for system in SYSTEMS]
    return (label, *values, *(_ratio_cell(figures, peer) for peer in PEERS))


def _value_cell(figures, system, digits):
    if system not in figures["values"]:
        return None  # the system lacks the feature
    value = figures["values"][system]
    return "missed" if value is None else _rounded(value, digits)


def _ratio_cell(figures, peer):
    """Return the ratio of the pooled samples, and the range of the runs' ratios unless they all agree."""
    if figures["ratios"].get(peer) is None:
        return None
    ratio = _rounded(figures["ratios"][peer], 2)
    of_runs = [ratios[peer] for ratios in figures["ratios_of_runs"]]
    if None in of_runs:
        return f"{shown(ratio)} (missed in a run)"
    lowest, highest = _rounded(min(of_runs), 2), _rounded(max(of_runs), 2)
    if lowest == highest == ratio:
        return ratio
    return f"{shown(ratio)} ({shown(lowest)} to {shown(highest)})"


def _start_cell(figures, system):
    median, samples = figures["values"][system], figures["samples"][system]
    if median is None:
        return "missed"
    lowest = min(sample for sample in samples if sample is not None)
    highest = "missed" if None in samples else round(max(samples))
    return f"{shown(round(median))} ({shown(round(lowest))} to {shown(highest)})"


def _rounded(value, digits):
    return float(f"{value:.{digits}g}")
