"""The random searches, each as a command that a seed determines, and that usually takes half a minute.

Every command uses one process. Hypothesis draws constants from the imported modules, so its examples repeat
only if the same tests run in the same order.
"""

import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from sims.nemesis.__main__ import INCONCLUSIVE
from sims.nemesis.cluster import missing_requirement
from tests.support.key_states import PLANS

ROOT = Path(__file__).parents[2]
OUTPUT = Path("build/search")
"""The folder for the logs, schedules and histories of findings. No later run reads it."""
NO_TESTS_COLLECTED = 5
"""pytest's exit status if the marks deselect every test of the drawn files."""


@dataclass(frozen=True)
class Command:
    """A call of `python -m` in the root of the checkout."""

    arguments: Sequence[str]
    variables: Mapping[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        # Not this interpreter's path: the gate deletes its environments, and another checkout has none.
        assignments = [f"{name}={shlex.quote(value)}" for name, value in self.variables.items()]
        return " ".join([*assignments, shlex.join(["python", "-m", *self.arguments])])


class Search:
    """Turns a seed into a command, and that command's output into findings."""

    passing_statuses: Sequence[int] = (0,)
    inconclusive_statuses: Sequence[int] = ()

    def command(self, seed: int) -> Command:
        raise NotImplementedError

    def read_findings(self, output: str, seed: int) -> dict[str, Command]:
        """Return the lines that report a failure, each with the command that reproduces it."""
        raise NotImplementedError

    def missing_requirement(self) -> str | None:
        return None


@dataclass(frozen=True)
class SeedRange(Search):
    """A script of `sims` that tries `count` consecutive seeds, and prints each one that fails."""

    template: str
    count: int
    failure: str = r"^seed (?P<seed>\d+)\b.*"

    def command(self, seed: int, count: int | None = None) -> Command:
        line = self.template.format(seed=seed, count=count or self.count)
        return Command([*line.split(), "--jobs", "1"])

    def read_findings(self, output: str, seed: int) -> dict[str, Command]:
        failures = re.finditer(self.failure, output, re.MULTILINE)
        return {failure[0]: self.command(int(failure["seed"]), count=1) for failure in failures}


@dataclass(frozen=True)
class Tests(Search):
    """Runs `count` of the `targets` with pytest."""

    targets: Sequence[str]
    count: int
    variables: Mapping[str, str]
    """Their values may contain `{seed}`."""
    marks: str = "not harness"
    passing_statuses = (0, NO_TESTS_COLLECTED)

    def command(self, seed: int) -> Command:
        variables = {name: value.format(seed=seed) for name, value in self.variables.items()}
        # With -v, a failure is in the output even if the budget ends before pytest's summary.
        arguments = ["pytest", "-v", "-m", self.marks]
        if "HYPOTHESIS_PROFILE" in variables:
            arguments.append(f"--hypothesis-seed={seed}")
        # Unlike Random.sample, this ranking rarely changes a seed's choice when a test file is added.
        ranked = sorted(self.targets, key=lambda target: Random(f"{seed} {target}").random())
        targets = sorted(ranked[: self.count])
        return Command([*arguments, *targets], {"PYTHONHASHSEED": str(seed), **variables})

    def read_findings(self, output: str, seed: int) -> dict[str, Command]:
        failures = re.findall(r"^\S+\.py::.* (?:FAILED|ERROR)\b", output, re.MULTILINE)
        return dict.fromkeys(failures, self.command(seed))


class Histories(Search):
    """Records one history of real processes."""

    inconclusive_statuses = (INCONCLUSIVE,)

    def command(self, seed: int) -> Command:
        (kind,) = Random(seed).choices(
            [[], ["--mixed"], ["--old-seeds"], ["--graceful"]], weights=[5, 3, 1, 1]
        )
        return Command(["sims.nemesis", "run", "--seed", str(seed), *kind, "--output", str(OUTPUT)])

    def read_findings(self, output: str, seed: int) -> dict[str, Command]:
        """A seed does not fix the timing, so only the saved history is certain to fail again."""
        pattern = r"^(seed \d+: violated.*?)$.*^  kept in (.*?)$"
        violation = re.search(pattern, output, re.MULTILINE | re.DOTALL)
        if violation is None:
            return {}
        failure = f"{violation[1]}\n  to record another: {self.command(seed)}"
        return {failure: Command(["sims.nemesis", "check", violation[2]])}

    def missing_requirement(self) -> str | None:
        return missing_requirement()


def _test_files(containing: str = "") -> list[str]:
    paths = sorted((ROOT / "tests").rglob("test_*.py"))
    return [str(path.relative_to(ROOT)) for path in paths if containing in path.read_text("utf-8")]


def _jobs(options: str, count: int) -> Search:
    return SeedRange(f"sims.jobs {{seed}} {{count}} {options}", count)


def _explorer(options: str, count: int) -> Search:
    template = f"sims.explore --first-seed {{seed}} --seeds {{count}} {options} --no-coverage --out {OUTPUT}"
    return SeedRange(template, count)


def _property(path: str, examples_variable: str, examples: int) -> Search:
    variables = RANDOM_PROFILE | {examples_variable: str(examples)}
    return Tests([path], 1, variables, HYPOTHESIS_TESTS)


RANDOM_PROFILE = {"HYPOTHESIS_PROFILE": "random"}
SHIFTED_SEEDS = {"GOSSIPGROUPS_SEED_SHIFT": "{seed}"}
HYPOTHESIS_TESTS = "hypothesis and not harness"
KEY_ROTATIONS = [
    f"tests/protocol/test_key_states.py::test_every_state_meets_the_specification[{size}-{plan}]"
    for size in (3, 4)
    for plan in PLANS
]

# Neighbours search different parts of the library, so that even a small budget covers most of it.
SEARCHES: dict[str, Search] = {
    "explorer": _explorer("", 40),
    "jobs": _jobs("", 40),
    "repairs": SeedRange(
        "sims.repair --first-seed {seed} --search {count}", 30, failure=r"^Case\(.*\bseed=(?P<seed>\d+).*"
    ),
    "hypothesis": Tests(_test_files(containing="@given"), 8, RANDOM_PROFILE, HYPOTHESIS_TESTS),
    "jobs-share": _jobs("--share", 18),
    "keys": Tests(KEY_ROTATIONS, 1, SHIFTED_SEEDS),
    "histories": Histories(),
    "jobs-requests": _jobs("--requests", 20),
    "shifted-seeds": Tests(_test_files(), 10, SHIFTED_SEEDS),
    "jobs-majority": _jobs("--majority", 20),
    "explorer-fleet": _explorer("--fleet", 20),
    "jobs-network": _jobs("--network", 27),
    "calls": _property("tests/calling/test_schedules.py", "GOSSIPGROUPS_CALL_SCHEDULES", 30),
    "jobs-periodic": _jobs("--periodic", 20),
    "jobs-fleet": _jobs("--fleet", 12),
    "directories": _property("tests/conformance/test_directories.py", "GOSSIPGROUPS_DIRECTORIES", 10),
    "jobs-share-majority": _jobs("--share --majority", 15),
    "job-guarantees": _property("tests/jobs/rules/test_guarantees.py", "GOSSIPGROUPS_JOB_SCHEDULES", 10),
    "jobs-fleet-majority": _jobs("--fleet --majority", 6),
}
