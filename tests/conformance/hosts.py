"""The host programs, and the `on` decorator that runs one behaviour in each of them.

A behaviour is an async function of a `Host`, which hides the differences between the APIs:

    @on(Host)
    async def test_join_is_visible_to_peers(host):
        a, b = await host.start("a", "b")
        await a.join_group("g", create=True)
        assert await b.get_members("g") == {"a"}

Under `Threads` there is no event loop: every `await` blocks, so the coroutine never suspends. A behaviour
fails if the library reports an error that it has not claimed with `failures`.
"""

import asyncio
import inspect
import logging
import math
import sys
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial, wraps
from itertools import islice

import anyio
import pytest
import trio

import gossipgroups as gg
from tests.support.waiting import LIMIT, PAUSE
from tests.tiers import defer

CONFIG = gg.Config.local().but(leave_timeout=LIMIT, drain_timeout=10 * LIMIT, convergence_deadline=LIMIT)
"""Fast on an idle machine. A busy one does not reach these timeouts, and no behaviour can rely on them."""
REQUESTS = ("create_", "delete_", "join_", "leave_", "update_", "get_", "ask", "settle", "wait_stopped")
"""Prefixes of the methods whose result is a coroutine, a `Request` or a value, depending on the API."""


class Member:
    """A coordinator whose requests and getters can all be awaited. `coordinator` is the real one."""

    def __init__(self, host, coordinator):
        self.coordinator = coordinator
        self._host = host

    def __getattr__(self, name):
        attribute = getattr(self.coordinator, name)
        if name.startswith(REQUESTS):
            return lambda *arguments, **options: self._host.result(attribute(*arguments, **options))
        return attribute


class Task:
    """A function that runs concurrently with the behaviour. The host adds the method `cancel`."""

    def __init__(self, host, function):
        self.done = self.cancelled = False
        self.unread_error = None
        self._host = host
        self._function = function
        self._value = None

    async def run(self):
        try:
            self._value = await self._function()
        except Exception as error:
            self.unread_error = error
        except BaseException:
            self.cancelled = True
            raise
        finally:
            self.done = True

    async def result(self):
        """Wait for the end, and return the value, which is `None` after a cancellation."""
        await self._host.until(lambda: self.done)
        error, self.unread_error = self.unread_error, None
        if error is not None:
            raise error
        return self._value


class Host:
    """One run of an application. Subclasses add these methods:

    - `sleep(seconds)`, at which a task or a job can be cancelled, and `shield()`, a block that prevents it;
    - `result(call)`, which waits for the result of a call of the real coordinator;
    - `read(stream, count)`, which returns the next items of a stream, by default all of them;
    - `native(function)`, which turns an async callback or handler into the kind that this host accepts;
    - `run_in_one`, `run_shards` and `run_keys`, which take a `Member` and an async job.
    """

    cancels = ("job",)
    """The kinds of work that a stop cancels and waits for."""

    def __init__(self):
        self._members = []
        self._tasks = []
        self._failures = []
        self._stack = AsyncExitStack()

    def run(self, behaviour):
        """Run an async function as the main program, and then check that nothing else has failed."""

        async def main():
            async with self._stack:
                await behaviour()

        handler = logging.Handler()
        handler.emit = self._note
        logging.getLogger("gossipgroups").addHandler(handler)
        try:
            self._run(main)
        finally:
            logging.getLogger("gossipgroups").removeHandler(handler)
            for error in [task.unread_error for task in self._tasks]:
                if error is not None and not isinstance(error, gg.CoordinatorClosed):
                    raise error
        assert not self._failures, f"unexpected failures: {self._failures}"

    async def start(self, *names):
        """Start coordinators that run until the behaviour ends."""
        members = [await self._stack.enter_async_context(self.open(name)) for name in names]
        await self.until(lambda: all(len(member.nodes()) >= len(names) for member in members))
        return members

    def open(self, name, **options):
        """Run a new coordinator during an `async with` block. Its seed is the oldest one that is running."""
        seeds = [member.node.address for member in self._members[:1]]
        return self.enter(self._create(name, **{"seeds": seeds, "config": CONFIG} | options))

    @asynccontextmanager
    async def enter(self, unstarted):
        """Like `open`, for an existing coordinator."""
        async with self._block(unstarted) as coordinator:
            self._members.append(member := Member(self, coordinator))
            try:
                yield member
            finally:
                self._members.remove(member)

    def spawn(self, function, *arguments):
        """Start a `Task`. It is cancelled, at the latest, after the coordinators of `start` have stopped."""
        self._tasks.append(task := Task(self, partial(function, *arguments)))
        self._spawn(task)
        return task

    async def until(self, condition, limit=LIMIT):
        deadline = time.monotonic() + limit
        while not condition():
            assert time.monotonic() < deadline, f"timed out after {limit:g} s"
            await self.sleep(PAUSE)

    async def forever(self):
        """Wait to be cancelled."""
        await self.sleep(2 * LIMIT)
        raise AssertionError("never cancelled")

    async def next(self, stream):
        (item,) = await self.read(stream, 1)
        return item

    async def failures(self, count):
        """Wait for reports of errors, and return the exception of each, or else its message."""
        await self.until(lambda: len(self._failures) >= count)
        return [self._failures.pop(0) for _ in range(count)]

    def _block(self, unstarted):
        return unstarted

    def _note(self, record):
        if record.exc_info:
            self._failures.append(record.exc_info[1])
        elif record.levelno >= logging.ERROR:
            self._failures.append(record.getMessage())


