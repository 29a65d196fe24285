"""Assembles the self-contained page of a run from its template, style sheet and scripts."""

import json
from collections.abc import Mapping
from html import escape
from importlib.resources import files
from string import Template

from gossipgroups.formatting.text import printable


def render_run(
    title: str, heading: str, introduction: str, summary: str, record: Mapping[str, object]
) -> str:
    """Return the page of a run. `summary` is HTML, and `record` is the data that the scripts draw."""
    return Template(_part("run.html")).substitute(
        style=_part("page.css"),
        script="".join(map(_part, ("player.js", "lanes.js", "run.js"))),
        # Inside a script element, escape only the character that could close it.
        record=json.dumps(record, separators=(",", ":")).replace("<", "\\u003c"),
        title=escape(printable(title)),
        heading=escape(printable(heading)),
        introduction=escape(printable(introduction)),
        summary=summary,
    )


def _part(name: str) -> str:
    return files(__package__).joinpath(name).read_text("utf-8")
