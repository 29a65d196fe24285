"""The estimate of a handler's time, by which queued requests are refused."""

from itertools import combinations

import pytest

from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.messaging.congestion import Path
from gossipgroups.protocol.messaging.link import Link, MemberAsk

QUICK, SLOW = 0.1, 3.0


def expected_after(durations):
    link = Link(b"node", timeout=0.5, path=Path(0.1))
    request = MemberAsk(GroupAsk("g", "topic", b"", 5.0), "member", link, 0.0, 0.0)
    for seconds in durations:
        link.record_duration(request, seconds)
    return link.estimate(request.call.handler).seconds


@pytest.mark.parametrize("slow_count", range(9))
def test_handler_counts_as_slow_if_over_a_quarter_of_its_replies_are(slow_count):
    for slow in combinations(range(8), slow_count):
        durations = [SLOW if index in slow else QUICK for index in range(8)]
        assert expected_after(durations) == (SLOW if slow_count > 2 else QUICK), durations


def test_estimate_follows_a_handler_that_changes():
    assert expected_after([QUICK] * 100 + [SLOW] * 3) == SLOW
    assert expected_after([SLOW] * 100 + [QUICK] * 6) == QUICK
