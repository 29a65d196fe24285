"""`Clients`: calls the members of a group through clients of any protocol, in asyncio or trio.

This module chooses a connection for each call, and records the outcome. `Connector` keeps the connections.
"""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Self

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import CoordinatorBase
from gossipgroups.calling.arguments import check_key, check_where
from gossipgroups.calling.caller.causes import is_timeout, status_in, status_of
from gossipgroups.calling.caller.connector import FIRST_DELAY, Connection, Connector, shortage_in
from gossipgroups.calling.caller.named import NamedMember
from gossipgroups.calling.caller.outcomes import Call
from gossipgroups.calling.caller.router import Router
from gossipgroups.calling.caller.shortages import LATE_CALLER, Shortage
from gossipgroups.calling.loops import TimeLimit, current_time, wait_until_done
from gossipgroups.calling.rules.choice import Member, Need, Where, find_suitable
from gossipgroups.calling.rules.health import Failure, describe_error, failure_of_status
from gossipgroups.errors import GossipError, InvalidValue, shortened
from gossipgroups.ownership import OwnedKey
from gossipgroups.process.futures import Future
from gossipgroups.protocol.ids import check_name
from gossipgroups.settings.parsing import parse_timeout

Errors = type[BaseException] | Iterable[type[BaseException]] | Callable[[Exception], object]


@dataclass(slots=True)
class _Attempt:
    connection: Connection[Any]
    call: Call
    limit: TimeLimit
    seconds: float
    callers_exception: BaseException | None
    """What the caller was handling when the attempt began."""
    shortage: Shortage | None = None
    """What the caller lacked, if the attempt has failed for that reason."""


