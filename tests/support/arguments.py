"""Parses a command line without running its command."""

import argparse
import runpy
import shlex
import sys
import warnings
from pathlib import Path
from typing import Any

import click
import pytest

ROOT = Path(__file__).parents[2]
read_arguments = argparse.ArgumentParser.parse_args


def parse(line: str) -> Any:
    """Parse `python -m …` without running the command, and return the exit status."""

    def parse_only(parser: argparse.ArgumentParser, *arguments: Any) -> None:
        read_arguments(parser, *arguments)
        sys.exit()

    _, _, module, *arguments = shlex.split(line)
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        patch.chdir(ROOT)
        patch.setattr(sys, "argv", [module, *arguments])
        patch.setattr(click.Command, "invoke", lambda *_: None)  # by then, click has parsed everything
        patch.setattr(argparse.ArgumentParser, "parse_args", parse_only)  # for `tests/sims/test_scripts.py`
        warnings.simplefilter("ignore", RuntimeWarning)  # another test may have imported the module
        with pytest.raises(SystemExit) as ended:
            runpy.run_module(module, run_name="__main__")
    return ended.value.code
