"""The tiers: which tests run in the README's command, which in CI, and which only in the gate or on demand.

A test gets its tier from its marks, or from its path by the tables below. `pytest --tier=NAME` selects a
tier, and `python -m tests.tiers LIST` prints a list of paths for `.ci/run`.
"""

import sys

TIERS = {
    "quick": "not long",
    "long": "long and not harness and not extended",
    "extended": "extended",
    "harness": "harness",
}
"""Each tier's expression for `pytest -m`. The README's command runs one, CI two and the gate three."""

MARKS = {
    "long": "takes over half a CPU-second, so the README's command leaves it out",
    "extended": "a costly test of a rule that has a cheaper test in CI; implies long",
    "harness": "a slow test of a checker, an experiment or a benchmark, instead of the library; implies long",
}

_BENCHMARKS = ("calling", "peers", "soak")
MARKS_BY_PREFIX = {
    "tests/compat/": "long",
    "tests/docs/": "long",
    "tests/integration/": "long",
    "tests/sims/": "long",
    "tests/sims/experiments/": "harness",
    "tests/sims/test_invariants.py": "harness",
    "tests/sims/test_report.py": "harness",
    "tests/tools/": "long",
    **{f"tests/sims/test_{name}.py": "harness" for name in _BENCHMARKS},
}
"""The mark of every test whose path starts with the key."""

SMOKE_TESTS = {"tests/docs/test_pages.py": "README.md", "tests/integration/test_processes.py": ""}
"""Exceptions to that table: a test in such a file gets no mark from its path if its id contains the text."""

_RULES = ("tests/protocol", "tests/jobs/rules", "tests/calling/rules", "tests/plan")
CI_LISTS = {
    # The quick tests in these paths must cover the sans-I/O modules.
    "traced": (
        *_RULES,
        "tests/settings/test_parsing.py",
        "tests/testing/test_medium.py",
        "tests/testing/streams",
        *(f"tests/api/test_{name}.py" for name in ("callables", "config", "errors", "ownership")),
    ),
    # The long tests in these paths use only virtual time, so CI runs them at a low priority.
    "simulated": (
        *_RULES,
        *(f"tests/sims/test_{name}.py" for name in ("clones", "endurance", "explore", "fuzz")),
        "tests/integration/test_example_properties.py",
    ),
}


def marks_by_path(node_id):
    """Return the names of the marks that the tables give to a test."""
    path, _, name = node_id.partition("::")
    if path in SMOKE_TESTS and SMOKE_TESTS[path] in name:
        return set()
    return {mark for prefix, mark in MARKS_BY_PREFIX.items() if path.startswith(prefix)}


def may_have_quick_tests(path):
    return path in SMOKE_TESTS or not path.startswith(tuple(MARKS_BY_PREFIX))


def defer(cases, *, to, keep):
    """Return parameters that move each case to the tier `to`, unless it is in `keep`.

    A tuple stands for several arguments, as it does in `pytest.mark.parametrize`.
    """
    import pytest  # .ci/run prints its lists before it has installed pytest

    mark = getattr(pytest.mark, to)
    return [
        pytest.param(*(case if isinstance(case, tuple) else [case]), marks=() if case in keep else mark)
        for case in cases
    ]


if __name__ == "__main__":
    print(*CI_LISTS[sys.argv[1]])
