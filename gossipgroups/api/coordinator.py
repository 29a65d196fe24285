"""The API for trio: `open_coordinator` and `Coordinator`.

- Async methods change groups. They return when the change has converged.
- `get_…` methods read this node's snapshot. They never wait.
- Callbacks and event streams run in the caller's trio run. A slow one cannot block the protocol.
"""

import threading
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any, Literal

import trio

from gossipgroups.api import handlers
from gossipgroups.api.arguments import Keys, Name, Recipients, check_group, settings_of
from gossipgroups.api.base import CoordinatorBase, publish
from gossipgroups.api.callbacks.in_trio import serve_in_trio
from gossipgroups.api.cordons import set_cordon
from gossipgroups.api.exit import stop_at_exit
from gossipgroups.api.membership import Membership
from gossipgroups.api.node_task import start_node_task
from gossipgroups.api.seed_function import Find, in_this_run
from gossipgroups.api.stop_steps import Holder
from gossipgroups.api.streams.events import EventStream
from gossipgroups.api.streams.queue import STREAM_BUFFER, check_stream
from gossipgroups.api.termination import current_stopper, note_process
from gossipgroups.api.views import ViewStream
from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue, first_exception, shortened
from gossipgroups.ownership import OwnedKey
from gossipgroups.process import thread
from gossipgroups.process.futures import Future, wait_for
from gossipgroups.process.loop import call_in
from gossipgroups.process.stacks import stack_reader
from gossipgroups.protocol.ids import check_name
from gossipgroups.protocol.keys import Key
from gossipgroups.protocol.snapshot import MemberInfo
from gossipgroups.replies import Replies
from gossipgroups.runtime.ask.handler_table import Handler
from gossipgroups.runtime.handle import EventLoop, NodeHandle, Settings
from gossipgroups.runtime.runner import NodeRunner
from gossipgroups.runtime.tracing import trace_stop
from gossipgroups.settings.mistakes import trust_program_name
from gossipgroups.settings.precedence import resolve_settings
from gossipgroups.settings.url import Endpoint, SeedList
from gossipgroups.transport.network import KERNEL, current_network, in_asyncio


