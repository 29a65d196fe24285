"""Every task, in the order in which they run. Cheap checks come before the measurements."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from checks import experiments
from checks.inputs import (
    ALL_CODE,
    ALL_CODE_BUT_CALLING,
    BASELINES,
    CALLING,
    CHECKS,
    CORE,
    CORE_BUT_JOBS,
    EVERYTHING,
    EXPLORER,
    LIBRARY,
    LIBRARY_BUT_CALLING,
    SCORECARD,
    SIMULATOR,
    TEST_SUPPORT,
    code,
    pages,
)
from checks.task import OUTPUT, RESULTS, SCORES, Files, Task

TOX = "python -m tox run --skip-missing-interpreters false -e"
NO_SKIPS = "GOSSIPGROUPS_BROWSER=required GOSSIPGROUPS_NETWORKS=required GOSSIPGROUPS_RELEASED=required"
NAMESPACES = ("ip", "nft")
BROWSER = ("chromium", "chromedriver")
SIMULATION = (CORE, SIMULATOR)
SIMULATION_WITHOUT_JOBS = (CORE_BUT_JOBS, SIMULATOR)

PAGE_TESTS = (
    "tests/docs",
    "tests/calling/test_reference.py",
    "tests/checks/test_tables.py",
    "tests/compat/test_released_commands.py",
    "tests/integration/test_failures.py::test_documented_log_messages_exist_in_library",
    "tests/runtime/test_logs.py",
    "tests/sims/test_nemesis.py::test_manual_lists_every_check_and_fault",
    "tests/sims/test_report.py::test_results_document_has_markers_for_every_experiment",
    "tests/test_samples.py",
    "tests/traces/test_traces.py",
)
"""The tests that read pages, apart from those that need root or other packages."""

EXPERIMENTS = {
    "swim": "--repetitions 2",
    "lifeguard": "--quick --runs 3",
    "rapid": "--quick --repetitions 1",
    "rapid_crash": "",
    "convergence": "--repetitions 1 --max-nodes 128",
    "churn": "--max-nodes 40 --runs 3",
    "floods": "--runs 3",
    "rollout": "",
    "updates": "--max-nodes 40 --runs 3",
    "detection": "--repetitions 1 --max-nodes 32",
    "crashes": "--repetitions 2 --max-nodes 128",
    "lossy": "--repetitions 2 --max-nodes 40",
    "regions": "--quick --repetitions 1",
    "overload": "--repetitions 2 --max-nodes 128",
    "partition": "--repetitions 100",
    "restarts": "",
    "ablation": "",
    "deployment": "--seed 2 --repetitions 1",
    "large_job": "",
}
"""The arguments with which each experiment runs for docs/results.md."""
JOB_EXPERIMENTS = ("rollout", "ablation", "large_job")
"""Only these start jobs."""
LARGE_EXPERIMENTS = ("deployment", "large_job")
"""These take an hour each, so they run only if the scorecard's large clusters have changed."""


def _first_checks() -> Iterator[Task]:
    yield Task("task-list", "python -m pytest -q tests/checks", (ALL_CODE, CHECKS))
    yield Task(
        "ci",
        "python -m checks.fresh_clone ci",
        (ALL_CODE, CHECKS, code(".ci/")),
        needs_root=True,
        needs_idle=True,
    )
    yield Task(
        "readme",
        "python -m checks.fresh_clone readme",
        (ALL_CODE, CHECKS),
        needs_root=True,
        needs_idle=True,
        programs=("/usr/bin/python3",),
    )


def _suites() -> Iterator[Task]:
    for environment in ("oldest", "macos-sockets", "py312", "py314", "py315"):
        yield Task(environment, f"{TOX} {environment}", (ALL_CODE,))

    shared = (LIBRARY, SIMULATOR, TEST_SUPPORT)
    for environment in ("released-py311", "released-py315"):
        # Their tests come from git's history, not from the checkout.
        yield Task(
            environment,
            f"{TOX} {environment}",
            (*shared, SCORECARD, code("tests/compat/__init__.py", "tests/compat/released_tests.py")),
        )
    installed_tests = code("tests/installed.py", "tests/api/", "tests/conformance/", "tests/transport/")
    yield Task(
        "wheels",
        f"{TOX} wheels",
        (*shared, installed_tests, code("tests/wheels.py", "examples/property_test.py")),
    )
    for environment in ("green-py313", "green-oldest", "compiled"):
        yield Task(environment, f"{TOX} {environment}", (ALL_CODE_BUT_CALLING,))

    with_hosts = partial(Task, needs_root=True, programs=(*NAMESPACES, *BROWSER, "faketime"))
    yield with_hosts("extended", f"{NO_SKIPS} {TOX} extended", (ALL_CODE,))
    yield with_hosts(
        "harness",
        f"{NO_SKIPS} {TOX} harness -- --ignore=tests/calling --ignore=tests/sims/test_calling.py",
        (ALL_CODE_BUT_CALLING,),
    )
    yield Task(
        "harness-calling",
        f"{NO_SKIPS} {TOX} harness -- tests/calling tests/sims/test_calling.py",
        (ALL_CODE,),
        needs_root=True,
        programs=(*NAMESPACES, "haproxy"),
    )
    for tier in ("tests", "long", "extended"):
        yield with_hosts(
            f"shifted-{tier}", f"GOSSIPGROUPS_SEED_SHIFT=$SEED {NO_SKIPS} {TOX} {tier}", (ALL_CODE,)
        )


