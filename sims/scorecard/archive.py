"""Extracts the packages of a commit from git. The compatibility tests use this too."""

import io
import subprocess
from pathlib import Path
from zipfile import ZipFile

ROOT = Path(__file__).parents[2]


class CommitUnavailable(Exception):
    """git or the commit is missing."""


def extract(commit: str, folder: Path, *packages: str) -> None:
    """Write the packages into `folder`. Raises `CommitUnavailable`."""
    command = ["git", "archive", "--format=zip", "--", commit, *packages]
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True)
    except FileNotFoundError:
        raise CommitUnavailable(f"cannot extract commit {commit}: git is missing; install it") from None
    except subprocess.CalledProcessError as error:
        raise CommitUnavailable(
            f"cannot extract commit {commit}: {error.stderr.decode(errors='replace').strip()}; "
            "use a git checkout that has it, and in a shallow one, run `git fetch --unshallow`"
        ) from None
    with ZipFile(io.BytesIO(archive.stdout)) as files:
        files.extractall(folder)