class Coordinator(CoordinatorBase):
    """A cluster member for trio programs. Create it with `open_coordinator`.

    It has the methods of `BlockingCoordinator`, except for those that start, stop and poll it. Their full
    contracts are described there, with these differences:

    - The `get_…` methods return the current local view directly. Other methods that return a `Request` there
      are async here.
    - Methods that change a group take `wait`. With `wait=False`, they return `True` once the change is
      applied locally. If another process joins with the same member id at the same time, such a join may
      therefore return without raising `MemberAlreadyJoined`.
    - Callbacks and handlers run in the trio run, and may be async. A stop awaits their cleanup however long
      it takes, and warns about a callback after `Config.drain_timeout`.
    - `async with coordinator.events()` yields an `EventStream`.

    Cancelling a call does not undo its change.
    """

    def __init__(self, handle: NodeHandle, nursery: trio.Nursery) -> None:
        super().__init__(handle)
        publish(handle, self._callbacks, self._streams, self._callbacks.check_progress)
        nursery.start_soon(serve_in_trio, self._callbacks, nursery, handle.settings.config.drain_timeout)
        self._handler_tasks = handlers.TrioHandlers(nursery)
        handlers.serve(handle, self._handlers, self._handler_tasks.run)

    async def create_group(self, group_id: Name, *, wait: bool = True) -> bool:
        """Create a group. Raises `GroupAlreadyExists`, `LimitExceeded`."""
        return await self._create(group_id).wait(until_converged=wait)

    async def delete_group(self, group_id: Name, *, wait: bool = True) -> bool:
        """Delete an empty group. Raises `GroupNotCreated`, `GroupNotEmpty`."""
        return await self._delete(group_id).wait(until_converged=wait)

    async def cordon(self, member_id: Name | None = None, *, host: str | None = None) -> bool:
        """Take a process, by default this one, or a host out of service. See `BlockingCoordinator.cordon`."""
        return await wait_for(set_cordon(self._handle, member_id, host, is_set=True))

    async def uncordon(self, member_id: Name | None = None, *, host: str | None = None) -> bool:
        """Lift the cordon that `cordon` has set for this `member_id` or `host`, if any."""
        return await wait_for(set_cordon(self._handle, member_id, host, is_set=False))

    async def join_group(
        self,
        group_id: Name,
        capabilities: object = None,
        *,
        create: bool = False,
        member_id: Name | None = None,
        wait: bool = True,
    ) -> bool:
        """Join a group under this coordinator's member id, or host another member in it as `member_id`.

        `capabilities`: metadata visible to other members, at most 512 bytes when encoded with msgpack.
        `create`: create the group if it does not exist.

        Also returns false if another coordinator removed the member in the meantime. If two coordinators join
        concurrently with the same member id, one raises `MemberAlreadyJoined`; `wait=False` may miss this.

        Raises `GroupNotCreated`, `MemberAlreadyJoined`, `LimitExceeded`.
        """
        return await self._join(group_id, capabilities, create, member_id).wait(until_converged=wait)

    def membership(
        self,
        group_id: Name,
        capabilities: object = None,
        *,
        member_id: Name | None = None,
        handlers: Mapping[str, Handler] | None = None,
    ) -> Membership:
        """Return a block for `async with`, whose entry is like `join_group` with `create=True`.

        The exit leaves without waiting or raising. It never removes a later join of the same member id.
        `handlers` maps topics to functions, as for `answer`, which reply for as long as the block lasts.
        """
        join = self._make_join(group_id, capabilities, True, member_id)
        return self._membership(join, handlers, wait_for, _refuse_to_block)

    async def leave_group(self, group_id: Name, member_id: Name | None = None, *, wait: bool = True) -> bool:
        """Leave a group. With `member_id`, remove that member, even if another coordinator owns it.

        Raises `GroupNotCreated`, `MemberNotJoined`.
        """
        return await self._leave(group_id, member_id).wait(until_converged=wait)

    async def update_capabilities(
        self, group_id: Name, capabilities: object, *, member_id: Name | None = None, wait: bool = True
    ) -> bool:
        """Change the capabilities of this coordinator's member, or of the one that it hosts as `member_id`.

        Raises `GroupNotCreated`, `MemberNotJoined`, `LimitExceeded`.
        """
        return await self._update(group_id, capabilities, member_id).wait(until_converged=wait)

    async def ask(
        self,
        group_id: Name,
        topic: Name,
        value: object = None,
        *,
        to: Recipients = None,
        first: int | None = None,
        timeout: float | str = 5.0,  # noqa: ASYNC109 - unlike a cancel scope, it returns partial results
    ) -> Replies:
        """Send a request to the members of a group, or to those in `to`, and collect their replies.

        Each handler (see `answer`) runs at most once. The call ends when every recipient has answered or
        failed, and at the latest after `timeout` seconds. The caller need not be a member. With `first`, it
        ends after that many values; the other requests continue, and are reported as "timeout".

        Raises `GroupNotCreated`, or `LimitExceeded` if the group, topic and value exceed 1,024 bytes.
        """
        return await wait_for(self._ask(group_id, topic, value, to, first, timeout))

    async def ask_owner(
        self,
        group_id: Name,
        topic: Name,
        value: object = None,
        *,
        shard: int | None = None,
        shard_key: OwnedKey | None = None,
        key: OwnedKey = "",
        timeout: float | str = 5.0,  # noqa: ASYNC109 - the recipient learns it too
    ) -> Any:
        """Send a request to the member that runs a `shard`, a `shard_key` or else a single job.

        `key` names the job. The result is the value of the handler (see `answer_owner`), which runs at most
        once. For up to `timeout` seconds, the call waits out handovers and tries again after refusals.

        Raises `AskFailed`, or `LimitExceeded` if the names, keys and value exceed about 1,000 bytes.
        """
        return await wait_for(
            self._ask_owner(
                group_id, topic, value, shard=shard, shard_key=shard_key, key=key, timeout=timeout
            )
        )

    async def settle(self, group_id: Name | None = None) -> bool:
        """Wait until events have been emitted for every change currently visible to the `get_…` methods.

        `group_id` limits the wait to one group's members. Returns whether all changes converged within
        `Config.convergence_deadline`.
        """
        return await self._settle(group_id).wait()

    async def wait_stopped(self) -> None:
        """Wait until the coordinator has stopped.

        Raises `CoordinatorClosed` if it crashed. The original exception is the `__cause__`.
        """
        self._handle.check_process()
        await wait_for(self._handle.outcome)

    async def add_key(self, key: Key) -> None:
        """Accept datagrams encrypted with an additional key. This is the first step of key rotation.

        Raises `InvalidValue` if the coordinator has no key ring, and `LimitExceeded` beyond `MAX_KEYS`.
        `nodes` lists each node's keys.
        """
        await wait_for(self._add_key(key))

    async def use_key(self, key_id: str, *, force: bool = False) -> None:
        """Encrypt outgoing datagrams with the given key from the ring.

        Raises `UnknownKey`, or `KeyNotHeld` if a live node lacks the key and `force` is false.
        """
        await wait_for(self._use_key(key_id, force))

    async def remove_key(self, key_id: str, *, force: bool = False) -> None:
        """Stop accepting datagrams encrypted with a key. This is the last step of key rotation.

        Raises `UnknownKey`, or `KeyInUse` if a live node still encrypts with the key. `force` skips that
        check for other nodes, but not for this one.
        """
        await wait_for(self._remove_key(key_id, force))

    def get_groups(self) -> frozenset[str]:
        """Return the ids of all groups in the local view."""
        return self._handle.snapshot.groups()

    def get_members(self, group_id: Name) -> frozenset[str]:
        """Return a group's members in the local view. Raises `GroupNotCreated`."""
        return frozenset(self._handle.snapshot.view(check_name("group id", group_id)))

    def get_member_capabilities(self, group_id: Name, member_id: Name) -> Any:
        """Return a member's capabilities. Raises `GroupNotCreated`, `MemberNotJoined`."""
        return self._handle.snapshot.capabilities(*_member(group_id, member_id))

    def get_members_with_capabilities(self, group_id: Name) -> dict[str, Any]:
        """Return the members of a group with their capabilities. Raises `GroupNotCreated`."""
        return self._handle.snapshot.members(check_name("group id", group_id))

    def get_member_info(self, group_id: Name, member_id: Name) -> MemberInfo:
        """Return a member's node and capabilities. Raises `GroupNotCreated`, `MemberNotJoined`."""
        return self._handle.snapshot.member(*_member(group_id, member_id))

    @asynccontextmanager
    async def events(
        self, group: Name | None = None, *, buffer: int = STREAM_BUFFER
    ) -> AsyncIterator[EventStream]:
        """Open a stream of subsequent events, optionally limited to one `group`.

        Up to `buffer` unread events are queued. Further events are dropped and counted in an `EventsLost`.
        """
        self._handle.check_running()
        with closing(
            self._streams.open(EventStream, check_stream(group, buffer), buffer, self._handle)
        ) as stream:
            yield stream

    def views(self, group_id: Name, min_members: int = 0) -> ViewStream:
        """Return a stream that yields a group's current view, and then one for each change.

        A slow reader gets only the latest view. A group that does not exist is empty. The first view is
        delayed until the group has `min_members`; later views may have fewer.
        """
        group = check_group(group_id)
        return ViewStream(self._handle, group, min_members, wait_for, _refuse_to_block)


