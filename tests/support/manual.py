"""Extracts the code blocks, commands and sample output from the manual's pages."""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
CHAT = ROOT / "examples" / "chat" / "README.md"
_NOT_RUN = re.compile(r"<!-- not run: (?P<reason>\S.*?) *-->")


@dataclass(frozen=True)
class Block:
    """A fenced code block."""

    document: Path
    line: int
    language: str
    code: str
    skipped: str | None
    """The reason for skipping the block, if any."""

    def __str__(self) -> str:
        return f"{self.document.relative_to(ROOT)}:{self.line}"


def blocks_of(document: Path) -> list[Block]:
    """Return a document's fenced code blocks in order."""
    blocks: list[Block] = []
    fence: str | None = None
    code: list[str] = []
    start, indent, language, skipped, previous = 0, "", "", None, ""
    for number, line in enumerate(document.read_text(encoding="utf-8").splitlines(), 1):
        if fence is None:
            opening = re.match(r"(?P<indent> {0,4})(?P<fence>```+)(?P<language>[\w-]*) *$", line)
            if opening:
                indent, fence, language = opening["indent"], opening["fence"], opening["language"]
                marker = _NOT_RUN.fullmatch(previous.strip())
                skipped = marker["reason"] if marker else None
                start, code = number, []
            elif line.strip():
                previous = line
        elif line.strip() == fence:
            blocks.append(Block(document, start, language, "\n".join(code), skipped))
            fence, previous = None, ""
        else:
            code.append(line.removeprefix(indent))  # a block in a list is indented
    assert fence is None, f"{document.name}:{start}: unterminated code block"
    return blocks


def commands_of(block: Block) -> list[list[str]]:
    """Split a shell block into argument lists, dropping variable assignments and comments."""
    prompted = block.language == "console"
    commands: list[list[str]] = []
    for line in block.code.replace("\\\n", " ").splitlines():
        if prompted and not line.startswith("$ "):
            continue  # command output
        lexer = shlex.shlex(line.removeprefix("$ "), posix=True, punctuation_chars="|&;")
        lexer.whitespace_split = True
        words: list[str] = []
        for word in [*lexer, ";"]:
            if word and set(word) <= set("|&;"):
                if words:
                    commands.append([words[0].removeprefix(".venv/bin/"), *words[1:]])
                words = []
            elif words or not re.fullmatch(r"[A-Z_]+=\S*", word):
                words.append(word)
    return commands


def exchanges_of(block: Block) -> list[tuple[str, str]]:
    """Return each command of a console block, with the output that follows it."""
    return re.findall(r"^\$ (.*)((?:\n(?!\$ ).*)*)", block.code, re.M)


def failing_example() -> tuple[str, str]:
    """Return a script with the property test of testing.md, broken as the page says, and the report shown."""
    blocks = blocks_of(ROOT / "docs" / "testing.md")
    example = next(block for block in blocks if "@given" in block.code)
    code = re.sub(r".*watch_leave_group.*\n", "", example.code)
    return f"{code}\ntest_all_workers_see_each_other()\n", blocks[blocks.index(example) + 1].code