class EventLoop(Host):
    """The hosts in which callbacks, handlers and jobs are tasks."""

    cancels = ("callback", "handler", "job")

    async def result(self, call):
        return await call if inspect.isawaitable(call) else call

    async def read(self, stream, count=None):
        if count is None:
            return [item async for item in stream]
        return [await anext(stream) for _ in range(count)]

    def native(self, function):
        return function

    async def run_in_one(self, member, *arguments, **options):
        return await gg.run_in_one(member.coordinator, *arguments, **options)

    async def run_shards(self, member, *arguments, **options):
        return await gg.run_shards(member.coordinator, *arguments, **options)

    async def run_keys(self, member, *arguments, **options):
        return await gg.run_keys(member.coordinator, *arguments, **options)


class CancelScopes(EventLoop):
    """What trio and anyio share. `library` is either module."""

    def sleep(self, seconds):
        return self.library.sleep(seconds)

    def shield(self):
        return self.library.CancelScope(shield=True)

    async def _supervise(self, main, tasks):
        try:
            async with tasks as self._nursery:
                with self.library.fail_after(2 * LIMIT):
                    await main()
                self._nursery.cancel_scope.cancel()
            return
        except BaseExceptionGroup as group:
            error = group.exceptions[0] if len(group.exceptions) == 1 else group
        raise error

    def _spawn(self, task):
        async def run():
            with scope:
                await task.run()

        scope = self.library.CancelScope()
        task.cancel = scope.cancel
        self._nursery.start_soon(run)


class Trio(CancelScopes):
    library = trio
    isolation = "thread"

    def _run(self, main):
        trio.run(lambda: self._supervise(main, trio.open_nursery()))

    def _create(self, name, **options):
        return gg.open_coordinator(name, isolation=self.isolation, **options)


class TrioWithoutThread(Trio):
    isolation = "task"


class Asyncio(EventLoop):
    debug = True

    def sleep(self, seconds):
        return asyncio.sleep(seconds)

    def shield(self):
        return nullcontext()  # a cancellation is delivered only once

    def _new_loop(self):
        return asyncio.new_event_loop()

    def _run(self, main):
        with asyncio.Runner(debug=self.debug, loop_factory=self._new_loop) as runner:
            runner.run(self._watch_loop(partial(self._cancel_tasks_after, main)))

    async def _watch_loop(self, main):
        asyncio.get_running_loop().set_exception_handler(lambda _, context: self._failures.append(context))
        await main()

    async def _cancel_tasks_after(self, main):
        async with asyncio.timeout(2 * LIMIT):
            await main()
        for task in self._tasks:
            task.cancel()
        await self.until(lambda: asyncio.all_tasks() == {asyncio.current_task()})

    def _create(self, name, **options):
        return gg.get_coordinator("gossip://", name, **options)

    def _spawn(self, task):
        task.cancel = asyncio.create_task(task.run()).cancel


class EagerTasks(Asyncio):
    debug = False

    def _new_loop(self):
        loop = asyncio.new_event_loop()
        loop.set_task_factory(asyncio.eager_task_factory)
        return loop


class Uvloop(Asyncio):
    debug = False

    def _new_loop(self):
        import uvloop

        return uvloop.new_event_loop()


class AnyioOnAsyncio(CancelScopes, Asyncio):
    library = anyio

    def _run(self, main):
        anyio.run(self._watch_loop, lambda: self._supervise(main, anyio.create_task_group()))


class AnyioOnTrio(Trio):
    library = anyio

    def _run(self, main):
        anyio.run(lambda: self._supervise(main, anyio.create_task_group()), backend="trio")


class Cancelled(BaseException):
    """Raised by `Threads.sleep` in a task that was cancelled, or a job whose `stop` event is set."""


