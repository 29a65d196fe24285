"""Members that a coordinator hosts under other ids, and the blocks of `membership`."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Host, Threads, on
from tests.support.waiting import LIMIT


@asynccontextmanager
async def entered(host, membership):
    if isinstance(host, Threads):
        with membership:
            yield membership
    else:
        async with membership:
            yield membership


async def gone(host, membership):
    return membership.block_until_gone(LIMIT) if isinstance(host, Threads) else await membership.wait_gone()


@on(Host)
async def test_member_lasts_as_long_as_its_block(host):
    a, b = await host.start("a", "b")
    for member_id in ("x", "x", None):
        async with entered(host, a.membership("g", 1, member_id=member_id)) as membership:
            assert (membership.converged, membership.reason) == (True, None)
            await a.update_capabilities("g", 2, member_id=member_id)
            assert await b.get_members_with_capabilities("g") == {member_id or "a": 2}
            with pytest.raises(gg.MemberNotJoined):
                await b.update_capabilities("g", 3, member_id=member_id or "a")
        assert membership.reason == "left"
    await a.settle()
    assert await b.get_members("g") == set()
    with pytest.raises(gg.InvalidValue, match="twice"):
        await entered(host, membership).__aenter__()
    with pytest.raises(gg.InvalidValue, match="has not joined"):
        await gone(host, a.membership("g"))


@pytest.mark.parametrize("successor", [0, 1], ids=["local", "remote"])
@on(Host)
async def test_block_removes_only_its_own_join(host, successor):
    members = await host.start("a", "b")
    a, other = members[0], members[successor]
    async with AsyncExitStack() as later:
        async with entered(host, a.membership("g", 1, member_id="x")) as first:
            with pytest.raises(gg.MemberAlreadyJoined):
                await entered(host, other.membership("g", member_id="x")).__aenter__()
            await other.leave_group("g", "x")
            assert await gone(host, first) == "removed"
            second = await later.enter_async_context(entered(host, other.membership("g", 2, member_id="x")))
        await a.settle()
        assert await a.get_members_with_capabilities("g") == {"x": 2}
        assert (first.reason, second.reason) == ("removed", None)


@on(Host)
async def test_handlers_of_a_block_belong_to_its_join(host):
    def block(reply):
        return entered(host, a.membership("g", member_id="x", handlers={"t": lambda sender, value: reply}))

    a, b = await host.start("a", "b")
    async with AsyncExitStack() as later:
        async with block("first"):
            with pytest.raises(gg.MemberAlreadyJoined):
                await block("refused").__aenter__()
            assert (await b.ask("g", "t", timeout="1m")).values == {"x": "first"}
            await a.leave_group("g", "x")
            await later.enter_async_context(block("second"))
        await a.settle()
        assert (await b.ask("g", "t", timeout="1m")).values == {"x": "second"}
    await a.join_group("g", member_id="x")
    assert "answer(member_id=)" in (await b.ask("g", "t", timeout="1m")).details["x"]


@on(Host)
async def test_block_may_outlast_its_coordinator(host):
    async with AsyncExitStack() as later:
        async with host.open("a") as a:
            membership = await later.enter_async_context(entered(host, a.membership("g", member_id="x")))
        assert await gone(host, membership) == "stopped"


@on(Host)
async def test_each_member_answers_for_itself(host, caplog):
    a, b = await host.start("a", "b")
    for member in ("a", "x", "y" * 255, "mute", "broken"):
        await a.join_group("g", create=True, member_id=member)
        a.answer("g", "t", lambda sender, value, member=member: sender + member[0], member_id=member)
    a.answer("g", "t", None, member_id="mute")
    a.answer("g", "t", lambda sender, value: 1 / 0, member_id="broken")
    replies = await b.ask("g", "t", timeout="1m")
    assert replies.values == {"a": "ba", "x": "bx", "y" * 255: "by"}
    assert replies.failed == {"mute": "no handler", "broken": "error"}
    assert (await a.ask("g", "t", to="x", timeout="1m")).values == {"x": "ax"}
    await host.failures(1)
    assert "the handler for 't' of member 'broken' in group 'g' failed" in caplog.text