@asynccontextmanager
@trio.lowlevel.enable_ki_protection
async def open_coordinator(  # noqa: PLR0913  (only one is positional)
    member_id: Name,
    *,
    bind: Endpoint | None = None,
    advertise: Endpoint | None = None,
    seeds: SeedList | Find | None = None,
    cluster: Name | None = None,
    config: Config | None = None,
    join_timeout: float | str | None = None,
    start_alone: bool | None = None,
    lease: float | str | None = None,
    keys: Keys | None = None,
    isolation: Literal["thread", "task"] = "thread",
) -> AsyncIterator[Coordinator]:
    """Run a coordinator in a trio program. At the end of the block it leaves its groups and the cluster.

    The arguments replace the URL of `get_coordinator`. A setting that is `None` comes from its variable, such
    as `GOSSIPGROUPS_SEEDS`, and otherwise has the URL's default; see docs/configuration.md#environment.

    In the main thread, an unhandled SIGTERM stops the coordinator gracefully; see docs/process.md#signals.

    Args:
        member_id: The name of this member in its groups, and of its node.
        bind: The local "host:port". Port 0 picks a free port. The default is loopback, even if `seeds` names
            other machines, so pass "0.0.0.0:0" for several hosts, or for mDNS. With `GOSSIPGROUPS_SEEDS`, the
            default is that of `get_coordinator`.
        advertise: The address that peers use, if it differs from `bind`.
        seeds: Hosts that run the cluster's processes, or running coordinators, as "host" or "host:port"
            strings, `Address` objects or one comma-separated string. `()` starts a new cluster, and `None`
            discovers this user's coordinators on the local machine. A function is polled for the seeds in
            your event loop, so make it async if it does I/O. One that blocks or cannot be cancelled delays an
            aborted start.
        cluster: The cluster's name. Coordinators of different clusters ignore each other. `bytes` are exact,
            whereas a `str` with a control character, or quotes or spaces at its ends, is refused.
        config: Takes the place of the preset. Fields from the environment apply on top of it.
        join_timeout: Seconds, or a duration such as "30s", for resolving host names and reaching a seed.
        start_alone: Start even if no seed responds in time, and keep retrying in the background. Jobs still
            wait for silent seeds; see docs/jobs.md#the-first-job-of-a-process.
        lease: The membership lease: the longest interval between calls of `renew_lease`.
        keys: The cluster's encryption keys: a `KeyRing`, a `KeyFile` or its path (reloaded when it changes),
            "env:NAME" for an environment variable, or "plain" for no encryption. Without keys, a node on
            loopback has the user's own key, and any other address is refused.
        isolation: "thread" runs the protocol in a background thread that the whole process shares. "task"
            runs it in your trio run, so that a blocking task stalls the protocol, and disables TCP. A
            simulated network implies "task".

    Raises:
        SeedsUnreachable: No seed replied in time, `start_alone` is not set, and this coordinator neither
            is a seed nor answers for a listed host.
        IncompatibleRelease: A live node is more than one release behind.
        LimitExceeded: The cluster already has 8,192 live nodes.
        OSError: The address cannot be bound.

    Example:
        import trio

        from gossipgroups import open_coordinator


        async def main():
            async with open_coordinator("alice", cluster="in-trio") as coordinator:
                await coordinator.join_group("agents", create=True)
                print(coordinator.get_members("agents"))


        trio.run(main)
    """
    if not trio.lowlevel.in_trio_task() or in_asyncio.get():
        raise InvalidValue("open_coordinator requires trio; use get_coordinator in asyncio and in threads")
    try:
        settings = settings_of(
            resolve_settings(
                "gossip://",
                {
                    "bind": bind,
                    "advertise": advertise,
                    "seeds": () if callable(seeds) else seeds,
                    "cluster": trust_program_name(cluster),
                    "join_timeout": join_timeout,
                    "start_alone": start_alone,
                    "keys": keys,
                },
                config=config,
                defaults={} if seeds is None else {"bind": "127.0.0.1:0"},
            ),
            member_id,
            lease,
            in_this_run(seeds) if callable(seeds) else None,
        )
    finally:
        del keys  # it may be a literal key, which error trackers would upload
    if isolation not in ("thread", "task"):
        raise InvalidValue(f"'isolation' must be 'thread' or 'task', got {shortened(isolation)}")
    async with run_coordinator(settings, isolation) as coordinator:
        yield coordinator


