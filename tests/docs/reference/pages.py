"""Writes the entries of the reference as Markdown."""

import re
import textwrap
from collections.abc import Iterator
from functools import cache

import griffe

from tests.docs.reference.entries import ROOT, Entry, entry_of, find, sections_of
from tests.docs.reference.outline import PAGES, Page
from tests.docs.wrapping import filled, wrapped

_SECTION = griffe.DocstringSectionKind
_NOTICE = "<!-- Generated from the docstrings by `python -m tests.samples`. Edit those instead. -->"
_SIGNATURE_WIDTH = 88
"""What the site shows without scrolling."""
_PATH_OR_CODE = re.compile(r"`?docs/(?P<page>[\w/-]+\.md)(?:#(?P<anchor>[\w-]+))?`?|`(?P<code>[^`]+)`")


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


@cache
def tasks_of(file: str) -> dict[str, list[Entry]]:
    (page,) = [page for page in PAGES if page.file == file]
    return {task: [entry_of(path) for path in page.paths(task)] for task in page.tasks}


def entries_of(page: Page) -> list[Entry]:
    return [entry for entries in tasks_of(page.file).values() for entry in entries]


@cache
def _headings() -> dict[str, tuple[str, str]]:
    """Return the page and the heading of each entry, by its title."""
    headings = {}
    for page in PAGES:
        taken = set(map(anchor_of, page.tasks))
        for entry in entries_of(page):
            # Anchors ignore case, so `Membership` would otherwise share one with `membership`.
            heading = f"{entry.title} (class)" if anchor_of(entry.title) in taken else entry.title
            taken.add(anchor_of(heading))
            headings[entry.title] = (page.file, heading)
            headings |= {method.title: (page.file, method.title) for method in entry.methods}
    return headings


def _title_of(page: str, anchor: str | None) -> str:
    """Return the heading that a path in a docstring refers to."""
    generated = [heading for file, heading in _headings().values() if file == page]
    if generated:
        (outline,) = [listed for listed in PAGES if listed.file == page]
        headings = [outline.title, *outline.tasks, *generated]
    else:
        prose = re.sub(r"^```.*?^```$", "", (ROOT / "docs" / page).read_text("utf-8"), flags=re.M | re.S)
        headings = re.findall(r"^#+ (.+)$", prose, re.M)
    for heading in headings:
        if anchor in (None, anchor_of(heading)):
            return heading
    raise LookupError(f"a docstring refers to docs/{page}#{anchor}, but that page has no such heading")


class _Writer:
    """Writes one entry, and links the first mention of each other public name."""

    def __init__(self, file: str, title: str) -> None:
        self._file = file
        self._linked = {title, title.partition(".")[0]}

    def entry(self, entry: Entry, level: int) -> Iterator[str]:
        self._linked |= {*entry.parameters, *entry.attributes}
        yield f"{'#' * level} {_headings()[entry.title][1]}"
        if entry.signature:
            lines = textwrap.wrap(entry.signature, _SIGNATURE_WIDTH, subsequent_indent="    ")
            yield "\n".join(["```text", *lines, "```"])

        kinds = [section.kind for section in entry.sections]
        for section in entry.sections:
            if section.kind is _SECTION.attributes:
                yield from self._attributes(entry)
            else:
                yield from self.section(section)
        if _SECTION.attributes not in kinds:
            yield from self._attributes(entry)
        if entry.base:
            yield self._with_links(f"It also has the attributes of `{entry.base}`.")

        for method in entry.methods:
            yield from _Writer(self._file, method.title).entry(method, level + 1)

    def section(self, section: griffe.DocstringSection) -> Iterator[str]:
        if section.kind is _SECTION.text:
            yield self._with_links(section.value)
        elif section.kind is _SECTION.parameters:
            yield from self._list("Arguments", {item.name: item.description for item in section.value})
        elif section.kind is _SECTION.raises:
            yield from self._list(
                "Raises", {str(item.annotation): item.description for item in section.value}
            )
        elif section.kind in (_SECTION.returns, _SECTION.yields):
            (item,) = section.value
            yield f"**{section.kind.value.title()}:** {self._with_links(item.description)}"
        elif section.kind is _SECTION.admonition and section.title == "Example":
            yield f"```python\n{section.value.description}\n```"
        elif section.kind is _SECTION.admonition:
            text = self._with_links(section.value.description)
            is_list_or_table = re.match(r"- |\d\. |\|", text)
            yield f"**{section.title}**\n\n{text}" if is_list_or_table else f"**{section.title}.** {text}"
        else:
            raise NotImplementedError(f"the reference cannot show a section of {section.kind.value}")

    def _attributes(self, entry: Entry) -> Iterator[str]:
        yield from self._list("Attributes", {name: text for name, text in entry.attributes.items() if text})

    def _list(self, title: str, items: dict[str, str]) -> Iterator[str]:
        lines = []
        for name, description in items.items():
            first, *others = self._with_links(f"`{name}`: {description}").split("\n\n")
            lines += filled(first, "- ")
            lines += [f"\n{textwrap.indent(paragraph, '  ')}" for paragraph in others]
        if lines:
            yield f"**{title}**"
            yield "\n".join(lines)

    def _with_links(self, text: str) -> str:
        return _PATH_OR_CODE.sub(self._link, text)

    def _link(self, match: re.Match[str]) -> str:
        if match["page"]:
            page, anchor = match["page"], match["anchor"]
            label = _title_of(page, anchor)
        else:
            name, label = match["code"], match[0]
            # A plain word such as `call` or `owner` often means something else.
            if name not in _headings() or name in self._linked or re.fullmatch("[a-z]+", name):
                return label
            self._linked.add(name)
            page, heading = _headings()[name]
            anchor = anchor_of(heading)
        if anchor is None:
            return f"[{label}]({page})"
        return f"[{label}]({'' if page == self._file else page}#{anchor})"


def text_of(page: Page) -> str:
    blocks = [f"# {page.title}", _NOTICE]
    for section in sections_of(find(page.module)):
        blocks += _Writer(page.file, page.module).section(section)
    blocks.append(" · ".join(f"[{task}](#{anchor_of(task)})" for task in page.tasks))
    for task, entries in tasks_of(page.file).items():
        blocks.append(f"## {task}")
        for entry in entries:
            blocks += _Writer(page.file, entry.title).entry(entry, 3)
    return wrapped("\n\n".join(blocks) + "\n")
