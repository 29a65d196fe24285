"""Assembles a self-contained page from a template, its script, and the shared style sheet and player."""

from __future__ import annotations

from importlib.resources import files
from string import Template


def render(package: str, template: str, script: str, record: str, **values: object) -> str:
    """Fill a package's template with its script and their JSON record. `values` must be escaped."""
    return Template(_part(package, template)).substitute(
        values,
        style=_part(__package__, "page.css"),
        script=_part(__package__, "player.js") + _part(package, script),
        # Inside a script element, escape only the character that could close it.
        record=record.replace("<", "\\u003c"),
    )


def _part(package: str, name: str) -> str:
    return files(package).joinpath(name).read_text("utf-8")
