"""Which changes of a claim are published at once."""

import pytest

from gossipgroups.jobs.rules.job import Arguments
from gossipgroups.jobs.rules.record import Claim
from gossipgroups.jobs.runtime.writer import ClaimWriter


@pytest.mark.parametrize(
    ("waiting", "fence", "is_delayed"), [(0b00, 2, True), (0b10, 1, True), (0b10, 2, False)]
)
def test_start_is_delayed_unless_a_waiting_shard_has_a_new_token(waiting, fence, is_delayed):
    writes = []
    writer = ClaimWriter("claims", "name", writes.append, lambda: None)
    first = Claim(Arguments(shards=2), version=1, waiting=0b11, fence=1)
    writer.write(first, 0.0, is_stored=False)
    second = first._replace(version=2, waiting=waiting, running=0b11 ^ waiting, fence=fence)
    writer.write(second, 0.0, is_stored=True)
    assert len(writes) == (1 if is_delayed else 2)
