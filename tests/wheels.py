"""Builds, installs and tests the wheels and the sdist: `tox -e wheels`.

Only building a compiled wheel may need a compiler, so every installation runs without one on PATH. pip must
also find a suitable wheel for every platform.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).parent.parent
OTHER_PLATFORM = ("--only-binary", ":all:", "--platform", "win_arm64")
"""pip arguments that select a platform with no compiled wheel."""


def run(*command: str | Path, cwd: Path = ROOT, **environment: str) -> None:
    """Run a command, which must succeed."""
    subprocess.run(command, check=True, cwd=cwd, env=os.environ | environment)


def build_compiled(source: Path, wheels: Path, scratch: Path) -> Path:
    """Build a compiled wheel and give it a portable Linux platform tag."""
    run(sys.executable, "-m", "venv", scratch / "env")
    # Without a cache: pip would keep the compiled wheel, and could install it in place of the source.
    pip = (scratch / "env/bin/python", "-m", "pip", "wheel", "--quiet", "--no-cache-dir", "--no-deps")
    run(*pip, "--wheel-dir", scratch, source, HATCH_BUILD_HOOK_ENABLE_MYPYC="1")
    [built] = scratch.glob("*.whl")
    run("auditwheel", "repair", "--wheel-dir", scratch / "repaired", built)
    # A wheel that depends on local libraries keeps the plain `linux` tag, which PyPI rejects.
    [repaired] = scratch.glob("repaired/*-m*linux*.whl")
    return Path(shutil.copy(repaired, wheels))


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
    (folder / "worker.py").write_text(re.findall(r"```python\n(.*?)```", readme, re.DOTALL)[0], "utf-8")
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


def selected_file(wheels: Path, target: Path, *platform: str) -> str:
    """Return the name of the file that pip selects for this platform, or for the given one."""
    pip = (sys.executable, "-m", "pip", "download", "--quiet", "--no-index", "--no-deps", "--pre")
    run(*pip, "--find-links", wheels, "--dest", target, *platform, "gossipgroups")
    [file] = target.iterdir()
    return file.name


def main() -> None:
    """Build and test all distributions, stopping at the first failure."""
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        wheels = scratch / "wheels"
        run(sys.executable, "-m", "build", "--outdir", wheels, ROOT)
        [source], [pure] = wheels.glob("*.tar.gz"), wheels.glob("*-py3-none-any.whl")
        compiled = build_compiled(source, wheels, scratch / "build")
        run(sys.executable, "-m", "twine", "check", "--strict", *wheels.iterdir())

        # Copy the tests away from the source, so that they import the installed package.
        test_root = scratch / "beside"
        for folder in ("tests", "sims"):
            shutil.copytree(ROOT / folder, test_root / folder, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", test_root)
        assert selected_file(wheels, scratch / "here") == compiled.name
        assert selected_file(wheels, scratch / "elsewhere", *OTHER_PLATFORM) == pure.name
        for kind, wheel in (("compiled", compiled), ("pure", pure)):
            run(install(wheel, scratch / kind) / "python", "-m", "tests.installed", kind, cwd=test_root)
        follow_readme(pure.as_uri(), scratch / "readme")
        follow_readme(f"git+file://localhost{quote(str(ROOT))}", scratch / "git")
        run(install(source, scratch / "source") / "gossipgroups", "demo", cwd=test_root)
        print(
            *sorted(f"{path.stat().st_size:>10,} bytes  {path.name}" for path in wheels.iterdir()), sep="\n"
        )


if __name__ == "__main__":
    main()
