"""Regenerates the manual's copies of code and of simulated output: `python -m tests.docs.samples`."""

from __future__ import annotations

import re
import subprocess
import sys
from tempfile import TemporaryDirectory

from tests.docs.test_pages import ROOT, blocks_of, commands_of

SIMULATION = ROOT / "docs" / "simulation.md"
TUTORIAL = ROOT / "docs" / "tutorial.md"
ADVICE = "regenerate it with `python -m tests.docs.samples`"


def simulation_page() -> str:
    """Return the page with the tables that its first command prints, without their legends."""
    program, *arguments = commands_of(blocks_of(SIMULATION)[0])[0]
    with TemporaryDirectory() as directory:
        command = [sys.executable, "-m", program + ".cli", *arguments]
        printed = subprocess.check_output(command, cwd=directory, encoding="utf-8")
    tables = [paragraph for paragraph in printed.split("\n\n") if "\nsteady state" in paragraph]
    first, *rest = re.split(r"^```text\n.*?^```$", SIMULATION.read_text("utf-8"), flags=re.M | re.S)
    return first + "".join(f"```text\n{table}\n```{text}" for table, text in zip(tables, rest, strict=True))


def tutorial_page() -> str:
    """Return the page with the example's current files, without their docstrings."""

    def listing(match: re.Match[str]) -> str:
        source = (ROOT / "examples" / match["path"]).read_text("utf-8")
        code = re.sub(r'^ *""".*?"""\n+', "", source, flags=re.M | re.S)
        return f"```python\n# {match['path']}\n{code}```"

    pattern = r"^```python\n# (?P<path>chat/\w+\.py)\n.*?^```$"
    return re.sub(pattern, listing, TUTORIAL.read_text("utf-8"), flags=re.M | re.S)


if __name__ == "__main__":
    SIMULATION.write_text(simulation_page(), "utf-8")
    TUTORIAL.write_text(tutorial_page(), "utf-8")
