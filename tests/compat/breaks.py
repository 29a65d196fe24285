"""What the checkout breaks on purpose of the last release's samples and API. Empty it after a release.

A failing check prints the id or name to list here:

    BREAKS = (
        Break(
            step="If your nodes run without a key, set `GOSSIPGROUPS_KEYS=plain`.",
            samples=("tests/docs/test_pages.py::test_python_blocks_run[docs/jobs.md:88]",),
        ),
    )

An entry fails if its step is missing from the changelog, or if what it lists works again or does not exist.
"""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Break:
    """One deliberate change."""

    step: str
    """A sentence of the changelog's *Upgrading* section, word for word. Line breaks do not matter."""
    samples: tuple[str, ...] = ()
    """Ids of the release's tests that run the broken samples.

    An id without parameters, or a file, stands for all its tests, each of which must then fail.
    """
    names: tuple[str, ...] = ()
    """Names as `test_released_api.py` reports them, such as `"Coordinator.settle(group_id)"`."""


BREAKS: tuple[Break, ...] = (
    Break(
        step="Remove the argument `all_workers` from `make_app`",
        samples=(
            "tests/docs/test_servers.py::test_reading_a_group_raises_two_exceptions_until_work_has_run",
            "tests/docs/test_testing_pytest.py::test_tests_pass_in_parallel_and_ignore_the_environment",
            "tests/servers/test_balanced_service.py",
            "tests/servers/test_called_workers.py",
            "tests/servers/test_recipes.py::test_uvicorn",
        ),
        names=("make_app(all_workers)",),
    ),
    Break(
        step="An upgraded node refuses any address but loopback.",
        samples=(
            "tests/sdks/test_conversations.py::test_scale_ups_and_rolling_restarts_lose_no_task_and_no_session",
            "tests/sdks/test_tools.py::test_rolling_restart_loses_no_tool_call_and_waits_for_no_listener",
        ),
    ),
    Break(
        step="If `Clients` call a `Server`, give `connect` the parameter `tls=None`",
        samples=("tests/integration/test_example_services.py::test_tasks_of_killed_agent_are_reassigned",),
    ),
    Break(
        step='Read a `Server`\'s port from the capability `"gossipgroups.port"` instead of `"port"`.',
        samples=("tests/servers/test_called_workers.py::test_worker_finishes_its_conversations",),
    ),
    Break(
        step="Kill a process with SIGKILL if it must end without running any of its code.",
        samples=(
            "tests/integration/test_examples.py::test_many_agents_help_each_other_before_and_after_a_kill",
        ),
    ),
    Break(
        step="Give a job a `key` if its callers pass different functions.",
        samples=("tests/integration/test_examples.py::test_fenced_store_rejects_the_paused_writer",),
    ),
    Break(
        step="To keep the earlier behaviour, in which each side of a partition runs every job, set",
        samples=(
            "tests/docs/test_chat.py::test_commands_print_what_the_page_shows",
            "tests/docs/test_nightly.py::test_two_owners_in_a_partition_run_a_night_once",
        ),
    ),
    Break(
        step="Lengthen the outage in a test that expects `ask` to skip a member",
        samples=(
            "tests/docs/test_deployment.py"
            "::test_checklist_url_survives_an_outage_that_evicts_by_default[without1-10-True]",
            "tests/docs/test_messages.py::test_cache_is_stale_if_it_is_cleared_less_often",
        ),
    ),
)


def missing_steps(breaks, changelog, last_release):
    """Return the steps that no *Upgrading* section above the heading of that commit has."""
    heading = re.search(rf"^## .*{last_release}", changelog, re.M)
    assert heading, f"no heading of the changelog names {last_release}; add the commit to its release's"
    sections = re.findall(r"^### Upgrading\n(.*?)(?=^#{1,3} |\Z)", changelog[: heading.start()], re.M | re.S)
    text = " ".join("".join(sections).split())
    steps = [" ".join(each.step.split()) for each in breaks]
    return [step for step in steps if not step or step not in text]
