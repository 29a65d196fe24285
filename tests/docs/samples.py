"""Generates the manual's copies of simulated output, for `tests.samples`."""

import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.manual import ROOT, blocks_of, commands_of, failing_example

SIMULATION = ROOT / "docs" / "simulation.md"
TESTING = ROOT / "docs" / "testing.md"


def with_tables(page: str) -> str:
    """Return the page with the tables that its first command prints, without their legends."""
    program, *arguments = commands_of(blocks_of(SIMULATION)[0])[0]
    with TemporaryDirectory() as directory:
        command = [sys.executable, "-m", program + ".cli", *arguments]
        printed = subprocess.check_output(command, cwd=directory, encoding="utf-8")
    tables = [paragraph for paragraph in printed.split("\n\n") if "\nsteady state" in paragraph]
    first, *rest = re.split(r"^```text\n.*?^```$", page, flags=re.M | re.S)
    return first + "".join(f"```text\n{table}\n```{text}" for table, text in zip(tables, rest, strict=True))


def with_failure_report(page: str) -> str:
    """Return the page with the report of its failing example, replayed from the schedule in that report.

    The search that finds the schedule is slow, so `test_pages.py` runs it.
    """
    code, shown = failing_example()
    pasted = shown[shown.index("@example(") :]
    code = code.replace("@settings(PATIENT,", f"{pasted}\n@settings(PATIENT, phases=['explicit'],")
    with TemporaryDirectory() as directory:
        script = Path(directory, "block.py")
        script.write_text(
            f"from hypothesis import example\nfrom gossipgroups.testing import *\n{code}", "utf-8"
        )
        result = subprocess.run([sys.executable, script], cwd=directory, capture_output=True, check=False)
    printed = result.stderr.decode()
    report = re.search(r"^AssertionError: .*?^\)\)\)", printed, flags=re.M | re.S)
    assert report, f"the example of {TESTING.name} no longer fails with its schedule:\n{printed}"
    return page.replace(shown, report[0])
