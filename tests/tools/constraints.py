"""Rewrites constraints.txt with the latest releases: `python -m tests.tools.constraints`. Needs tox and uv.

The file pins the requirements of every tox environment that uses it, of the build, and of tox itself. They
are resolved together, and for all platforms.
"""

import argparse
import json
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
CONSTRAINTS = ROOT / "constraints.txt"
HEADER = "# The versions that tox installs. To refresh them, run `python -m tests.tools.constraints`.\n"
UNDECLARED = ("editables", "tox-uv")
"""hatchling asks for the first during an editable build, and CI installs the second."""


def list_requirements() -> list[str]:
    """Return the direct requirements of everything that is installed with the constraints."""
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    groups = [
        UNDECLARED,
        metadata["build-system"]["requires"],
        metadata["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["mypyc"]["dependencies"],
        metadata["project"]["dependencies"],
        *metadata["project"]["optional-dependencies"].values(),
        *(environment["deps"] for environment in read_environments().values() if environment["constraints"]),
    ]
    return sorted({requirement for group in groups for requirement in group})


def read_environments() -> dict[str, dict[str, list[str]]]:
    """Return the `deps` and the `constraints` of each tox environment."""
    output = _run("tox", "config", "-e", "ALL", "-k", "deps", "constraints", "--format", "json")
    return json.loads(output)["env"]


def _run(*arguments: str, stdin: str = "") -> str:
    command = [sys.executable, "-m", *arguments]
    result = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, cwd=ROOT, check=False)
    if result.returncode != 0:
        raise SystemExit(f"cannot refresh {CONSTRAINTS.name}, because {arguments[0]} failed\n{result.stdout}")
    return result.stdout


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.tools.constraints", description=__doc__)
    parser.add_argument("--print", action="store_true", help="print the result, and leave the file as it is")
    arguments = parser.parse_args()
    # uv's own header would record the command line. It names an index only if it is asked to.
    options = "--universal", "--refresh", "--no-header", "--no-annotate", "--python", sys.executable
    pins = _run("uv", "pip", "compile", *options, "-", stdin="\n".join(list_requirements()))
    if arguments.print:
        print(HEADER + pins, end="")
    else:
        CONSTRAINTS.write_text(HEADER + pins, "utf-8")


if __name__ == "__main__":
    main()
