"""Builds the wheel and the sdist, and runs them outside the checkout: `tox -e wheels`."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).parent.parent


def run(*command: str | Path, cwd: Path = ROOT, **environment: str) -> None:
    """Run a command, which must succeed."""
    subprocess.run(command, check=True, cwd=cwd, env=os.environ | environment)


def install(package: Path, environment: Path) -> Path:
    """Install a package in a new virtual environment without a compiler, and return its `bin` directory."""
    run(sys.executable, "-m", "venv", environment)
    commands = environment / "bin"
    run(commands / "python", "-m", "pip", "install", "--quiet", f"{package}[cli,test]", PATH=str(commands))
    return commands


def follow_readme(url: str, folder: Path) -> None:
    """Run the README's three uses as written, with the package at `url` and the checkout's example script."""
    readme = (ROOT / "README.md").read_text("utf-8")
    (folder / "examples").mkdir(parents=True)
    shutil.copy(ROOT / "examples/property_test.py", folder / "examples")
    (folder / "worker.py").write_text(re.findall(r"```python\n(.*?)```", readme, re.DOTALL)[-1], "utf-8")
    uses = readme.partition("## Simulate and test")[2].partition("\n## ")[0]
    simulation, _scripts_of_the_checkout, property_test = re.findall(r"```sh\n(.*?)```", uses, re.DOTALL)
    run(sys.executable, "-m", "venv", folder / ".venv")
    # The worker runs until it is stopped, so timeout's own status is expected.
    embedded = (
        ".venv/bin/pip install '.'\n"
        "timeout 10 .venv/bin/python -u worker.py alice > worker.log || test $? = 124\n"
        "grep 'alice joined' worker.log"
    )
    for script in (embedded, simulation, property_test):
        commands = re.sub(r"install '\.(.*?)'", rf"install --quiet 'gossipgroups\1 @ {url}'", script)
        run("sh", "-exc", commands, cwd=folder, PYTHONPATH="")
    assert (folder / "run.html").is_file()


def main() -> None:
    """Build and test all distributions, stopping at the first failure."""
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        wheels = scratch / "wheels"
        run(sys.executable, "-m", "build", "--outdir", wheels, ROOT)
        [source], [pure] = wheels.glob("*.tar.gz"), wheels.glob("*-py3-none-any.whl")
        run(sys.executable, "-m", "twine", "check", "--strict", *wheels.iterdir())

        # Copy the tests away from the source, so that they import the installed package.
        test_root = scratch / "beside"
        for folder in ("tests", "sims"):
            shutil.copytree(ROOT / folder, test_root / folder, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", test_root)
        run(install(pure, scratch / "pure") / "python", "-m", "tests.installed", cwd=test_root)
        follow_readme(pure.as_uri(), scratch / "readme")
        follow_readme(f"git+file://localhost{quote(str(ROOT))}", scratch / "git")
        run(install(source, scratch / "source") / "gossipgroups", "demo", cwd=test_root)
        print(
            *sorted(f"{path.stat().st_size:>10,} bytes  {path.name}" for path in wheels.iterdir()), sep="\n"
        )


if __name__ == "__main__":
    main()
