"""Puts tables into a Markdown document, between `<!-- tables: NAME -->` and `<!-- end -->`.

Text outside the markers is never changed. A section is left unchanged if its experiment has no results.
`<!-- tables: NAME, only 2 -->` takes only the second of the experiment's tables.

A document such as `results.md` may instead leave an experiment's markers to a page of its own,
`results/NAME.md`.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from textwrap import fill

import click

from sims.report.removed import REMOVED
from sims.report.results import Found

PROSE_WIDTH = 110

_HEAD = r"<!-- tables: (?P<name>[\w-]+)(?:, only (?P<number>\d+))? -->"
_PART = re.compile(rf"(?P<head>{_HEAD}\n).*?(?P<end>^<!-- end -->$)", re.S | re.M)
_MARKER = re.compile(rf"^(?:{_HEAD}|<!-- end -->)$", re.M)


def names_in(text: str) -> list[str]:
    """Return the experiment names in a document's markers, in order. Raises `ClickException`."""
    markers = [match["name"] for match in _MARKER.finditer(text)]
    names, ends = markers[::2], markers[1::2]
    if len(names) != len(ends) or None in names or any(end is not None for end in ends):
        raise click.ClickException(
            "unbalanced markers: each <!-- tables: NAME --> requires an <!-- end --> before the next one"
        )
    return names


def page_of(document: Path, name: str) -> Path:
    """Return the file that is to hold an experiment's tables. Raises `ClickException`."""
    own_page = document.with_suffix("") / f"{name}.md"
    if name not in names_in(document.read_text("utf-8")) and own_page.is_file():
        return own_page
    return document


def update(document: Path, results: Sequence[Found]) -> None:
    """Write the tables into the document and its pages, or raise `ClickException` and change no file."""
    by_page: dict[Path, list[Found]] = {}
    for result in results:
        name = result.experiment.name
        page = page_of(document, name)
        # The manual has no place for a removed experiment, whose results may still lie beside the others.
        if name not in REMOVED or name in names_in(page.read_text("utf-8")):
            by_page.setdefault(page, []).append(result)
    texts = {page: filled(page.read_text("utf-8"), placed) for page, placed in by_page.items()}
    for page, text in texts.items():
        page.write_text(text, "utf-8")


def filled(text: str, results: Sequence[Found]) -> str:
    """Return the document with the result tables inserted. Raises `ClickException`."""
    unplaced = [result.experiment.name for result in results if result.experiment.name not in names_in(text)]
    if unplaced:
        raise click.ClickException(
            f"no markers for {', '.join(unplaced)}; add <!-- tables: {unplaced[0]} --> and <!-- end -->"
        )
    by_name = {result.experiment.name: result for result in results}

    def fill_part(match: re.Match[str]) -> str:
        found = by_name.get(match["name"])
        if found is None:
            return match[0]
        if match["number"]:
            found = _with_one_table(found, int(match["number"]))
        return f"{match['head']}\n{_part(found)}\n{match['end']}"

    return _PART.sub(fill_part, text)


def _with_one_table(found: Found, number: int) -> Found:
    if not 1 <= number <= len(found.tables):
        raise click.ClickException(
            f"cannot insert table {number} of {found.experiment.name}; "
            f"give its marker a number from 1 to {len(found.tables)}"
        )
    return replace(found, tables=(found.tables[number - 1],))


def _part(found: Found) -> str:
    tables = "\n".join(replace(table, note=_wrapped(table.note)).markdown() for table in found.tables)
    return f"```sh\n{found.command}\n```\n\n{_wrapped(found.facts + '.')}\n\n{tables}"


def _wrapped(prose: str) -> str:
    return fill(prose, PROSE_WIDTH, break_long_words=False, break_on_hyphens=False)
