"""The properties of `routed.py` hold in every back end, and each fails without its rule."""

import pytest

from gossipgroups.protocol.messaging.asker import Asker
from gossipgroups.runtime.jobs.calls import Grant
from gossipgroups.runtime.jobs.local_job import LocalJob
from gossipgroups.runtime.jobs.table import JobTable
from gossipgroups.runtime.messages import MessageTable
from gossipgroups.runtime.routing import Router
from tests.testing import routed

pytestmark = pytest.mark.long

CAUGHT_WITHIN = 60


@pytest.mark.parametrize("seed", [0, 1], ids=["graceful", "faults"])
@pytest.mark.parametrize("backend", routed.BACKENDS)
def test_request_is_served_at_most_once_and_only_by_the_runner_of_its_shard(backend, seed):
    ledger = routed.play(seed + 2 * routed.BACKENDS.index(backend), backend)
    assert ledger.broken == []
    assert ledger.tally["answered"] > 20


def trust_the_askers_view(patch):
    def find_grants(self, group, envelope):
        return (Grant(envelope.shard_in(routed.SHARDS), None, 0, is_open=True),)

    patch.setattr(JobTable, "find_grants", find_grants)


def retry_after_any_failure(patch):
    original = Router.on_finished
    patch.setattr(Router, "on_finished", lambda *call: (call[1].sent.clear(), original(*call)))


def report_lost_requests_as_refused(patch):
    original = Asker._end

    def mutant(self, request, outcome, value=b""):
        original(self, request, "no handler" if outcome == "gone" and request.is_sent else outcome, value)

    patch.setattr(Asker, "_end", mutant)


def never_retry(patch):
    patch.setattr(Router, "_wait", lambda self, call, now: self._fail(call))


def cancel_the_job_before_its_handlers(patch):
    patch.setattr(Grant, "retire", lambda self: self.revoked.set_result(None))


def never_release_a_shard_that_has_served(patch):
    patch.setattr(LocalJob, "_wait_for_requests", lambda self, now: None)


def stop_without_draining(patch):
    patch.setattr(MessageTable, "drain", lambda self, thread, now: setattr(self, "_drain_by", now))


MUTATIONS = {
    trust_the_askers_view: ("owner", 0),
    retry_after_any_failure: ("once", 0),
    report_lost_requests_as_refused: ("outcome", 0),
    never_retry: ("lost", 0),
    cancel_the_job_before_its_handlers: ("handover", 2),
    never_release_a_shard_that_has_served: ("recovery", 0),
    stop_without_draining: ("lost", 0),
}
"""The rule that each breaks, and a seed to try first. If that no longer catches it, the test searches."""


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.__name__)
def test_mutation_is_caught(mutation, monkeypatch):
    mutation(monkeypatch)
    rule, first = MUTATIONS[mutation]
    for seed in range(first, first + CAUGHT_WITHIN):
        if any(text.startswith(rule) for text in routed.play(seed).broken):
            print(f"{mutation.__name__}: seed {seed}")
            return
    pytest.fail(f"no seed broke {rule!r}")
