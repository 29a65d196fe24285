"""Runs a dispatcher's callbacks in a trio nursery."""

from functools import partial

import trio

from gossipgroups.api.callables import is_exception, is_unstarted
from gossipgroups.api.callbacks.awaiting import AwaitQueues
from gossipgroups.api.callbacks.dispatcher import Dispatcher
from gossipgroups.api.callbacks.watchdog import warn_of_unfinished_callback
from gossipgroups.process.loop import call_in
from gossipgroups.process.stacks import awaiting_frames


async def serve_in_trio(dispatcher: Dispatcher, nursery: trio.Nursery, cleanup_timeout: float) -> None:
    """Call the callbacks in this task, in event order, until it is cancelled.

    trio cannot abandon a task, so a callback that outlasts `cleanup_timeout` is reported, and still awaited.
    """
    token = trio.lowlevel.current_trio_token()
    queues = AwaitQueues(dispatcher, nursery.start_soon, trio.sleep, is_unstarted, is_exception)
    try:
        while True:
            ready = trio.Event()
            dispatcher.call_when_due(partial(call_in, token, ready.set))
            await ready.wait()
            for watch, event in dispatcher.due():
                queues.call(watch, event)
                await trio.lowlevel.checkpoint()
    except trio.Cancelled:
        queues.close()
        with trio.move_on_after(cleanup_timeout, shield=True):
            while queues.running:
                drained = trio.Event()
                queues.on_drained = drained.set
                await drained.wait()
        for watch, call in queues.running.items():
            warn_of_unfinished_callback(watch, awaiting_frames(call.result))
        raise
