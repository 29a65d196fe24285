"""Smoke test of the installed package: `python -m tests.installed`.

Run it in a directory that has `tests/`, `sims/` and `pyproject.toml` but not the package. In a checkout, the
source would shadow the installed wheel.
"""

import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

import gossipgroups

QUICK = [f"tests/api/test_{name}.py" for name in ("blocking", "asyncio", "coordinator", "errors")]
QUICK += [f"tests/conformance/test_{name}.py" for name in ("operations", "callbacks", "streams", "stop")]


def check() -> None:
    """Exit with an error unless the library is installed, and the simulations are not."""
    location = Path(gossipgroups.__file__).parent
    if location.parent not in {Path(sysconfig.get_path(key)) for key in ("purelib", "platlib")}:
        sys.exit(f"{location} is not the installed package")
    if (location.parent / "sims").exists():
        sys.exit("the top-level package sims must not be installed")


def main() -> None:
    """Check the installation, then run the demo, a simulation and the quick API tests."""
    check()
    command = Path(sysconfig.get_path("scripts"), "gossipgroups")
    subprocess.run([command, "demo"], check=True)
    with tempfile.TemporaryDirectory() as folder:  # the page needs the package's data files
        flags = ["--nodes", "3", "--shards", "4", "--duration", "1s", "--html", "run.html"]
        subprocess.run([command, "simulate", *flags], cwd=folder, check=True)
    subprocess.run([sys.executable, "-m", "pytest", "-q", "-n", "2", "-m", "not long", *QUICK], check=True)


if __name__ == "__main__":
    main()
