"""Opens each kind of stored file, and returns its content as JSON values.

A release records what these functions return, and later ones must return the same, with any further fields.
If a field is renamed, keep its recorded name here.
"""

from dataclasses import fields, is_dataclass

from gossipgroups import KeyFile, testing
from gossipgroups.cli.simulate.document import build, read
from sims.experiments.experiment import ROWS, read_rows
from sims.report.results import find
from sims.schedules import load
from sims.scorecard.scores import load_scores


def plain(value):
    """Include the fields that have their defaults. Files omit those, so a new default would change them."""
    if is_dataclass(value):
        return {field.name: plain(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(value)
    if isinstance(value, tuple | list):
        return [plain(item) for item in value]
    return value


def keys_in(path):
    ring = KeyFile(path).read()
    return {"ids": list(ring.ids), "keys": ring.text.split(), "accepts_plain": ring.accepts_plain}


def schedule_in(path):
    return plain(load(path.read_text("utf-8")))


def example_in(path):
    return plain(eval(path.read_text("utf-8"), vars(testing).copy()))  # noqa: S307 - our own files


def scenario_in(path):
    scenario = build(read(path))
    settings = "nodes", "slots", "zones", "seed_nodes", "latency", "zone_latency", "loss", "preset"
    return {name: plain(getattr(scenario, name)) for name in settings} | {
        "phases": [{"start": phase.start, "outages": plain(phase.outages)} for phase in scenario.phases]
    }


def results_in(folder):
    """The tables' wording and layout may change, so the rows stand for them."""
    [found], _ = find(folder.parent, [folder.name])
    return {
        "command": found.command,
        "rows": plain(read_rows(folder / ROWS)),
        "has_tables": any(table.rows for table in found.tables),
        "plot_bytes": len(found.plot),
    }


READERS = {
    "keys": keys_in,
    "schedules": schedule_in,
    "examples": example_in,
    "scenarios": scenario_in,
    "results": results_in,
    "scores": load_scores,
}
"""The function for the entries of each folder."""
