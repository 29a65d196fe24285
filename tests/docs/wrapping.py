"""Wraps the prose of Markdown pages at one width, for `tests.samples`."""

import re
from pathlib import Path

from markdown_it import MarkdownIt

WIDTH = 110
"""As for the source code. Tables, code blocks, headings and single long words may be wider."""

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    page
    for pattern in ("*.md", "docs/**/*.md", "examples/*/README.md", "sims/**/README.md")
    for page in ROOT.glob(pattern)
)

_PARSER = MarkdownIt("commonmark").enable("table")
_WORD = re.compile(r"(?:``.+?``|`[^`]+`|\S)+")
"""A code span stays on one line, so that it can be searched for."""
_BLOCK_MARKER = re.compile(r"[-+*>|]|#+|\d+[.)]|=+|-+|<.*|```.*")
"""A word that would start another block at the beginning of a line."""
_LINE_PREFIX = re.compile(r"(?: +|> ?|[-*+] +|\d+[.)] +)*")


def filled(text: str, first_prefix: str = "") -> list[str]:
    """Return the lines of one paragraph. `first_prefix` is its indentation, with any list marker."""
    words: list[str] = []
    for word in _WORD.findall(" ".join(line.strip() for line in text.splitlines())):
        if words and _BLOCK_MARKER.fullmatch(word):
            words[-1] += f" {word}"
        else:
            words.append(word)

    later_prefix = re.sub(r"[^>]", " ", first_prefix)
    lines = [first_prefix + words[0]]
    for word in words[1:]:
        if len(lines[-1]) + 1 + len(word) <= WIDTH:
            lines[-1] += f" {word}"
        else:
            lines.append(later_prefix + word)
    return lines


def wrapped(page: str) -> str:
    """Refill each paragraph that has too long a line. The others stay as their author has broken them."""
    lines = page.split("\n")
    paragraphs = [token.map for token in _PARSER.parse(page) if token.type == "paragraph_open"]
    for start, end in reversed(paragraphs):
        first, *others = lines[start:end]
        if any(len(line) > WIDTH for line in lines[start:end]):
            prefix = _LINE_PREFIX.match(first)[0]
            text = [first.removeprefix(prefix), *(line.lstrip("> ") for line in others)]
            lines[start:end] = filled("\n".join(text), prefix)
    return "\n".join(lines)