class Threads(Host):
    polled = False

    def __init__(self):
        super().__init__()
        self._local = threading.local()
        self._threads = []

    async def sleep(self, seconds):
        if getattr(self._local, "stop", None) is None:
            time.sleep(seconds)
        elif self._local.stop.wait(seconds):
            raise Cancelled

    @contextmanager
    def shield(self):
        stop, self._local.stop = getattr(self._local, "stop", None), None
        try:
            yield
        finally:
            self._local.stop = stop

    async def result(self, call):
        return call.get(LIMIT)

    async def read(self, stream, count=None):
        return list(islice(stream, count))

    def native(self, function):
        def call(*arguments):
            try:
                function(*arguments).send(None)
            except StopIteration as end:
                return end.value
            raise AssertionError(f"{function} awaits something that needs an event loop")

        call.__qualname__ = getattr(function, "__qualname__", call.__qualname__)  # for log messages
        return call

    async def run_in_one(self, member, group, job, **options):
        return await self._run_job(partial(gg.start_in_one, member.coordinator, group, **options), job)

    async def run_shards(self, member, group, count, job, **options):
        return await self._run_job(partial(gg.start_shards, member.coordinator, group, count, **options), job)

    async def run_keys(self, member, group, keys, job, **options):
        return await self._run_job(partial(gg.start_keys, member.coordinator, group, keys, **options), job)

    async def _run_job(self, start, job):
        with start(partial(self._call_until_stopped, job)) as background:
            await self.until(background.done, math.inf)
        return background.get(0)

    def _call_until_stopped(self, function, *arguments):
        *arguments, self._local.stop = arguments
        with suppress(Cancelled):
            return self.native(function)(*arguments)

    def _run(self, main):
        try:
            self.native(main)()
        finally:
            for task in self._tasks:
                task.cancel()
            for thread in self._threads:
                thread.join(LIMIT)
        assert all(task.done for task in self._tasks), "a task has not ended"

    def _create(self, name, **options):
        return gg.get_coordinator("gossip://", name, polled=self.polled, **options)

    @asynccontextmanager
    async def _block(self, unstarted):
        with unstarted as coordinator:
            yield coordinator

    def _spawn(self, task):
        stop = threading.Event()
        task.cancel = stop.set
        thread = threading.Thread(target=self._call_until_stopped, args=[task.run, stop], daemon=True)
        self._threads.append(thread)
        thread.start()


class Polled(Threads):
    """The behaviour's own thread calls `run_callbacks` whenever it sleeps or waits for a request."""

    polled = True

    def __init__(self):
        super().__init__()
        self._local.may_poll = True

    async def sleep(self, seconds):
        await super().sleep(seconds)
        self._poll()

    async def result(self, call):
        await self.until(call.done)
        return call.get(0)

    def _poll(self):
        if getattr(self._local, "may_poll", False):
            self._local.may_poll = False  # a callback that waits must not start the next one
            for member in list(self._members):
                try:
                    member.run_callbacks()
                except Exception as error:  # where other hosts log a callback's exception
                    if member.is_started:
                        self._failures.append(error)
            self._local.may_poll = True


HOSTS = [Trio, TrioWithoutThread, Asyncio, AnyioOnAsyncio, AnyioOnTrio, Threads, Polled, EagerTasks]
if sys.platform != "win32" and sys.implementation.name == "cpython":  # as in the `test` extra
    HOSTS.append(Uvloop)
QUICK_HOSTS = (Trio, Asyncio, Threads)
"""One for each API. The tests of the others are marked `long`."""


def on(*kinds, but=()):
    """Generate a test for each host that is a subclass of one of `kinds`, and not of `but`.

    A behaviour with the parameter `work` is also repeated for each value in the host's `cancels`.
    A synchronous behaviour calls `host.run` itself, in order to observe how the program ends.
    """
    chosen = [kind for kind in HOSTS if issubclass(kind, kinds) and not issubclass(kind, but)]

    def decorate(behaviour):
        if "work" in inspect.signature(behaviour).parameters:
            names, cases = "host, work", [(kind, work) for kind in chosen for work in kind.cancels]
        else:
            names, cases = "host", [(kind,) for kind in chosen]
        quick_cases = [case for case in cases if case[0] in QUICK_HOSTS]

        @pytest.mark.timeout(3 * LIMIT)
        @pytest.mark.parametrize(names, defer(cases, to="long", keep=quick_cases))
        @wraps(behaviour)
        def test(host, **fixtures):
            host = host()
            call = partial(behaviour, host, **fixtures)
            host.run(call) if inspect.iscoroutinefunction(behaviour) else call()

        test.__test__ = bool(chosen)
        return test

    return decorate
