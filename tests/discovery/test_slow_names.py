"""Name resolution and joining share one startup deadline. Uses virtual time and a simulated resolver."""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups import open_coordinator
from gossipgroups.protocol.ids import Address
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.transport.network import current_network
from tests.support.waiting import LIMIT, eventually

NEVER = 1000.0


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, float]]:
    """Enter a simulated network, and yield a mutable map of lookup delays by name."""
    delays: dict[str, float] = {}
    with SimulatedNetwork(seed=3, hosts=["seed", "other"]) as network:
        look_up = network.look_up

        async def look_up_slowly(name: str) -> Sequence[str]:
            await trio.sleep(delays.get(name, 0.0))
            return await look_up(name)

        monkeypatch.setattr(network, "look_up", look_up_slowly)
        yield delays


class StuckDirectory:
    """A directory on a hung disk."""

    is_directory = True

    async def announce(self, address: Address, node_id: bytes) -> None:
        await trio.sleep(NEVER)

    async def addresses(self) -> tuple[Address, ...]:
        await trio.sleep(NEVER)
        return ()

    async def withdraw(self) -> None:
        await trio.lowlevel.checkpoint()

    def describe(self) -> tuple[str, ...]:
        return ()


async def test_hung_disk_does_not_block_startup(
    delays: dict[str, float],
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    network = current_network.get()
    monkeypatch.setattr(network, "directory", lambda cluster: StuckDirectory())
    started = trio.current_time()
    async with open_coordinator("a", join_timeout=1.75) as a:
        assert trio.current_time() - started == pytest.approx(1.75)
        assert await a.join_group("workers", create=True)
    assert "did not respond within 1.75 s" in caplog.text


async def test_startup_is_cancellable_while_disk_hangs(
    delays: dict[str, float], autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(current_network.get(), "directory", lambda cluster: StuckDirectory())
    started = trio.current_time()
    with trio.move_on_after(0.5):
        async with open_coordinator("a", join_timeout=1.75):
            pytest.fail("the coordinator started unexpectedly")
    assert trio.current_time() - started <= 1.75 + LIMIT


@pytest.mark.parametrize("seeds", [["seed"], ["seed", "other"]])
@pytest.mark.parametrize("settings", [{}, {"advertise": "other"}])
async def test_seed_lookup_timeout_raises_seeds_unreachable(
    delays: dict[str, float], autojump_clock: MockClock, seeds: list[str], settings: dict[str, Any]
) -> None:
    delays |= {"seed": NEVER, "other": NEVER}
    started = trio.current_time()
    with pytest.raises(gg.SeedsUnreachable, match=r"1\.75 s"):
        async with open_coordinator("b", seeds=seeds, join_timeout=1.75, **settings):
            pytest.fail("the coordinator started unexpectedly")
    assert trio.current_time() - started == pytest.approx(1.75)


@pytest.mark.parametrize("seeds", [["10.0.0.1:7946", "other"], ["seed:7946", "other"]])
async def test_slow_lookup_leaves_time_to_contact_resolved_seed(
    delays: dict[str, float], autojump_clock: MockClock, seeds: list[str]
) -> None:
    delays |= {"seed": 1.5, "other": NEVER}
    async with (
        open_coordinator("a", bind="10.0.0.1:7946", seeds=()),
        open_coordinator("b", seeds=seeds, join_timeout=1.75) as b,
    ):
        assert len(b.nodes()) == 2


async def test_slow_seed_is_discovered_after_startup(
    delays: dict[str, float], autojump_clock: MockClock
) -> None:
    delays |= {"other": 1.5}
    async with (
        open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as a,
        open_coordinator("b", bind="10.0.0.2:7946", seeds=()) as b,
        open_coordinator("c", seeds=["10.0.0.1:7946", "other:7946"], join_timeout=1.75),
    ):
        assert len(b.nodes()) == 1
        await eventually(lambda: len(a.nodes()) == len(b.nodes()) == 3, limit=120.0)


@pytest.mark.parametrize("what", ["bind", "advertise"])
@pytest.mark.parametrize("seeds", [None, (), ("10.0.0.1:7946",)])
async def test_bind_or_advertise_lookup_timeout_raises_invalid_value(
    delays: dict[str, float], autojump_clock: MockClock, what: str, seeds: tuple[str, ...] | None
) -> None:
    delays |= {"other": NEVER}
    settings: dict[str, Any] = {what: "other:7946"}
    started = trio.current_time()
    with pytest.raises(gg.InvalidValue, match=f"cannot resolve {what} address 'other:7946'"):
        async with open_coordinator("b", seeds=seeds, join_timeout=1.75, **settings):
            pytest.fail("the coordinator started unexpectedly")
    assert trio.current_time() - started == pytest.approx(1.75)


async def test_local_discovery_still_runs_after_slow_bind_lookup(
    delays: dict[str, float], autojump_clock: MockClock
) -> None:
    delays |= {"other": 1.7}
    async with (
        open_coordinator("a", bind="10.0.0.1:7946"),
        open_coordinator("b", bind="other:7946", join_timeout=1.75) as b,
    ):
        assert len(b.nodes()) == 2
