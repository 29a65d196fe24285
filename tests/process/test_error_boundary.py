"""An internal error in an optional component is logged, and membership continues."""

import os

import pytest
import trio

from gossipgroups import Config, CoordinatorClosed, open_coordinator
from gossipgroups.discovery.seeds import NamedSeeds
from gossipgroups.process.error_boundary import ErrorBoundary
from gossipgroups.protocol.swim.connections import Connection, Connections
from gossipgroups.runtime.admin.socket import LocalSocket, list_sockets
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.transport.tcp.kernel import KernelConnections, Listener
from tests.support.platforms import needs_loopback_range
from tests.support.waiting import LIMIT, eventually


def test_permanent_error_is_logged_with_decreasing_frequency(internal_errors):
    boundary = ErrorBoundary("mDNS", "no peers are discovered")
    for _ in range(100):
        with boundary:
            raise OverflowError
    assert [record.count for record in internal_errors] == [1, 2, 4, 8, 16, 32, 64]
    assert {(record.component, record.exc_info[0]) for record in internal_errors} == {("mDNS", OverflowError)}


@pytest.mark.parametrize(("kind", "strict"), [(KeyboardInterrupt, False), (OverflowError, True)])
def test_interrupts_and_errors_in_strict_mode_propagate(kind, strict):
    with pytest.raises(kind), ErrorBoundary("mDNS", "no peers are discovered", strict=strict):
        raise kind


def fail(*_):
    raise OverflowError("injected")


@needs_loopback_range
@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (Connection, "note"),
        (Connection, "attempt"),
        (Connections, "_insert"),
        (Connections, "_update_wanted"),
        (KernelConnections, "maintain"),
        (KernelConnections, "changes"),
        (KernelConnections, "_connected"),
        (Listener, "__init__"),
        (Listener, "_accept"),
        (LocalSocket, "open"),
    ],
)
async def test_membership_survives_a_broken_component(owner, method, monkeypatch, internal_errors):
    monkeypatch.setattr(owner, method, fail)
    async with (
        open_coordinator("one", seeds=()) as one,
        open_coordinator("two", seeds=[str(one.node.address)], bind="127.0.0.2:0") as two,
    ):
        await eventually(lambda: internal_errors)
        assert await two.join_group("g", create=True)
        assert one.get_members("g") == {"two"}
    await one.wait_stopped()
    await two.wait_stopped()


async def test_local_socket_recovers_from_an_internal_error(monkeypatch, internal_errors):
    monkeypatch.setattr(LocalSocket, "open", fail)
    async with open_coordinator("one", seeds=()):
        await eventually(lambda: internal_errors)
        monkeypatch.undo()
        await eventually(lambda: os.getpid() in list_sockets().values())


async def test_seed_refresh_recovers_from_an_internal_error(monkeypatch, internal_errors):
    seeds, config = [], Config.local().but(seed_interval=0.1)
    async with (
        open_coordinator("one", seeds=()) as one,
        open_coordinator("two", seeds=lambda: seeds, config=config, start_alone=True, join_timeout=0.1),
    ):
        monkeypatch.setattr(NamedSeeds, "refresh", fail)
        await eventually(lambda: internal_errors)
        monkeypatch.undo()
        seeds.append(str(one.node.address))
        await eventually(lambda: len(one.nodes()) == 2)


async def test_simulated_network_propagates_internal_errors(monkeypatch, autojump_clock):
    with SimulatedNetwork(), trio.fail_after(LIMIT):
        async with open_coordinator("one", bind="10.0.0.1:7946", seeds=()) as one:
            async with open_coordinator("two", bind="10.0.0.2:7946", seeds=["10.0.0.1"]):
                await trio.sleep(2)
                update, node_id = Connections._update_wanted, one.node.node_id
                monkeypatch.setattr(
                    Connections,
                    "_update_wanted",
                    lambda self, now: (fail if self._me == node_id else update)(self, now),
                )
            # The stop of its peer makes it close a connection.
            with pytest.raises(CoordinatorClosed, match="injected"):
                await one.wait_stopped()
