"""Builds, installs and tests the wheels and the sdist: `tox -e wheels`.

Only building a compiled wheel may need a compiler, so every installation runs without one on PATH. pip must
also find a suitable wheel for every platform.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).parent.parent
VERSIONS = ("3.11", "3.12", "3.13", "3.14")
OTHER_PLATFORM = ("--only-binary", ":all:", "--platform", "win_arm64", "--python-version", "3.12")
"""pip arguments that select a platform with no compiled wheel."""


def run(*command: str | Path, cwd: Path = ROOT, **environment: str) -> None:
    """Run a command, which must succeed."""
    subprocess.run(command, check=True, cwd=cwd, env=os.environ | environment)


def interpreters(versions: list[str]) -> dict[str, str]:
    """Map each requested CPython version to its executable, if found on PATH or in pyenv."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"), "versions")
    # Bypass pyenv's shims, which exist for all versions but run only the selected ones.
    path = os.pathsep.join([*map(str, sorted(pyenv.glob("3.*/bin"))), os.environ["PATH"]])
    found = {version: shutil.which(f"python{version}", path=path) for version in versions}
    return {version: python for version, python in found.items() if python}


def build_compiled(python: str, source: Path, wheels: Path, scratch: Path) -> Path:
    """Build a compiled wheel and give it a portable Linux platform tag."""
    run(python, "-m", "venv", scratch / "env")
    # Without a cache: pip would keep the compiled wheel, and could install it in place of the source.
    pip = (scratch / "env/bin/python", "-m", "pip", "wheel", "--quiet", "--no-cache-dir", "--no-deps")
    run(*pip, "--wheel-dir", scratch, source, HATCH_BUILD_HOOK_ENABLE_MYPYC="1")
    [built] = scratch.glob("*.whl")
    run("auditwheel", "repair", "--wheel-dir", scratch / "repaired", built)
    # A wheel that depends on local libraries keeps the plain `linux` tag, which PyPI rejects.
    [repaired] = scratch.glob("repaired/*-m*linux*.whl")
    return Path(shutil.copy(repaired, wheels))


def install(python: str, package: Path, environment: Path) -> Path:
    """Install a package in a new virtual environment without a compiler, and return its `bin` directory."""
    run(python, "-m", "venv", environment)
    commands = environment / "bin"
    run(commands / "python", "-m", "pip", "install", "--quiet", f"{package}[cli,test]", PATH=str(commands))
    return commands


def follow_readme(python: str, url: str, folder: Path) -> None:
    """Run the README's three uses as written, with the package at `url` and the checkout's example script."""
    readme = (ROOT / "README.md").read_text("utf-8")
    (folder / "examples").mkdir(parents=True)
    shutil.copy(ROOT / "examples/property_test.py", folder / "examples")
    (folder / "worker.py").write_text(re.findall(r"```python\n(.*?)```", readme, re.DOTALL)[0], "utf-8")
    uses = readme.partition("## Simulate and test")[2].partition("\n## ")[0]
    simulation, _scripts_of_the_checkout, property_test = re.findall(r"```sh\n(.*?)```", uses, re.DOTALL)
    run(python, "-m", "venv", folder / ".venv")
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


def selected_file(python: str | Path, wheels: Path, target: Path, *platform: str) -> str:
    """Return the name of the file that pip selects for an interpreter or platform."""
    pip = (python, "-m", "pip", "download", "--quiet", "--no-index", "--no-deps", "--pre")
    run(*pip, "--find-links", wheels, "--dest", target, *platform, "gossipgroups")
    [file] = target.iterdir()
    return file.name


def main(versions: list[str]) -> None:
    """Build and test all distributions, stopping at the first failure."""
    pythons = interpreters(versions)
    if not pythons:
        sys.exit(f"none of these CPython versions is installed: {', '.join(versions)}")
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        wheels = scratch / "wheels"
        run(sys.executable, "-m", "build", "--outdir", wheels, ROOT)
        [source], [pure] = wheels.glob("*.tar.gz"), wheels.glob("*-py3-none-any.whl")
        compiled = {
            version: build_compiled(python, source, wheels, scratch / f"build-{version}")
            for version, python in pythons.items()
        }
        run(sys.executable, "-m", "twine", "check", "--strict", *wheels.iterdir())

        # Copy the tests away from the source, so that they import the installed package.
        test_root = scratch / "beside"
        for folder in ("tests", "sims"):
            shutil.copytree(ROOT / folder, test_root / folder, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", test_root)
        for version, wheel in compiled.items():
            commands = install(pythons[version], wheel, scratch / version)
            assert selected_file(commands / "python", wheels, scratch / f"for-{version}") == wheel.name
            run(commands / "python", "-m", "tests.installed", "compiled", cwd=test_root)
        assert selected_file(sys.executable, wheels, scratch / "elsewhere", *OTHER_PLATFORM) == pure.name
        run(
            install(sys.executable, pure, scratch / "pure") / "python",
            "-m",
            "tests.installed",
            "pure",
            cwd=test_root,
        )
        follow_readme(sys.executable, pure.as_uri(), scratch / "readme")
        follow_readme(sys.executable, f"git+file://localhost{quote(str(ROOT))}", scratch / "git")
        run(install(sys.executable, source, scratch / "source") / "gossipgroups", "demo", cwd=test_root)
        print(
            *sorted(f"{path.stat().st_size:>10,} bytes  {path.name}" for path in wheels.iterdir()), sep="\n"
        )


if __name__ == "__main__":
    main(sys.argv[1:] or list(VERSIONS))
