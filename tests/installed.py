"""Smoke test of the installed package: `python -m tests.installed compiled` (or `pure`).

Run it in a directory that has `tests/`, `sims/` and `pyproject.toml` but not the package. In a checkout, the
source would shadow the installed wheel.
"""

import importlib
import pkgutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from pathlib import Path

import gossipgroups
from gossipgroups import protocol

QUICK = [f"tests/api/test_{name}.py" for name in ("blocking", "asyncio", "coordinator", "errors")]
QUICK += [f"tests/conformance/test_{name}.py" for name in ("operations", "callbacks", "streams", "stop")]


def check(kind: str) -> None:
    """Exit with an error unless the package is installed and exactly the expected modules are compiled."""
    location = Path(gossipgroups.__file__).parent
    if location.parent not in {Path(sysconfig.get_path(key)) for key in ("purelib", "platlib")}:
        sys.exit(f"{location} is not the installed package")
    if (location.parent / "sims").exists():
        sys.exit("the top-level package sims must not be installed")
    targets = tomllib.loads(Path("pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]
    source_only = targets["wheel"]["hooks"]["mypyc"]["exclude"]
    count = 0
    for module in pkgutil.walk_packages(protocol.__path__, f"{protocol.__name__}."):
        file = Path(importlib.import_module(module.name).__file__ or "")
        is_compiled = file.suffix != ".py"
        if is_compiled != (kind == "compiled" and f"{file.name.split('.')[0]}.py" not in source_only):
            sys.exit(f"the package is not {kind}: {module.name} is {file}")
        count += is_compiled
    print(f"{location} is {kind}, with {count} compiled modules", flush=True)


def main(kind: str) -> None:
    """Check the installation, then run the demo, a simulation and the quick API tests."""
    check(kind)
    command = Path(sysconfig.get_path("scripts"), "gossipgroups")
    subprocess.run([command, "demo"], check=True)
    with tempfile.TemporaryDirectory() as folder:  # the page needs the package's data files
        flags = ["--nodes", "3", "--shards", "4", "--duration", "1s", "--html", "run.html"]
        subprocess.run([command, "simulate", *flags], cwd=folder, check=True)
    subprocess.run([sys.executable, "-m", "pytest", "-q", "-n", "2", "-m", "not long", *QUICK], check=True)


if __name__ == "__main__":
    main(sys.argv[1])