def _searches() -> Iterator[Task]:
    yield Task(
        "scorecard",
        f"python -m sims.scorecard --rounds 6 --save {SCORES}",
        (*SIMULATION, SCORECARD, BASELINES),
    )
    for name, options in {
        "plain": "",
        "majority": "--majority",
        "share": "--share",
        "share-majority": "--share --majority",
        "fleet": "--fleet",
        "fleet-majority": "--fleet --majority",
        "requests": "--requests",
    }.items():
        yield Task(
            f"search-jobs-{name}",
            f"python -m sims.jobs $SEED 1000 {options}".strip(),
            (*SIMULATION, code("sims/jobs/")),
        )
    yield Task(
        "search-job-guarantees",
        "HYPOTHESIS_PROFILE=random GOSSIPGROUPS_JOB_SCHEDULES=1000 "
        "python -m pytest -n 2 --dist worksteal tests/jobs/rules/test_guarantees.py",
        (*SIMULATION, TEST_SUPPORT, code("tests/jobs/__init__.py", "tests/jobs/rules/")),
    )
    yield Task(
        "search-directories",
        "HYPOTHESIS_PROFILE=random GOSSIPGROUPS_DIRECTORIES=250 "
        "python -m pytest -n 2 tests/conformance/test_directories.py",
        (*SIMULATION, TEST_SUPPORT, code("tests/conformance/")),
    )
    yield Task(
        "search-keys",
        "GOSSIPGROUPS_RELEASED=required python -m pytest tests/protocol/test_key_choice.py "
        "tests/protocol/test_key_states.py tests/compat/test_key_upgrade.py",
        (ALL_CODE_BUT_CALLING,),
    )
    yield Task(
        "search-repairs",
        "python -m sims.repair --search 400",
        (*SIMULATION_WITHOUT_JOBS, code("sims/repair/")),
    )
    yield Task(
        "search-calls",
        "GOSSIPGROUPS_CALL_SCHEDULES=200 python -m pytest tests/calling/test_schedules.py",
        (*SIMULATION, CALLING, TEST_SUPPORT),
    )
    yield Task(
        "calling-grid",
        "python -m tests.calling.rules.grid --held-out --seed 3",
        (CORE, CALLING),
        then_update="docs/results.md#the-choice-of-a-member",
    )


def _real_systems() -> Iterator[Task]:
    sdks = (LIBRARY, CALLING, SIMULATOR, TEST_SUPPORT, code("examples/", "tests/docs/"))
    yield Task(
        "sdks",
        f"GOSSIPGROUPS_RESTARTS=10 GOSSIPGROUPS_OUTAGES=10 {NO_SKIPS} {TOX} sdks -- -s",
        sdks,
        needs_root=True,
        programs=NAMESPACES,
        then_update="docs/results.md#sdks-through-faults",
    )
    shared = (LIBRARY_BUT_CALLING, SIMULATOR, TEST_SUPPORT)
    yield Task(
        "kubernetes",
        f"{TOX} kubernetes -- --rollouts 5",
        (*shared, code("examples/kubernetes/", "tests/kubernetes/")),
        needs_root=True,
        programs=("ip", "micromamba"),
        then_update="docs/results.md#kubernetes",
    )
    yield Task(
        "postgresql",
        f"{TOX} postgresql",
        (*shared, code("tests/tooz/")),
        then_update="docs/results.md#tooz-locks",
    )
    yield Task(
        "openstack",
        f"{TOX} openstack",
        (*shared, code("tests/openstack/", "tests/tooz/")),
        needs_root=True,
        programs=NAMESPACES,
        then_update="docs/results.md#openstack-services",
    )
    for name, arguments in {
        "random": "run --histories 30",
        "mixed": "run --histories 10 --mixed",
        "graceful": "run --histories 3 --graceful",
        "planted": "plant",
    }.items():
        yield Task(
            f"histories-{name}",
            f"python -m sims.nemesis {arguments} --jobs 2",
            (*SIMULATION, SCORECARD, code("sims/nemesis/")),
            needs_root=True,
            needs_idle=True,
            programs=(*NAMESPACES, "faketime"),
            then_update="docs/results.md#histories",
        )


