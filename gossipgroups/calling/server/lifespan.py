"""Runs a server during the lifespan of an application that another server, its host, runs."""

import asyncio
import signal
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import uvicorn

from gossipgroups.api.arguments import Name
from gossipgroups.api.stop_steps import is_default
from gossipgroups.calling.log import logger
from gossipgroups.calling.server.advertising import START_CHECK_INTERVAL
from gossipgroups.errors import InvalidValue


@asynccontextmanager
async def serving(
    server: uvicorn.Server, group: Name, is_ready: Callable[[], bool], was_signalled: Callable[[], bool]
) -> AsyncIterator[None]:
    """Serve during the block, which begins once the server `is_ready`. Raises the errors of `serve`."""

    def stop_host(task: asyncio.Task[None]) -> None:
        """Without its server, the worker would look healthy, and get no calls."""
        if task.cancelled() or was_signalled():  # the server has passed the signal on
            return
        error = task.exception()
        if not _can_signal_host():
            logger.error(
                "the server of group %(group_id)r has ended: %(error)s; its worker gets no more calls, and "
                "does not handle SIGTERM in this thread, so restart the worker",
                group_id=group,
                error=error or "it was asked to stop",
            )
            return
        if error is not None:
            logger.error(
                "the server of group %(group_id)r has failed, so its worker stops: %(error)s",
                group_id=group,
                error=error,
            )
        signal.raise_signal(signal.SIGTERM)

    server.started = server.should_exit = server.force_exit = False  # an earlier lifespan may have used it
    task = asyncio.create_task(_serve(server, group))
    try:
        while not task.done() and not is_ready():
            await asyncio.wait([task], timeout=START_CHECK_INTERVAL)
        if task.done():
            task.result()
        task.add_done_callback(stop_host)
        yield
    finally:
        task.remove_done_callback(stop_host)
        server.should_exit = True
        await task


def _can_signal_host() -> bool:
    """Without a handler, as in a test, the signal would kill the process."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    handler = signal.getsignal(signal.SIGTERM)
    return is_main_thread and callable(handler) and not is_default(handler)


async def _serve(server: uvicorn.Server, group: Name) -> None:
    try:
        await server.serve()
    except SystemExit as error:  # it would end the host's event loop, without the lifespan's cleanup
        raise InvalidValue(
            f"cannot start the server of group {group!r} on {server.config.host}, port {server.config.port}: "
            f"{error.__context__ or 'see the log of uvicorn'}; each worker needs a port of its own, so pass "
            "port=0 to uvicorn.Config"
        ) from error
