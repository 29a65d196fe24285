"""Run CI, or the README's commands, in a fresh clone of HEAD, and hold them to their time limits."""

import os
import pwd
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click

CI_MINUTES = 40
README_MINUTES = 5
USER = "nobody"
INHERITED_SETTINGS = ("PYTHON", "VIRTUAL_ENV", "TOX", "GOSSIPGROUPS_", "HYPOTHESIS_")
"""Prefixes of the variables that lead back to the checkout or its environment, or change the tests."""


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
def ci() -> None:
    """Run .ci/run."""
    with _clone() as clone:
        _run(".ci/run", CI_MINUTES, cwd=clone, env=_environment())


@main.command()
def readme() -> None:
    """Run the README's first two commands as an ordinary user, with this Python as `python3`. Needs root."""
    if os.geteuid() != 0:
        raise click.ClickException(f"cannot run the README's commands as the user {USER}; run this as root")
    user = pwd.getpwnam(USER)
    # The system's own Python may be too old. The links may lead through folders that only root can read.
    path = f"{Path(sys.base_prefix, 'bin').resolve()}:/usr/bin:/bin"
    for position in range(2):
        with _clone() as clone:
            blocks = re.findall(r"^```sh\n(.*?)\n```", (clone / "README.md").read_text("utf-8"), re.M | re.S)
            home = clone.parent
            subprocess.run(["chown", "-R", f"{user.pw_uid}:{user.pw_gid}", home], check=True)
            # Variables such as XDG_RUNTIME_DIR name folders that belong to root.
            environment = {
                name: value for name, value in _environment().items() if not name.startswith("XDG_")
            }
            environment |= {"HOME": str(home), "USER": USER, "LOGNAME": USER, "PATH": path}
            identity = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            _run(blocks[position], README_MINUTES, cwd=clone, env=environment, **identity)


@contextmanager
def _clone() -> Iterator[Path]:
    with TemporaryDirectory(prefix="clone-") as folder:
        Path(folder).chmod(0o755)  # some tests start processes as another user
        clone = Path(folder) / "gossipgroups"
        # With hard links, a change of the clone's owner would also affect the checkout's history.
        git = ["git", "-c", "advice.detachedHead=false"]
        subprocess.run([*git, "clone", "--quiet", "--no-hardlinks", ".", clone], check=True)
        yield clone


def _environment() -> dict[str, str]:
    """Return the variables of a new shell. The seed of the hashes stays, because the gate fixes it."""
    return {
        name: value
        for name, value in os.environ.items()
        if name == "PYTHONHASHSEED" or not name.startswith(INHERITED_SETTINGS)
    }


def _run(command: str, limit: float, **options: Any) -> None:
    began = time.monotonic()
    with subprocess.Popen(["bash", "-e", "-c", command], **options) as process:
        try:
            process.wait()
        except KeyboardInterrupt:
            process.wait()  # it has had the signal too, and needs the clone until it has cleaned up
            raise
    minutes = (time.monotonic() - began) / 60
    if process.returncode != 0:
        raise click.ClickException(f"`{command}` exited with status {process.returncode}")
    if minutes > limit:
        raise click.ClickException(
            f"`{command}` passed, but took {minutes:.1f} minutes instead of at most {limit:g}; "
            "use an idle machine, or move tests to a later tier"
        )
    click.echo(f"`{command}` passed in {minutes:.1f} minutes")


if __name__ == "__main__":
    main(prog_name="python -m tests.tools.fresh_clone")
