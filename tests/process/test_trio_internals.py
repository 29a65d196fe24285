"""Simulations refuse a version of trio whose private names have changed."""

import inspect
import re

import pytest

import gossipgroups as gg
from gossipgroups.process.trio_internals import SIMULATION_NAMES
from gossipgroups.testing import SimulatedNetwork, scheduler


@pytest.mark.parametrize("name", ["_core._run._r", "_threads", "_core._mock_clock"])
def test_simulation_is_refused_without_a_private_name(name, monkeypatch):
    monkeypatch.delattr(f"trio.{name}")
    for begin in (SimulatedNetwork, scheduler.seeded_scheduler(0).__enter__):
        with pytest.raises(gg.InvalidValue, match="install an older trio"):
            begin()


def test_check_covers_the_private_names_of_the_scheduler():
    used = re.findall(r'(?:(?<!self)\.|")(_[a-zA-Z]\w*)', inspect.getsource(scheduler))
    assert "_cancel_status" in used
    assert set(used) <= {part for name in SIMULATION_NAMES for part in name.split(".")}
