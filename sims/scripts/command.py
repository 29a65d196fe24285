"""The command line of a long script: `--quick`, and the command that resumes an interrupted run."""

import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click
from click.core import ParameterSource

from sims.scripts.catalogue import BY_NAME, expand_quick


class LongCommand(click.Command):
    """A command whose `--quick` stands for the options that the catalogue gives for `script`."""

    def __init__(self, *args: Any, script: str, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._script = script
        explanation = f"Short for: {BY_NAME[script].quick_options}"
        self.params.append(click.Option(["--quick"], is_flag=True, expose_value=False, help=explanation))

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, expand_quick(self._script, args))


def as_typed(parameter: click.Parameter, value: Any) -> list[str]:
    """Return the command-line arguments that give a parameter this value."""
    if value is None or value is False:
        return []
    if isinstance(parameter, click.Argument):
        return list(map(str, value if parameter.nargs != 1 else [value]))
    if value is True:
        return parameter.opts[:1]
    uses = value if parameter.multiple else [value]
    return [
        str(word) for use in uses for word in (parameter.opts[0], *(use if parameter.nargs > 1 else [use]))
    ]


def resume_advice(script: str, **changes: Any) -> str:
    """Return advice to repeat the current command, with other values for the parameters in `changes`."""
    context = click.get_current_context()
    given = {
        name: value
        for name, value in context.params.items()
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    } | changes
    arguments: list[str] = []
    for parameter in context.command.params:
        arguments += as_typed(parameter, given.get(parameter.name or ""))
    python = "python" if shutil.which("python") == sys.executable else shlex.quote(sys.executable)
    return f"To resume: {python} -m {script} {shlex.join(arguments)}"


@contextmanager
def on_interrupt(advise: Callable[[], str]) -> Iterator[None]:
    """Print advice to stderr if Ctrl-C ends the block."""
    is_interrupted = False
    try:
        yield
    except* KeyboardInterrupt:  # trio wraps it, if a run is in this process
        click.echo(f"\nInterrupted. {advise()}", err=True, nl=False)  # click ends the line
        is_interrupted = True
    if is_interrupted:
        raise KeyboardInterrupt