class Clients[C]:
    """Keeps a client of any protocol connected to each member of a group that publishes a port.

    It does so until its `async with` block ends, or the coordinator stops. In asyncio, it also works without
    a block. It chooses members as the transports do, and learns which of them fail, so keep one for the life
    of the process. The guide is docs/calling.md#other-protocols.

    Args:
        coordinator: The coordinator of this process, which need not be a member of the group.
        group: The group to call.
        connect: A function that takes a host and a port, and returns an async context manager that yields a
            client. That is entered and exited in the same task, and each of those two steps may take 10 s.
            If it starts tasks, it must end them after its yield, because the exit does not cancel them. The
            port is an `int`, even if the member publishes it as text. For a sealed member, such as a
            `Server`, it also gets the keyword argument `tls`. That is an `ssl.SSLContext` which proves the
            cluster's key, and accepts only that member's node, whatever host name the client passes.
        errors: The exception classes that mean a broken connection, or a function that recognises such an
            exception. `TimeoutError` always means one.
        timeout: The time limit for each attempt of `call`, or `None` for no limit.
        find_timeout: The time limit for each wait for a suitable member, by default `timeout`.

    Raises:
        InvalidValue: An argument is invalid. A mock is refused as the coordinator.

    Connections:
        A broken connection is replaced. If one cannot be opened, `Clients` logs that, and tries again with
        backoff. `stats()` lists the member as avoided until a connection opens, but counts only calls as
        attempts. The connection to a member that leaves, or changes its port, closes after its open calls.
        So does one whose key is no longer in use, but its calls end two seconds after that key's removal.

    Shortages:
        If the caller itself lacks descriptors, memory or ports, `Clients` tries to connect four times a
        second. A call with a key waits for its owner's connection, up to `find_timeout`, and any further
        attempt goes to the same member. An exception that matches `errors` gets a note that names the
        shortage.

        A shortage is recognised by an `OSError` among the causes of the exception, as httpx and aiohttp
        provide. A bare `OSError`, or a message that only quotes one, as gRPC's does, may be the member's own.
        It counts as a shortage only if the caller is out of file descriptors or local ports itself. An error
        with an HTTP status is always the member's.

        A `PoolTimeout` is a shortage too, and so is a timeout while the caller's own event loop was busy. A
        connection that has timed out for that reason gets twice as long at its next attempt.

    Example:
        import asyncio
        from contextlib import asynccontextmanager, closing

        from gossipgroups import get_coordinator
        from gossipgroups.calling import Clients, ServerTLS, advertised


        async def echo(reader, writer):
            with closing(writer):
                while data := await reader.read(1024):
                    writer.write(data)


        @asynccontextmanager
        async def connect(host, port, tls=None):
            reader, writer = await asyncio.open_connection(host, port, ssl=tls)
            with closing(writer):
                yield reader, writer


        async def greet(member):
            reader, writer = member.client
            writer.write(b"Hello.")
            return await reader.readuntil(b".")


        async def main():
            async with get_coordinator("gossip:///clients-example") as coordinator:
                tls = ServerTLS(coordinator)  # the server is usually in another process
                server = await asyncio.start_server(echo, "0.0.0.0", ssl=tls.create_context())
                async with (
                    server,
                    advertised(coordinator, "echoes", tls.capabilities(server.sockets[0].getsockname()[1])),
                    Clients(coordinator, "echoes", connect, errors=(OSError, EOFError)) as clients,
                ):
                    print(await clients.call(greet, attempts=3))


        asyncio.run(main())
    """

    def __init__(
        self,
        coordinator: CoordinatorBase,
        group: Name,
        connect: Callable[..., AbstractAsyncContextManager[C]],
        errors: Errors,
        timeout: float | str | None = 30.0,
        *,
        find_timeout: float | str | None = None,
    ) -> None:
        self._router = Router(coordinator, group)
        self._roster, self._outcomes = self._router.roster, self._router.outcomes
        self._matches_errors = _predicate_for(errors)
        self._timeout = _check_timeout("timeout", timeout, default=inf)
        self._find_timeout = _check_timeout("find_timeout", find_timeout, default=self._timeout)
        self._connector: Connector[C] = Connector(self._router, connect)
        self.connections: dict[str, Connection[C]] = self._connector.connections
        """The latest `Connection` to each member, by the member's id."""

    def __repr__(self) -> str:
        state = "closed" if self._connector.is_closed else f"{len(self.connections)} connections"
        return f"<Clients of group {self._roster.group!r}, {state}>"

    async def __aenter__(self) -> Self:
        await self._connector.enter()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._connector.exit()

    async def call[T](
        self,
        request: Callable[[Connection[C]], Awaitable[T]],
        where: Where | None = None,
        attempts: int = 1,
        *,
        key: OwnedKey | None = None,
        to: Name | None = None,
    ) -> T:
        """Choose a member, and return the result of `await request(connection)`.

        If the result has the attribute `status_code`, as an HTTP response does, that status decides whether
        the call counts as a failure of the member. The result is returned in either case.

        If the member's node stops answering, the call waits for it to return (docs/calling.md#short-outages).
        A call that has attempts left, and names no member, begins its next attempt instead.

        Args:
            request: An async function that takes a `Connection`.
            where: A function that takes a member's id and capabilities, and returns whether the member may
                get the call. If it raises, only that member is skipped.
            attempts: The number of attempts in all. Only a broken connection causes another. A failed attempt
                may have taken effect, so allow several only for a request that is safe to repeat.
            key: Text, bytes, an `int` or a `UUID`, whose owner gets the call. Without a key, a lightly loaded
                member gets it.
            to: The id of the only member that may get the call, as for `AsyncGroupTransport`.

        Raises:
            InvalidValue: The suitable members are sealed, but `connect` has no parameter `tls`.
            LookupError: No member is suitable within `find_timeout`, the named member has gone, or `Clients`
                was already closed.
            TimeoutError: The last attempt took too long, its member's node is dead, or `Clients` was closed
                meanwhile.
        """
        check_where(where)
        tried: list[Member] = []
        need = Need(where, check_key(key), tried)
        attempts_left = attempts
        while True:
            connection = await self._find_connection(need, to)
            attempts_left -= 1
            is_patient = to is not None or attempts_left <= 0
            attempt = self._begin(connection, need, self._timeout, is_patient=is_patient)
            try:
                return await self._run(attempt, request)
            except Exception as error:
                if attempts_left <= 0 or not self._is_broken_by(error):
                    raise
                stays_with_owner = need.key is not None and attempt.shortage is not None
                if not stays_with_owner:
                    tried.append(connection._member)  # the group may take seconds to notice

    @asynccontextmanager
    async def use(
        self, where: Where | None = None, *, key: OwnedKey | None = None, to: Name | None = None
    ) -> AsyncIterator[Connection[C]]:
        """Choose a member, and yield its `Connection`, for a stream or several requests.

        `where`, `key`, `to` and the errors are those of `call`. The block counts as one open call, has no
        time limit, and is not repeated. If the member's node stops answering, the block waits for it to
        return, and otherwise ends with `TimeoutError`.
        """
        check_where(where)
        need = Need(where, check_key(key))
        connection = await self._find_connection(need, to)
        attempt = self._begin(connection, need, inf, is_patient=True)
        try:
            async with attempt.limit:
                yield connection
        except Exception as error:
            self._record_error(attempt, error)
            raise
        except BaseException:
            self._outcomes.count_cancellation(attempt.call)  # the member may have answered within the block
            raise
        finally:
            self._end(attempt)
        self._outcomes.record_success(attempt.call, current_time())

    async def _find_connection(self, need: Need, to: Name | None) -> Connection[C]:
        """Wait for an open connection that may take a call. Raises `LookupError`."""
        named = None if to is None else NamedMember(self._roster, check_name("'to'", to), need.where)
        if self._connector.lacks_nursery:
            raise InvalidValue(f"cannot call through {self!r}; in trio, enter it with 'async with' first")
        deadline = current_time() + self._find_timeout
        if named is None:
            return await self._wait_for_suitable_member(need, deadline)
        return await self._wait_for_named_member(named, deadline)

    async def _wait_for_suitable_member(self, need: Need, deadline: float) -> Connection[C]:
        while True:
            members = self._require_members()
            member = self._choose(members, need)
            if (connection := self._connector.usable_connection_to(member)) is not None:
                return connection
            if not self._connector.takes_tls:
                self._connector.refuse_if_all_sealed(find_suitable(members, need.where))
            if current_time() >= (deadline := self._router.limit_wait(deadline, current_time())):
                self._outcomes.count_no_member()
                awaited = find_suitable(members, need.where) if member is None else [member]
                raise LookupError(
                    self._connector.explain_shortage(awaited) or self._roster.explain_absence(need.where)
                )
            await _wait_for_news(self._connector.changed, deadline)

    async def _wait_for_named_member(self, named: NamedMember, deadline: float) -> Connection[C]:
        while True:
            self._require_members()  # this updates the roster, which `find` reads
            member = named.find()
            if (connection := self._connector.usable_connection_to(member)) is not None:
                return connection
            if not self._connector.takes_tls and member is not None:
                self._connector.refuse_if_all_sealed([member])
            news = named.investigate(self._connector.changed)
            deadline = self._router.limit_wait(deadline, current_time())
            if named.is_gone or current_time() >= deadline:
                awaited = [] if member is None else [member]
                raise LookupError(self._connector.explain_shortage(awaited) or named.explain_absence())
            await _wait_for_news(news, deadline)

    def _require_members(self) -> Sequence[Member]:
        """Return the members, or raise `LookupError` once this object or the coordinator is closed."""
        if (members := self._connector.read_members()) is not None:
            return members
        if self._connector.cause is not None:
            raise LookupError(f"cannot follow the group: {self._connector.cause}") from self._connector.cause
        raise LookupError(f"cannot call through {self!r}; finish all calls inside its 'async with' block")

    def _choose(self, members: Sequence[Member], need: Need) -> Member | None:
        def is_candidate(member: Member) -> bool:
            if self._connector.usable_connection_to(member) is not None:
                return True
            # A key waits for its owner's connection, unless the last one could not be opened.
            return need.key is not None and not member.is_unreachable

        return self._router.choose(list(filter(is_candidate, members)), need, current_time())

    async def _run[T](self, attempt: _Attempt, request: Callable[[Connection[C]], Awaitable[T]]) -> T:
        # Not a generator's context manager, which fails on an exception that is a frozen dataclass.
        try:
            async with attempt.limit:
                reply = await request(attempt.connection)
        except Exception as error:
            self._record_error(attempt, error)
            raise
        except BaseException:
            was_late = self._connector.was_late(attempt.call.started)
            self._outcomes.record_cancellation(attempt.call, current_time(), was_late=was_late)
            raise
        finally:
            self._end(attempt)
        attempt.call.status = status_of(reply)
        if (failure := failure_of_status(attempt.call.status)) is not None:
            self._outcomes.record_failure(attempt.call, failure, current_time())
        else:
            self._outcomes.record_success(attempt.call, current_time())
        return reply

    def _begin(self, connection: Connection[C], need: Need, seconds: float, *, is_patient: bool) -> _Attempt:
        """Count a call as open. Its limit also ends it if its member is lost."""
        call = self._router.begin(connection._member, need, current_time(), is_patient=is_patient)
        limit = TimeLimit(seconds, cut_by=call.lost)
        self._connector.loop_lag().begin_wait(call)
        connection.calls[limit] = None
        connection.last_call = call.member.last_call
        return _Attempt(connection, call, limit, seconds, sys.exception())

    def _record_error(self, attempt: _Attempt, error: Exception) -> None:
        call, is_broken = attempt.call, self._is_broken_by(error)
        member = self._roster.describe(call.member)
        shortage = shortage_in(error, attempt.callers_exception)
        was_late = is_timeout(error) and not call.lost.done() and self._connector.was_late(call.started)
        if shortage is None and was_late and self._outcomes.record_delay(call, current_time()):
            shortage = LATE_CALLER
        attempt.shortage = shortage
        explanation = "" if shortage is None else f": {shortage}"
        if isinstance(error, TimeoutError) and attempt.limit.has_expired:
            reason = self._explain_timeout(call, attempt.seconds) + explanation
            error.args = (f"the call to {member} failed: {reason}; repeat it only if that is safe",)
        else:
            reason = describe_error(error)
            if is_broken:  # any other exception is the application's own
                with suppress(Exception):  # it may be frozen
                    error.add_note(f"raised in a call to {member}{explanation}")
        if shortage is None:
            call.status = status_in(error)
            self._outcomes.record_failure(call, Failure(reason, is_outage=is_broken), current_time())
        else:
            self._outcomes.report_shortage(shortage)
        if is_broken:
            self._connector.replace(attempt.connection, FIRST_DELAY)

    def _end(self, attempt: _Attempt) -> None:
        connection = attempt.connection
        self._router.end(attempt.call)
        self._connector.loop_lag().end_wait(attempt.call)
        del connection.calls[attempt.limit]
        if connection.is_retired:
            connection.retire()  # it may have waited for this call

    def _explain_timeout(self, call: Call, seconds: float) -> str:
        if call.lost.done():
            return "its node was declared dead"
        if current_time() >= call.started + seconds:
            return f"it took longer than the timeout of {seconds:g} s"
        return "its connection was closed"

    def _is_broken_by(self, error: Exception) -> bool:
        return isinstance(error, TimeoutError) or bool(self._matches_errors(error))


async def _wait_for_news(news: Future[Any], deadline: float) -> None:
    with suppress(GossipError):  # `Clients._require_members` then finds the cause
        await wait_until_done(news, deadline - current_time())


def _predicate_for(errors: Errors) -> Callable[[Exception], object]:
    """Return a function that recognises the exceptions that `errors` stands for."""
    if callable(errors) and not isinstance(errors, type):
        return errors
    kinds: tuple[Any, ...] = tuple(errors) if isinstance(errors, Iterable) else (errors,)
    if not all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in kinds):
        raise InvalidValue(
            f"'errors' must be exception classes, or a function that tests one, got {shortened(errors)}"
        )
    return lambda error: isinstance(error, kinds)


def _check_timeout(name: str, value: float | str | None, default: float) -> float:
    if value is None:
        return default
    return float(value) if value in (0, inf) else parse_timeout(value, repr(name))
