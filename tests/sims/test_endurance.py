"""Short runs of the endurance simulation, with injected bugs that each of its checks must catch."""

from contextlib import asynccontextmanager

import pytest
import trio
from click.testing import CliRunner

from gossipgroups.process.logs import logger
from gossipgroups.protocol.convergence.tracker import ConvergenceTracker
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim import connections
from gossipgroups.runtime.application_lease import Lease
from gossipgroups.runtime.driver import NodeDriver
from sims.endurance.__main__ import main
from sims.endurance.conditions import CONDITIONS
from sims.endurance.run import UPTIME, Plan
from sims.endurance.verdicts import endure
from tests.conftest import no_trace
from tests.tiers import defer

pytestmark = pytest.mark.long


def command(arguments):
    with no_trace():
        return CliRunner().invoke(main, [*arguments.split(), "--jobs=1"], catch_exceptions=False)


def failures(condition="partition"):
    with no_trace():
        return dict(endure(Plan(condition, hours=0.1, slowdown=2)).failures())


def elapsed():
    return int(trio.current_time() - UPTIME)


IN_CI = ("dead-seed", "partition", "wrong-key")


@pytest.mark.parametrize(
    "condition",
    defer(CONDITIONS, to="extended", keep=IN_CI),
)
def test_cluster_recovers_from_long_running_fault(condition):
    result = command(f"{condition} --hours=0.05 --slowdown=1")
    assert result.exit_code == 0, result.output
    assert "1 of 1 conditions passed" in result.output


@pytest.mark.harness
def test_backoff_overflow_causes_nonzero_exit_status(monkeypatch, internal_errors):
    def overflowing(retries, *, initial, maximum, factor=2):
        return min(initial * int(factor) ** retries, maximum)

    monkeypatch.setattr(connections, "backoff", overflowing)
    result = command("tcp-refused --hours=9 --slowdown=100")
    assert result.exit_code == 1
    assert "OverflowError" in result.output


@pytest.mark.harness
def test_churn_names_a_collection_that_keeps_deleted_groups(monkeypatch):
    monkeypatch.setattr(ConvergenceTracker, "forget", lambda self, group: None)
    result = command("churn --hours=0.05 --slowdown=1")
    assert result.exit_code == 1
    assert "ConvergenceTracker._scopes grew" in result.output


@pytest.mark.harness
def test_memory_leak_and_log_spam_fail_the_memory_and_log_checks(monkeypatch):
    renew = Lease.renew

    def faulty(lease):
        renew(lease)
        vars(lease).setdefault("leaked", []).append(bytes(4000))
        logger.warning("again")
        for _ in range(elapsed() // 10):
            logger.info("ever more often")

    monkeypatch.setattr(Lease, "renew", faulty)
    output = command("partition --hours=0.05 --slowdown=1").output
    assert "FAILED: memory, log " in " ".join(output.split())
    assert "Lease.leaked grew" in output
    assert "bytes grew" in output
    assert "lines in the middle third" in output
    assert "warnings in the last third: again" in output


@pytest.mark.harness
def test_logged_error_fails_the_exception_check(monkeypatch):
    monkeypatch.setattr(Lease, "renew", lambda lease: logger.error("suppressed"))
    assert failures() == {"exception": "suppressed"}


@pytest.mark.harness
def test_growing_seed_list_fails_the_traffic_check(monkeypatch):
    seek = NodeDriver.seek

    def accumulate(node, addresses):
        seek(node, (*addresses, *(Address("10.9.9.9", port) for port in range(1, elapsed() // 20))))

    monkeypatch.setattr(NodeDriver, "seek", accumulate)
    assert "traffic" in failures()


@pytest.mark.harness
def test_uncapped_backoff_fails_the_recovery_check(monkeypatch):
    monkeypatch.setattr(connections, "backoff", lambda retries, **limits: 0.15 * 2**retries)
    assert "but the limit is" in failures("tcp-refused")["recovery"]


@pytest.mark.harness
def test_abandoning_dns_retries_fails_the_recovery_check(monkeypatch):
    monkeypatch.setattr("sims.endurance.run.RECOVERY_TIMEOUT", 100.0)
    seek = NodeDriver.seek
    monkeypatch.setattr(NodeDriver, "seek", lambda node, seeds: seek(node, seeds if elapsed() < 300 else ()))
    assert "after the lasting fault" in failures("unresolved-name")["recovery"]


@pytest.mark.harness
def test_run_fails_if_the_injected_fault_has_no_effect(monkeypatch):
    @asynccontextmanager
    async def harmless(cluster):
        await cluster.start()
        yield

    monkeypatch.setitem(CONDITIONS, "harmless", harmless)
    assert failures("harmless").keys() == {"effect"}


@pytest.mark.parametrize("arguments", ["--hours=0.01", "--hours=nan", "--hours=inf", "--slowdown=nan", "fog"])
def test_bad_arguments_are_usage_errors(arguments):
    assert command(arguments).exit_code == 2
