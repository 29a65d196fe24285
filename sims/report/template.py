"""Assembles a self-contained page from the files in this package, and the shared style sheet and player."""

from gossipgroups.testing.page.template import render as render_from


def render(template: str, script: str, record: str, **values: object) -> str:
    """Fill a template of this package with a script and its JSON record. `values` must be escaped."""
    return render_from(__package__, template, [script], record, **values)
