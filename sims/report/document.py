"""Puts tables into a Markdown document, between `<!-- tables: NAME -->` and `<!-- end -->`.

Text outside the markers is never changed. A section is left unchanged if its experiment has no results.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import click

from sims.report.results import Found

_PART = re.compile(r"(?P<head><!-- tables: (?P<name>[\w-]+) -->\n).*?(?P<end>^<!-- end -->$)", re.S | re.M)
_MARKER = re.compile(r"^<!-- (?:tables: (?P<name>[\w-]+)|end) -->$", re.M)


def names_in(text: str) -> list[str]:
    """Return the experiment names in a document's markers, in order. Raises `ClickException`."""
    markers = [match["name"] for match in _MARKER.finditer(text)]
    names, ends = markers[::2], markers[1::2]
    if len(names) != len(ends) or None in names or any(end is not None for end in ends):
        raise click.ClickException(
            "unbalanced markers: each <!-- tables: NAME --> requires an <!-- end --> before the next one"
        )
    return names


def filled(text: str, results: Sequence[Found]) -> str:
    """Return the document with the result tables inserted. Raises `ClickException`."""
    unplaced = [result.experiment.name for result in results if result.experiment.name not in names_in(text)]
    if unplaced:
        raise click.ClickException(
            f"no markers for {', '.join(unplaced)}; add <!-- tables: {unplaced[0]} --> and <!-- end -->"
        )
    parts = {result.experiment.name: _part(result) for result in results}

    def fill(match: re.Match[str]) -> str:
        part = parts.get(match["name"])
        return match[0] if part is None else f"{match['head']}\n{part}\n{match['end']}"

    return _PART.sub(fill, text)


def _part(found: Found) -> str:
    tables = "\n".join(table.markdown() for table in found.tables)
    return f"```sh\n{found.command}\n```\n\n{found.facts}.\n\n{tables}"
