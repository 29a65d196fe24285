"""Command lines that worked with the last release must keep working.

`released_commands.txt` lists each command with its required arguments only, and then with all options. It
covers every value of a choice and both ends of a range. To break a line on purpose, change it in the commit
that adds the upgrade step to the changelog.

After a release, run this at the released commit and append the new lines, with a valid value wherever an
option rejects the placeholder "text", and separate lines for options that exclude each other:

    python -m tests.compat.test_released_commands
"""

from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from gossipgroups.cli.commands import gossipgroups
from tests.support.arguments import parse

RELEASED = Path(__file__).with_name("released_commands.txt")

COMMAND = "python -m gossipgroups.cli"


def test_released_command_lines_are_accepted(capsys: pytest.CaptureFixture[str]) -> None:
    rejected = []
    for line in RELEASED.read_text("utf-8").splitlines():
        status = parse(line)
        printed = capsys.readouterr()
        if status:
            rejected.append(f"{line}\n{printed.err}")
    assert not rejected, "\n".join(rejected)


def test_unknown_option_is_rejected() -> None:
    assert parse(f"{COMMAND} node --gone") == 2


def write_lines(line: str, parser: click.Command) -> Iterator[str]:
    """Yield command lines for a command and its subcommands."""
    options = [(_uses_of(parameter), parameter.required) for parameter in parser.params]
    if not isinstance(parser, click.Group):
        yield " ".join([line, *(uses[0] for uses, required in options if required)])
    for index in range(max((len(uses) for uses, _ in options), default=0)):
        yield " ".join([line, *(uses[min(index, len(uses) - 1)] for uses, _ in options)])
    for name, subcommand in getattr(parser, "commands", {}).items():
        # Only a context reveals the options of a command that is imported on demand.
        context = subcommand.make_context(name, [], resilient_parsing=True)
        yield from write_lines(f"{line} {name}", context.command)


def _uses_of(parameter: click.Parameter) -> list[str]:
    """Return an option with each of its values, or the values of an argument."""
    spellings = [*parameter.opts, *parameter.secondary_opts]
    if getattr(parameter, "is_flag", False):
        return spellings
    kind = parameter.type
    if isinstance(kind, click.Choice):
        values = list(kind.choices)
    elif isinstance(kind, click.IntRange | click.FloatRange):
        lowest = (kind.min or 0) + (0.001 if kind.min_open else 0)
        values = [str(lowest), str(1_000_000 if kind.max is None else kind.max)]
    else:
        examples = {"integer": "7", "float": "0.5", "share": "5%", "file": "README.md", "directory": "docs"}
        values = [examples.get(kind.name, "text")]
    if isinstance(parameter, click.Argument):
        return values
    return [f"{spelling} {value}" for spelling in spellings for value in values]


if __name__ == "__main__":
    print(*dict.fromkeys(write_lines(COMMAND, gossipgroups)), sep="\n")
