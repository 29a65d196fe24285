"""Runs CI, or the README's commands, in a fresh clone that has the checkout's uncommitted changes."""

from __future__ import annotations

import os
import pwd
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click

from checks.ledger import list_checkout

CI_MINUTES = 40
README_MINUTES = 5
USER = "nobody"


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
def ci() -> None:
    """Run .ci/run, and fail if it exceeds its time."""
    with _clone() as clone:
        _run(".ci/run", CI_MINUTES, cwd=clone, env=_environment())


@main.command()
def readme() -> None:
    """Run the README's first two commands as an ordinary user, with the system's Python. Needs root."""
    commands = re.findall(r"^```sh\n(.*?)\n```", Path("README.md").read_text("utf-8"), re.M | re.S)[:2]
    user = pwd.getpwnam(USER)
    for command in commands:
        with _clone() as clone:
            home = clone.parent
            subprocess.run(["chown", "-R", f"{user.pw_uid}:{user.pw_gid}", home], check=True)
            # Variables such as XDG_RUNTIME_DIR name folders that belong to root.
            environment = {
                name: value for name, value in _environment().items() if not name.startswith("XDG_")
            }
            environment |= {"HOME": str(home), "USER": USER, "LOGNAME": USER, "PATH": "/usr/bin:/bin"}
            identity = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            _run(command, README_MINUTES, cwd=clone, env=environment, **identity)


@contextmanager
def _clone() -> Iterator[Path]:
    with TemporaryDirectory(prefix="clone-") as folder:
        Path(folder).chmod(0o755)  # some tests start processes as another user
        clone = Path(folder) / "gossipgroups"
        # With hard links, a change of the clone's owner would also affect the checkout's history.
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", "--no-checkout", ".", clone], check=True)
        subprocess.run(["git", "reset", "--quiet"], cwd=clone, check=True)
        for path in list_checkout():
            (clone / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, clone / path)
        yield clone


def _environment() -> dict[str, str]:
    """Leave out the variables that would lead Python back to the checkout or to its environment."""
    ours = ("PYTHON", "VIRTUAL_ENV")
    return {name: value for name, value in os.environ.items() if not name.startswith(ours)}


def _run(command: str, limit: float, **options: Any) -> None:
    began = time.monotonic()
    with subprocess.Popen(["bash", "-c", command], **options) as process:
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
    main(prog_name="python -m checks.fresh_clone")
