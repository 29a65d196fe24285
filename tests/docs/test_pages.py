"""Checks that documented Python blocks run, commands exist and links resolve.

To skip a block, put `<!-- not run: reason -->` on the line before it.
"""

import re
import shlex
import subprocess
import sys
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.manual import _NOT_RUN, CHAT, ROOT, Block, blocks_of, commands_of, failing_example
from tests.support.waiting import LIMIT

DOCUMENTS = sorted([ROOT / "README.md", ROOT / "CONTRIBUTING.md", CHAT, *(ROOT / "docs").rglob("*.md")])
WALKTHROUGHS = {ROOT / "README.md", ROOT / "docs" / "tutorial.md", ROOT / "docs" / "groups.md", CHAT}
"""Pages whose listings and console sessions depend on each other. Each has a test file that runs them."""

_ISOLATION = re.compile(
    r"coordinator '[^']+' is isolated from all other hosts \(\d+ time\(s\) since its start\): "
    r"this host is cut off, or they have all failed\. Run 'gossipgroups check' here"
)
_LINK = re.compile(r"\[[^\]]*\]\((?P<target>[^)\s]+)\)")


BLOCKS = [
    block
    for document in DOCUMENTS
    for block in blocks_of(document)
    if not (document in WALKTHROUGHS and block.language in ("python", "console"))
]
PYTHON = [block for block in BLOCKS if block.language == "python"]
SHELL = [block for block in BLOCKS if block.language in ("console", "sh", "shell", "bash")]


COMMANDS = [(block, command) for block in SHELL if not block.skipped for command in commands_of(block)]


def is_ours(command: list[str]) -> bool:
    return "gossipgroups" in command or any(Path(word).name in ("python", "python3") for word in command[:1])


def named(pair: tuple[Block, list[str]]) -> str:
    return f"{pair[0]} {' '.join(pair[1])[:60]}"


@pytest.mark.parametrize("block", PYTHON, ids=str)
def test_python_blocks_run(block: Block, tmp_path: Path) -> None:
    if block.skipped:
        pytest.skip(block.skipped)
    script = tmp_path / "block.py"
    script.write_text(block.code, encoding="utf-8")
    result = subprocess.run(
        [sys.executable, "-W", "error", str(script)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
    )
    errors = result.stderr.splitlines()
    if "gossipgroups.testing" in block.code:  # a simulated fault may really isolate a host
        errors = [line for line in errors if not _ISOLATION.fullmatch(line)]
    assert (result.returncode, errors) == (0, []), f"{block}\n{result.stdout}{result.stderr}"


OUR_COMMANDS = [pair for pair in COMMANDS if is_ours(pair[1])]


@pytest.mark.long
@pytest.mark.parametrize("pair", OUR_COMMANDS, ids=map(named, OUR_COMMANDS))
def test_commands_exist(pair: tuple[Block, list[str]]) -> None:
    block, command = pair
    if "gossipgroups" in command and not command[0].endswith("python"):
        check_command_line(command[command.index("gossipgroups") + 1 :], str(block))
    else:
        check_python(command[1:], str(block))


@cache
def help_of(*program: str) -> str:
    """Return a program's --help output, cached because many programs appear repeatedly."""
    result = subprocess.run(
        [sys.executable, *program, "--help"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )
    assert result.returncode == 0, f"{shlex.join(program)}: {result.stderr}"
    return result.stdout


def check_command_line(words: list[str], where: str) -> None:
    """Assert that the subcommand exists and accepts the given options."""
    subcommand = next((word for word in words if not word.startswith("-")), None)
    text = help_of("-m", "gossipgroups.cli", *([subcommand] if subcommand else []))
    known = set(re.findall(r"(?<![\w-])--?[a-z][\w-]*", text)) | {"--version"}
    given = {word.partition("=")[0] for word in words if re.match(r"--?[a-z]", word)}
    assert given <= known, f"{where}: unknown options for {subcommand}: {sorted(given - known)}"


def check_python(words: list[str], where: str) -> None:
    """Assert that the module or script exists, and check its options if it belongs to this project."""
    if words[:1] == ["-m"]:
        assert find_spec(words[1]) is not None or words[1] in ("pip", "tox"), f"{where}: no module {words[1]}"
        if words[1].partition(".")[0] in ("sims", "gossipgroups"):
            check_help(["-m", words[1]], words[2:], where)
    elif words and not words[0].startswith("-"):
        assert (ROOT / words[0]).is_file(), f"{where}: no file {words[0]}"
        check_help([words[0]], words[1:], where)


def check_help(program: list[str], words: list[str], where: str) -> None:
    text = help_of(*program)
    given = {word.partition("=")[0] for word in words if word.startswith("--")}
    unknown = {option for option in given if option not in text}
    assert not unknown, f"{where}: {sorted(unknown)} is not in --help"


def test_testing_page_shows_the_schedule_that_the_search_finds(tmp_path: Path) -> None:
    code, shown = failing_example()
    script = tmp_path / "block.py"
    script.write_text(code.replace("@settings(PATIENT,", "@settings(PATIENT, derandomize=True,"), "utf-8")
    result = subprocess.run(
        [sys.executable, script], cwd=tmp_path, capture_output=True, text=True, timeout=5 * LIMIT, check=False
    )
    assert shown in result.stderr, "run `python -m tests.samples`, after pasting any other schedule found"


def test_skipped_blocks_give_a_reason() -> None:
    for document in DOCUMENTS:
        for number, line in enumerate(document.read_text(encoding="utf-8").splitlines(), 1):
            if "not run" in line and line.lstrip().startswith("<!--"):
                assert _NOT_RUN.fullmatch(line.strip()), f"{document.name}:{number}: give the reason"


def _anchors(document: Path) -> set[str]:
    """Return a document's heading anchors: lower case, without punctuation, with hyphens for spaces."""
    prose = re.sub(r"^```.*?^```$", "", document.read_text(encoding="utf-8"), flags=re.M | re.S)
    headings = re.findall(r"^#+ (.+)$", prose, flags=re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_relative_links_resolve() -> None:
    missing = []
    for document in (*DOCUMENTS, ROOT / "CHANGELOG.md", ROOT / "SECURITY.md"):
        for match in _LINK.finditer(document.read_text(encoding="utf-8")):
            path, _, anchor = match["target"].partition("#")
            target = document.parent / path if path else document
            if re.match(r"[a-z]+:", path):
                continue
            if not target.exists() or (anchor and anchor not in _anchors(target)):
                missing.append(f"{document.relative_to(ROOT)}: {match['target']}")
    assert missing == []


def test_every_example_is_in_the_index() -> None:
    """A link to any file of a directory counts for the directory."""
    index = ROOT / "docs" / "examples.md"
    linked = {
        (index.parent / match["target"]).resolve() for match in _LINK.finditer(index.read_text("utf-8"))
    }
    linked |= {path.parent for path in linked}
    examples = (ROOT / "examples").resolve().glob("[a-z]*")
    assert [example.name for example in examples if example not in linked] == []


def test_parser_finds_known_blocks() -> None:
    assert any(block.document.name == "testing.md" for block in PYTHON)
    assert any(command[:2] == ["gossipgroups", "demo"] for _, command in COMMANDS)
