"""`Clients` in asyncio and trio. tests/integration/test_example_calling.py has the recipe's behaviour."""

from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass
from unittest.mock import Mock

import anyio
import pytest

from gossipgroups import InvalidValue, owner
from gossipgroups.calling import Clients, Connection, advertised
from gossipgroups.calling.rules.choice import OPEN
from tests.calling.world import GROUP, simulated

in_both = pytest.mark.parametrize("backend", ["asyncio", "trio"])


def connect(host, port):
    return nullcontext(host)


async def name_of(member):
    return member.name


@pytest.mark.long
@in_both
@simulated
async def test_block_outlasts_the_timeout_and_a_leave_but_not_a_lost_machine(world, backend):
    closed = []

    @asynccontextmanager
    async def connect(host, port):
        async with anyio.create_task_group():  # it must be closed by the task that opened it
            yield
        closed.append(host)

    async def program(coordinator):
        async with Clients(coordinator, GROUP, connect, (), timeout=1) as clients:

            async def stream():
                async with clients.use() as member:
                    await anyio.sleep(4)
                    assert (member.is_retired, closed) == (True, [])
                    await anyio.sleep(20)

            with pytest.raises(TimeoutError, match=r"member 'a' of group 'agents'.*declared dead"):
                await stream()
            await anyio.sleep(0.1)
            assert closed == ["10.0.0.3"]

    async def leaves(coordinator):
        async with coordinator.membership(GROUP, {"port": 1}):
            await anyio.sleep(2)
        await anyio.sleep_forever()

    world.start("a", leaves)
    world.later(5, world.lose, "a")
    await world.call(program, backend)


@pytest.mark.long
@in_both
@simulated
async def test_key_waits_for_its_owners_connection_unless_that_fails(world, backend, caplog):
    @asynccontextmanager
    async def connect(host, port):
        await anyio.sleep(port / 2)
        if port == 3:
            raise ConnectionRefusedError
        yield

    async def program(coordinator):
        for port, name in enumerate("xyz", 1):
            await coordinator.join_group(GROUP, {"port": port}, member_id=name, create=True)
        async with Clients(coordinator, GROUP, connect, ()) as clients:
            return [await clients.call(name_of, key=key) for key in range(20)]

    assert await world.call(program, backend) == [owner(["x", "y"], key) for key in range(20)]
    assert "member 'z' of group 'agents' at 10.0.0.2:3 failed: ConnectionRefusedError" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("errors", [OSError, [OSError], lambda error: isinstance(error, OSError)])
@simulated
async def test_only_errors_replace_the_connection_and_repeat_the_call(world, errors):
    async def program(coordinator):
        await coordinator.join_group(GROUP, {"port": 1}, create=True)
        async with Clients(coordinator, GROUP, connect, errors) as clients:
            for kind, attempts, note in ((KeyError, 1, None), (OSError, 3, "in a call to member 'client'")):
                used = []

                async def fail(member, kind=kind, used=used):
                    used.append(member)
                    raise kind

                with pytest.raises(kind, match=note):
                    await clients.call(fail, attempts=3)
                assert len(set(used)) == len(used) == attempts
                assert used[-1].is_retired == (kind is OSError)

    await world.call(program)


@in_both
@simulated
async def test_wait_for_a_member_and_each_attempt_have_their_own_limits(world, backend):
    async def program(coordinator):
        async with Clients(coordinator, GROUP, connect, (), timeout=5, find_timeout="1s") as clients:
            await coordinator.join_group(GROUP, {"load": 1}, create=True)
            with anyio.fail_after(1.1), pytest.raises(LookupError, match="1 without a valid 'port'"):
                await clients.call(name_of)
            await coordinator.update_capabilities(GROUP, {"port": 1})
            with pytest.raises(TimeoutError, match="longer than the timeout of 5 s"):
                await clients.call(lambda member: anyio.sleep(6))

    await world.call(program, backend)


@in_both
@simulated
async def test_exit_abandons_an_opening_connection_and_keeps_the_blocks_exception(world, backend):
    @asynccontextmanager
    async def hang(host, port):
        yield await anyio.sleep_forever()

    async def program(coordinator):
        await coordinator.join_group(GROUP, {"port": 1}, create=True)
        clients = Clients(coordinator, GROUP, hang, ())

        async def fail_inside():
            async with clients:
                await anyio.sleep(1)
                raise KeyError

        with anyio.fail_after(1.1), pytest.raises(KeyError):
            await fail_inside()
        with pytest.raises(LookupError, match="closed"):
            await clients.call(name_of)

    await world.call(program, backend)


@in_both
@simulated
async def test_connection_that_does_not_close_is_cancelled_and_named(world, backend, caplog):
    @asynccontextmanager
    async def connect_with_reader(host, port):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anyio.sleep_forever)
            yield

    async def program(coordinator):
        await coordinator.join_group(GROUP, {"port": 1}, create=True)
        with anyio.fail_after(11):
            async with Clients(coordinator, GROUP, connect_with_reader, ()) as clients:
                return await clients.call(name_of)

    name = await world.call(program, backend)
    assert f"member {name!r} of group 'agents' did not close in time" in caplog.text


@simulated
async def test_proxy_counts_as_a_coordinator_but_a_mock_is_refused(world):
    async def program(coordinator):
        class Proxy:
            def __getattr__(self, name):
                return getattr(coordinator, name)

        with pytest.raises(InvalidValue, match="'coordinator' must come from"):
            await advertised(Mock(), GROUP, {"port": 1}).__aenter__()
        async with (
            advertised(Proxy(), GROUP, {OPEN: True, "port": 1}),
            Clients(Proxy(), GROUP, connect, ()) as clients,
        ):
            assert await clients.call(name_of) == coordinator.member_id

    await world.call(program)


@simulated
async def test_mistakes_are_named(world):
    async def program(coordinator):
        with pytest.raises(InvalidValue, match="'errors' must be"):
            Clients(coordinator, GROUP, connect, ("OSError",))
        with pytest.raises(InvalidValue, match="find_timeout"):
            Clients(coordinator, GROUP, connect, (), find_timeout=-1)
        clients = Clients(coordinator, GROUP, connect, ())
        with pytest.raises(InvalidValue, match="async with"):
            await clients.call(name_of)
        with pytest.raises(InvalidValue, match="'key' must be"):
            await clients.call(name_of, key=1.5)

    await world.call(program, "trio")


@simulated
async def test_results_and_exceptions_of_the_application_pass_unchanged(world):
    @dataclass(frozen=True)
    class Declined(Exception):
        code: int

    class Record(dict):
        __getattr__ = dict.__getitem__

    async def answer(member):
        return Record(answer=42)

    async def program(coordinator):
        await coordinator.join_group(GROUP, {"port": 1}, create=True)
        async with Clients(coordinator, GROUP, connect, (Declined, OSError)) as clients:
            assert await clients.call(answer) == {"answer": 42}
            notes = []
            for error in Declined(3), ValueError(), OSError():

                async def fail(member, error=error):
                    raise error

                with pytest.raises(type(error)):
                    await clients.call(fail)
                notes.append(len(getattr(error, "__notes__", ())))
            return notes

    assert await world.call(program) == [0, 0, 1]


def test_connection_can_be_made_and_retired_by_a_programs_own_test():
    connection = Connection("a", ("10.0.0.1", 80))
    assert (connection.last_call, connection.is_finished.is_set()) == (0, False)
    connection.is_retired = True
    assert connection.is_finished.is_set()
    assert repr(connection) == "<Connection to 'a' at 10.0.0.1:80, retired>"