def _benchmarks() -> Iterator[Task]:
    benchmark = partial(Task, needs_root=True, needs_idle=True)
    yield benchmark(
        "benchmark-calling",
        "python -m sims.calling --markdown",
        (*SIMULATION, code("gossipgroups/calling/", "sims/calling/")),
        programs=("ip", "haproxy"),
        then_update="the sentences around the tables in docs/performance.md#calling-members",
        published_by="tables",
    )
    peers = (*SIMULATION, SCORECARD, code("sims/peers/"))
    yield benchmark(
        "benchmark-peers",
        f"{TOX} peers -- --markdown --window 20 --rounds 7 --runs 3",
        peers,
        programs=("ip", "serf"),
        then_update="docs/performance.md#other-libraries and the README",
    )
    yield benchmark(
        "benchmark-peers-80ms",
        f"{TOX} peers -- --markdown --round-trip 80ms --rounds 3 --runs 3 --upload 30 "
        "--phase broadcast --phase leave --phase kill --phase query --phase lost --phase congested",
        peers,
        programs=("ip", "serf"),
        then_update="docs/results.md#the-comparison-at-80-ms",
    )


def _experiments() -> Iterator[Task]:
    for name, command in {
        "exploration": "python -m sims.explore --seeds 500 --first-seed 740000",
        "fleets": "python -m sims.explore --fleet --seeds 200 --first-seed 98200000",
    }.items():
        yield Task(
            f"experiment-{name}",
            command,
            (*SIMULATION_WITHOUT_JOBS, EXPLORER),
            then_update="docs/results.md#exploration",
        )
    yield Task(
        "experiment-repairs",
        "python -m sims.repair --markdown",
        (*SIMULATION_WITHOUT_JOBS, code("sims/repair/")),
        then_update="the sentences around the table in docs/results.md#repairs",
        published_by="tables",
    )
    with_jobs = (*SIMULATION, code("sims/experiments/"))
    without_jobs = (*SIMULATION_WITHOUT_JOBS, code("sims/experiments/"))
    yield Task(
        "experiment-tuning",
        f"python -m sims.experiments.tuning --out {RESULTS}",
        without_jobs,
        then_update="docs/tuning.svg, and the sentences around the table in docs/results.md#tuning",
        published_by="tables",
    )
    for name, arguments in EXPERIMENTS.items():
        is_large = name in LARGE_EXPERIMENTS
        yield Task(
            f"experiment-{name}",
            f"python -m sims.experiments.{name} {arguments}".strip() + f" --out {RESULTS}",
            with_jobs if name in JOB_EXPERIMENTS else without_jobs,
            after="scorecard" if is_large else None,
            reason_to_skip=partial(experiments.reason_to_skip, name) if is_large else None,
            extra_arguments=partial(experiments.resume_option, name),
            published_by="tables",
        )


def _manual() -> Iterator[Task]:
    """These come last: `tables` edits pages, and experiments record whether the checkout is clean."""
    results = Files(
        (f"{RESULTS}/", f"{OUTPUT}/benchmark-calling.", f"{OUTPUT}/experiment-repairs."), has_markdown=True
    )
    yield Task(
        "tables",
        f"python -m sims.report --results {RESULTS} --document docs/results.md && python -m checks.tables",
        (results, code("checks/tables.py", "sims/report/")),
    )
    yield Task("lint", f"{TOX} lint", (EVERYTHING,))  # ruff also formats the samples in pages
    yield Task("docs-site", f"{TOX} docs", (EVERYTHING,), programs=("npm",))
    yield Task("docs-tests", f"python -m pytest -q -n 2 {' '.join(PAGE_TESTS)}", (EVERYTHING,))
    # CI runs these tests too, but a page does not outdate CI.
    yield Task(
        "docs-servers",
        f"GOSSIPGROUPS_SERVERS=required {TOX} servers -- -k test_recipes",
        (pages("docs/servers.md"),),
    )
    yield Task(
        "docs-sdks",
        f"{TOX} sdks -- -k 'test_manual or test_tracing or (test_conversations and manual)'",
        (pages("docs/calling.md", "docs/deployment.md", "README.md"),),
    )
    yield Task(
        "docs-networks",
        f"{NO_SKIPS} python -m pytest -q tests/integration/test_networks.py -k documented",
        (pages("docs/tooz.md"),),
        needs_root=True,
        programs=NAMESPACES,
    )


TASKS = (
    *_first_checks(),
    *_suites(),
    *_searches(),
    *_real_systems(),
    *_benchmarks(),
    *_experiments(),
    *_manual(),
)
