"""Runs a node in the caller's own trio run, for `isolation="task"` and on simulated networks.

The node may linger after the coordinator's block, so its task cannot be in that block's nursery.
"""

import threading
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial

import trio

from gossipgroups.process.futures import Future, wait_for
from gossipgroups.runtime.calls import Exiting
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.runner import NodeRunner
from gossipgroups.transport.network import Network


def start_node_task(runner: NodeRunner, handle: NodeHandle, network: Network, block: trio.Nursery) -> None:
    """Start the node. Until the stop, a signal that interrupts one of its tasks is raised in `block`."""
    signals: Future[None] = Future()
    block.start_soon(_raise_signals, handle, signals)
    run = partial(_run, runner, signals)
    if not network.start_in_process(run):
        trio.lowlevel.spawn_system_task(_host, run, handle, context=copy_context())


@trio.lowlevel.enable_ki_protection
async def _run(runner: NodeRunner, signals: Future[None]) -> None:
    try:
        await runner.run()
    except* (KeyboardInterrupt, SystemExit) as raised:
        if signals.done():
            raise
        signals.set_exception(raised)


@trio.lowlevel.enable_ki_protection
async def _raise_signals(handle: NodeHandle, signals: Future[None]) -> None:
    with trio.CancelScope(shield=True):
        await wait_for(handle.stopped)
    signals.set_result(None)
    signals.result()


async def _host(run: Callable[[], Awaitable[None]], handle: NodeHandle) -> None:
    """Run the node until it ends. To one that lingers, the end of the trio run is the process's exit."""
    node_scope = trio.CancelScope(shield=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_run_in_scope, run, node_scope)
        try:
            await wait_for(handle.node_ended)
        finally:
            if not handle.node_ended.done():
                left = handle.send(Exiting(threading.get_ident())).result
                handle.stop()
                with trio.CancelScope(shield=True):
                    await wait_for(left)
                node_scope.cancel()


@trio.lowlevel.enable_ki_protection
async def _run_in_scope(run: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
    with scope:
        await run()
