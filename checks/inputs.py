"""The sets of files on which tasks depend. `tests/checks` compares them with what each command imports."""

from __future__ import annotations

from checks.task import STATE, Files

_CALLING = (
    "gossipgroups/calling/",
    "sims/calling/",
    "tests/calling/",
    "tests/sdks/",
    "tests/sims/test_calling.py",
)
_FRONT_ENDS = ("gossipgroups/cli/", "gossipgroups/tooz/", "gossipgroups/web/")
_SETTINGS = ("pyproject.toml", "tox.ini")
_CODE = ("gossipgroups/", "examples/", "sims/", "tests/", *_SETTINGS)
_BASELINES = "sims/scorecard/baselines/"


def code(*prefixes: str) -> Files:
    return Files(prefixes)


def pages(*prefixes: str) -> Files:
    return Files(prefixes, has_markdown=True)


EVERYTHING = Files(("",), exceptions=(f"{STATE}/",), has_markdown=True)
ALL_CODE = Files(_CODE, exceptions=("tests/checks/",))
ALL_CODE_BUT_CALLING = Files(_CODE, exceptions=("tests/checks/", *_CALLING))
CHECKS = code("checks/", "tests/checks/")

LIBRARY = code("gossipgroups/")
LIBRARY_BUT_CALLING = Files(("gossipgroups/",), exceptions=_CALLING)
CORE = Files(("gossipgroups/",), exceptions=(*_CALLING, *_FRONT_ENDS))
"""What a simulated coordinator consists of: the protocol, jobs, the API and the simulated network."""
CORE_BUT_JOBS = Files(CORE.prefixes, exceptions=(*CORE.exceptions, "gossipgroups/jobs/"))
"""Enough for a command that starts no job, although the API and the simulator import that package."""
CALLING = code(*_CALLING)

_TOOLS = ("calling", "experiments", "jobs", "nemesis", "peers", "repair", "report", "scorecard")
_EXPLORER = ("sims/explore.py", "sims/invariants/", "sims/schedules/")
SIMULATOR = Files(("sims/",), exceptions=(*_EXPLORER, *(f"sims/{tool}/" for tool in _TOOLS)))
"""`sims/` without the tools that have tasks of their own."""
EXPLORER = code(*_EXPLORER)
SCORECARD = Files(("sims/scorecard/",), exceptions=(_BASELINES,))
BASELINES = code(_BASELINES)

TEST_SUPPORT = code("tests/__init__.py", "tests/conftest.py", "tests/tiers.py", "tests/support/", *_SETTINGS)
