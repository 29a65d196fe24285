"""Runs the last two releases' own tests of the public API against this checkout. See `tox.ini`.

A failure is a broken promise, unless the test uses an internal name or pins a result that has been corrected.
Explain such a test in `SKIPPED`. Further arguments go to pytest.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.scorecard.archive import ROOT, extract
from tests.support.releases import COMMITS

SUITES = ("api", "cli", "conformance", "jobs/api", "testing", "tooz", "web")
RENAMED = """
from gossipgroups.cli.demo import steps
from gossipgroups.protocol.convergence import reports
steps.Report, reports.Reports = steps.ObservedChange, reports.EventReporter
"""
"""Internal names that the helpers of many tests import."""
SKIPPED = {
    "they feed the internal dispatcher with changes in an earlier form": (
        "api/test_callbacks.py",
        "api/test_races.py",
        "api/test_asyncio.py::test_blocked_loop_gets_only_one_scheduled_dispatch",
        "api/test_coordinator.py::test_sync_callbacks_run_in_event_order_across_watches",
    ),
    "they patch or build other internal objects": (
        "api/test_blocking.py::test_pending_read_fails_on_stop",
        "tooz/test_partitions.py::test_failed_construction_leaks_no_watch",
        "tooz/test_rejoin.py::test_rejoin_accounts_for_operations_queued_at_expiry",
    ),
    "they match log messages that have been reworded": (
        "api/test_seed_outages.py::test_unfinished_download_is_not_reported_as_a_missing_seed",
        "jobs/api/test_job_options.py::test_run_from_before_a_pause_is_cancelled_and_logged",
    ),
    "their stand-in for grpcio is a mock, which the guards now call": (
        "testing/streams/test_faults.py::test_unsupported_use_is_refused_although_the_program_catches_it"
        "[use_grpc-grpcio]",
        "testing/test_verdicts.py::test_blocking_program_that_retries_with_grpcio_warns",
    ),
    "it expects queued events to be dropped, which was a bug": (
        "conformance/test_slow_callbacks.py::test_cancelled_callback_that_drops_queued_events_is_reported",
    ),
    "they expect errors for calls that now work": (
        "testing/test_schedules.py::test_wrong_backend_gives_a_helpful_error",
        "web/test_server.py::test_ready_must_be_a_plain_function",
    ),
    "it refuses the new JSON field 'addresses'": (
        "cli/test_on_change.py::test_view_with_binary_data_is_one_line_of_ascii_json",
    ),
    "it expects dead nodes in 'lacked_by', which made a finished rotation look unfinished": (
        "cli/test_keys.py::test_keys_list_omits_dead_nodes_that_have_restarted",
    ),
    "it refuses the new JSON field 'lacked_by_dead'": (
        "cli/test_keys.py::test_running_nodes_reload_rotated_keys",
    ),
    "it expects an early switch of keys to split the cluster, or `keys list` to call any unused key new": (
        "cli/test_keys.py::test_keys_list_shows_node_cut_off_by_rotation",
    ),
    "its join_timeout of 5 s is too short for so many starts on a busy machine": (
        "api/test_blocking.py::test_concurrently_started_coordinators_discover_each_other",
    ),
    "it pins the order of two concurrent events, which depends on the protocol's random draws": (
        "testing/test_history.py::test_timeline_shows_an_overlap_and_its_cause",
    ),
}


def passes(commit):
    with TemporaryDirectory() as name:
        folder = Path(name)
        extract(commit, folder, "tests", "examples", "sims", "docs", "pyproject.toml")
        (folder / "gossipgroups").symlink_to(ROOT / "gossipgroups")
        with (folder / "tests" / "conftest.py").open("a", encoding="utf-8") as conftest:
            conftest.write(RENAMED)
        skipped = [
            f"--{'deselect' if '::' in test else 'ignore'}=tests/{test}"
            for tests in SKIPPED.values()
            for test in tests
        ]
        options = ["-q", "-m", "not harness", "-n", "3", "--dist", "worksteal", *skipped, *sys.argv[1:]]
        command = [sys.executable, "-m", "pytest", *options, *(f"tests/{suite}" for suite in SUITES)]
        return subprocess.run(command, cwd=folder, check=False).returncode == 0


if __name__ == "__main__":
    if failed := [commit for commit in COMMITS[-2:] if not passes(commit)]:
        raise SystemExit(f"tests of {', '.join(failed)} fail; fix the library, or explain them in SKIPPED")
