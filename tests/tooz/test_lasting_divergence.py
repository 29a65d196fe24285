"""A live peer that never confirms changes neither slows every poll nor prevents an election."""

import pytest

from gossipgroups import Config
from gossipgroups.api.blocking import Request
from gossipgroups.protocol.convergence.tracker import ConvergenceTracker
from tests.support.waiting import LIMIT
from tests.tooz.site import GROUP, Recorder


@pytest.fixture
def worker(site, monkeypatch):
    monkeypatch.setattr(Config, "__getattribute__", with_short_deadline)
    worker = site.started(b"worker", leader="advisory")
    worker.create_group(GROUP).get(LIMIT)
    monkeypatch.setattr(ConvergenceTracker, "close_converged", lambda *arguments: [])
    yield worker
    monkeypatch.undo()


def with_short_deadline(config, name):
    """Override `convergence_deadline`, for which tooz URLs have no option."""
    return 0.05 if name == "convergence_deadline" else object.__getattribute__(config, name)


def test_run_watchers_does_not_wait_for_a_reported_change(worker, monkeypatch):
    joins, results, get = Recorder(), [], Request.get
    worker.watch_join_group(GROUP, joins)
    worker.join_group(GROUP).get(LIMIT)
    with monkeypatch.context() as patch:
        patch.setattr(Request, "get", lambda request, timeout: results.append(get(request, LIMIT)))
        worker.run_watchers()
    assert len(joins) == 1
    assert results == [True], "run_watchers waited for a second deadline"


def test_candidate_is_elected_after_the_convergence_deadline(worker):
    elected = Recorder()
    worker.watch_elected_as_leader(GROUP, elected)
    for _ in range(10):
        worker.run_watchers()
    assert len(elected) == 1
