"""Installs the checkout with every dependency at the lower bound that pyproject.toml declares.

`tox -e oldest` runs this. A resolver's own "lowest" mode would silently raise a bound that conflicts with
another, and would not cover the build back end.
"""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]


def pins() -> list[str]:
    """Return all requirements, each pinned to its lower bound."""
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    project = metadata["project"]
    groups = [metadata["build-system"]["requires"], project["dependencies"]]
    pinned = set()
    for group in (*groups, *project["optional-dependencies"].values()):
        for requirement in group:
            if not requirement.startswith(f"{project['name']}["):
                pin, count = re.subn(r"^([^;]*?)[>~]=", r"\1==", requirement)
                if not count:
                    raise SystemExit(f"{requirement!r} has no lower bound; add one to pyproject.toml")
                pinned.add(pin)
    return sorted(pinned)


if __name__ == "__main__":
    install = ["uv", "pip", "install", "--quiet", "--python", sys.executable]
    # hatchling needs `editables` for an editable install.
    subprocess.run([*install, *pins(), "editables", *sys.argv[1:]], check=True)
    subprocess.run([*install, "--no-deps", "--no-build-isolation", "--editable", ROOT], check=True)
