"""Command lines that worked with any release must keep working.

`released_commands.txt` has them: each command with only what it requires, and then with all of its options.
There is a line for each value of a choice, and for both ends of a range. It is the union over all releases.
After a release, run this at the released commit and append the new lines, with a valid value wherever an
option rejects the placeholder "text":

    python -m tests.compat.test_released_commands
"""

from __future__ import annotations

import argparse
import re
import runpy
import shlex
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import pytest

ROOT = Path(__file__).parents[2]
RELEASED = Path(__file__).with_name("released_commands.txt")

Parser = click.Command | argparse.ArgumentParser
read_arguments = argparse.ArgumentParser.parse_args


def start(line: str, on_click: tuple[str, Callable[..., Any]], on_argparse: Callable[..., Any]) -> Any:
    """Run `python -m …` with a method of click's commands, and argparse's `parse_args`, replaced.

    Returns the exit status.
    """
    _, _, module, *arguments = shlex.split(line)
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        patch.chdir(ROOT)
        patch.setattr(sys, "argv", [module, *arguments])
        patch.setattr(click.Command, *on_click)
        patch.setattr(argparse.ArgumentParser, "parse_args", on_argparse)
        warnings.simplefilter("ignore", RuntimeWarning)  # another test may have imported the module
        with pytest.raises(SystemExit) as ended:
            runpy.run_module(module, run_name="__main__")
    return ended.value.code


def parse(line: str) -> Any:
    """Return the exit status of a command that ends when it has parsed its arguments."""

    def parse_only(parser: argparse.ArgumentParser, *arguments: Any) -> None:
        read_arguments(parser, *arguments)
        sys.exit()

    # click has parsed everything when it invokes a command.
    return start(line, ("invoke", lambda *_: None), parse_only)


def test_released_command_lines_are_accepted(capsys: pytest.CaptureFixture[str]) -> None:
    refused = []
    for line in RELEASED.read_text("utf-8").splitlines():
        status = parse(line)
        printed = capsys.readouterr()
        if status:
            refused.append(f"{line}\n{printed.err}")
    assert not refused, "\n".join(refused)


@pytest.mark.parametrize("command", ["gossipgroups.cli node", "sims.explore", "sims.loopback"])
def test_a_command_line_with_an_option_that_is_gone_is_refused(command: str) -> None:
    assert parse(f"python -m {command} --gone") == 2


def write_lines(line: str, parser: Parser) -> Iterator[str]:
    """Yield command lines for a command and its subcommands."""
    if isinstance(parser, click.Command):
        options = [(_uses_in_click(each), each.required) for each in parser.params]
    else:
        options = [
            (_uses_in_argparse(each), each.required) for each in parser._actions if each.dest != "help"
        ]
    if not isinstance(parser, click.Group):
        yield " ".join([line, *(uses[0] for uses, required in options if required)])
    for place in range(max((len(uses) for uses, _ in options), default=0)):
        yield " ".join([line, *(uses[min(place, len(uses) - 1)] for uses, _ in options)])
    for name, subcommand in getattr(parser, "commands", {}).items():
        yield from write_lines(f"{line} {name}", subcommand)


def _uses_in_click(parameter: click.Parameter) -> list[str]:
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


def _uses_in_argparse(action: argparse.Action) -> list[str]:
    if action.nargs == 0:
        return list(action.option_strings)
    examples = {"int": "7", "float": "0.5", "_phases": "start,idle"}
    values = action.choices or [examples[getattr(action.type, "__name__", "")]]
    return [f"{spelling} {value}" for spelling in action.option_strings for value in values]


def main() -> None:
    """Write the command lines of all commands that the documents name."""
    documents = "".join(path.read_text("utf-8") for path in (ROOT / "docs").glob("*.md"))
    modules = {"gossipgroups.cli", *re.findall(r"python -m (sims[\w.]*\w)", documents)}
    for module in sorted(modules):
        found: list[Parser] = []

        def keep(parser: Parser, *_: Any, found: list[Parser] = found, **__: Any) -> None:
            found.append(parser)
            sys.exit()

        start(f"python -m {module} --help", ("main", keep), keep)
        print(*dict.fromkeys(write_lines(f"python -m {module}", found[0])), sep="\n")


if __name__ == "__main__":
    main()
