"""Writes the archive of the checkout's version: `python -m tests.compat.stored.record`."""

import json
import re
import shutil
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings

import gossipgroups
from gossipgroups.cli.simulate.document import build, read
from gossipgroups.testing.strategies import PATIENT, schedules
from gossipgroups.testing.sweep import Where
from sims import experiments
from sims.experiments.experiment import Scale
from sims.run.simulate import schedule_of
from sims.schedules import draw, dump
from tests.compat.stored.contents import READERS

ROOT = Path(gossipgroups.__file__).parents[1]
EXPERIMENTS = "ablation convergence detection floods rollout updates"
"""Those whose smallest case takes about a second, and is enough for their tables."""


def write_keys(folder):
    for command in (
        "keygen --out one.keys",
        "keygen --out rotating.keys",
        "keys add rotating.keys",
        "keys add rotating.keys",
        "keygen --plain --out enabling.keys",
    ):
        subprocess.run([sys.executable, "-m", "gossipgroups.cli", *command.split()], cwd=folder, check=True)


def write_schedules(folder):
    for seed in range(100):
        (folder / f"seed-{seed}.json").write_text(dump(draw(seed, 0)), "utf-8")


def write_examples(folder):
    drawn = []

    @settings(PATIENT, max_examples=50, derandomize=True, database=None)
    @given(schedules(("a", "b", "c")))
    def collect(schedule):
        drawn.append(schedule)

    collect()
    for number, schedule in enumerate(drawn):
        (folder / f"{number}.txt").write_text(repr(schedule), "utf-8")


def write_scenarios(folder):
    shutil.copytree(ROOT / "sims/scenarios", folder, dirs_exist_ok=True)
    for path in folder.glob("*.toml"):
        schedule = dump(schedule_of(build(read(path)), 1))
        (folder.with_name("schedules") / f"{path.stem}.json").write_text(schedule, "utf-8")
    page = (ROOT / "docs/simulation.md").read_text("utf-8")
    for number, listing in enumerate(re.findall(r"^```toml\n(.*?)^```", page, re.M | re.S)):
        (folder / f"manual-{number}.toml").write_text(listing, "utf-8")


def write_results(folder):
    for name in EXPERIMENTS.split():
        experiment, scale = experiments.load(name), Scale(quick=True, seed=0)
        small = sorted(experiment.cases(scale), key=lambda case: getattr(case, "nodes", 0))[:1]
        replace(experiment, cases=lambda _, small=small: small).carry_out(scale, Where(jobs=1), folder / name)


def write_scores(folder):
    for path in ROOT.glob("sims/scorecard/baselines/*.json"):
        shutil.copy(path, folder)


WRITERS = {
    "keys": write_keys,
    "schedules": write_schedules,
    "examples": write_examples,
    "scenarios": write_scenarios,
    "results": write_results,
    "scores": write_scores,
}


def main():
    target = Path(__file__).with_name(f"{gossipgroups.__version__}.tar.xz")
    if target.exists():
        raise SystemExit(f"cannot record {target.name}: it exists; run this at the commit of a new release")
    with TemporaryDirectory() as name:
        folder, contents = Path(name), {}
        for kind, write in WRITERS.items():
            (folder / kind).mkdir()
            write(folder / kind)
        for path in sorted(folder.glob("*/*")):
            contents[f"{path.parent.name}/{path.name}"] = READERS[path.parent.name](path)
        (folder / "contents.json").write_text(json.dumps(contents, separators=(",", ":")), "utf-8")
        with tarfile.open(target, "x:xz") as archive:
            for path in sorted(folder.iterdir()):
                archive.add(path, path.name)


if __name__ == "__main__":
    main()
