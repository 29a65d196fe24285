"""Assembles a self-contained page from the HTML, CSS and JavaScript files in this package."""

from __future__ import annotations

from importlib.resources import files
from string import Template


def render(template: str, script: str, record: str, **values: object) -> str:
    """Fill a template with the style sheet, the player and its JSON record. `values` must be escaped."""
    return Template(_part(template)).substitute(
        values,
        style=_part("page.css"),
        script=_part("player.js") + _part(script),
        # Inside a script element, escape only the character that could close it.
        record=record.replace("<", "\\u003c"),
    )


def _part(name: str) -> str:
    return files(__package__).joinpath(name).read_text("utf-8")