@asynccontextmanager
@trio.lowlevel.enable_ki_protection
async def run_coordinator(
    settings: Settings, isolation: Literal["thread", "task"] = "thread"
) -> AsyncIterator[Coordinator]:
    """Like `open_coordinator`, with settings that are already combined and checked."""
    network = current_network.get()
    call_soon = partial(call_in, trio.lowlevel.current_trio_token())
    handle = NodeHandle(settings, EventLoop(call_soon, stack_reader(), threading.get_ident()))
    runner = NodeRunner(handle, network)
    body_error: BaseException | None = None
    stopper, body = current_stopper(), trio.CancelScope()
    try:
        stopper.hold(Holder(handle, settings.config.drain_timeout, call_soon, cancel=body.cancel))
        async with trio.open_nursery() as nursery:
            coordinator = Coordinator(handle, nursery)
            try:
                stop_at_exit(handle, coordinator._callbacks)
                note_process(handle)
                if isolation == "thread" and network is KERNEL:
                    thread.spawn(runner.run, runner.abandon)
                else:
                    start_node_task(runner, handle, network, nursery)
                with body:
                    await wait_for(handle.ready)
                    yield coordinator
            except BaseException as error:
                # Re-raise outside the nursery, which would wrap it in an exception group.
                body_error = error
            trace_stop(body_error)
            # Cancel the callbacks first: their calls would fail once the coordinator has stopped.
            coordinator._callbacks.stopping = True
            nursery.cancel_scope.cancel()
            handle.stop()
            with closing(coordinator._handler_tasks), trio.CancelScope(shield=True):
                await wait_for(handle.stopped)
    except BaseExceptionGroup as group:
        _, errors = group.split(trio.Cancelled)
        if errors is not None and _are_all_signals(errors):
            body_error = first_exception(errors)  # a signal arrived in one of our tasks, or during the stop
        elif errors is not None or body_error is None:
            raise
    finally:
        stopper.release(handle)
    if body_error is not None:
        raise body_error
    if body.cancel_called and (stop := stopper.stop) is not None:
        raise stopper.unwind(stop)


def _are_all_signals(errors: BaseExceptionGroup[BaseException]) -> bool:
    _, others = errors.split((KeyboardInterrupt, SystemExit))
    return others is None


def _refuse_to_block(future: Future[None], timeout: float | None) -> None:
    raise InvalidValue("cannot block on a trio coordinator; use 'async for', 'async with' or 'await'")


def _member(group_id: Name, member_id: Name) -> tuple[str, str]:
    return check_name("group id", group_id), check_name("member id", member_id)
