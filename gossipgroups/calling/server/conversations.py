"""Finds out when a stopping server has finished the conversations that it holds in memory."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any

from gossipgroups.api.arguments import Name
from gossipgroups.calling.log import logger
from gossipgroups.calling.loops import current_time
from gossipgroups.calling.rules.sessions import find_session
from gossipgroups.calling.server.open_requests import OpenRequest, OpenRequests
from gossipgroups.calling.server.uvicorn_internals import App
from gossipgroups.errors import shortened

IsDone = Callable[[], bool | Awaitable[bool]]
"""Returns whether the application has no open conversation."""

CHECK_INTERVAL = 0.25
SESSION_IDLE_TIME = 30 * 60
"""Seconds without a request after which a session counts as abandoned, as by default in the MCP SDK."""
FOLLOW_UP_TIME = 2
"""Seconds for which a session outlasts its tool. The MCP SDK asks for the schema of a tool's result only once
it has the result, and a 404 then fails the call."""


class Conversations:
    """ASGI middleware that follows the open MCP sessions.

    The headers of a reply must reach it as a list, because it reads them.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self._last_used: OrderedDict[str, float] = OrderedDict()
        """The open sessions, in the order of their latest use."""
        self._open_requests: Counter[str] = Counter()
        self.has_issued_session = False

    def count_sessions(self) -> int:
        """Return the number of sessions that were issued, and have neither ended nor been abandoned."""
        self._forget_abandoned()
        return len(self._last_used)

    def warn_of_sessions(self, group: Name, seconds: float) -> None:
        """Report the sessions that outlast the default wait, if any."""
        if count := self.count_sessions():
            logger.warning(
                "the server of group %(group_id)r leaves after %(seconds)g s, although %(count)d MCP "
                "sessions are open; their clients must begin new ones, unless finish_conversations gives "
                "them more time",
                group_id=group,
                seconds=round(seconds),
                count=count,
            )

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run a request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
        elif (session := find_session(scope["headers"])) is None:
            await self._run_outside_session(scope, receive, send)
        else:
            await self._run_in_session(session, scope, receive, send)

    async def _run_outside_session(self, scope: Any, receive: Any, send: Any) -> None:
        async def notice_reply(message: Any) -> None:
            is_accepted = message["type"] == "http.response.start" and message["status"] < 400
            if is_accepted and (issued := find_session(message["headers"])) is not None:
                self.has_issued_session = True
                self._forget_abandoned()
                self._mark_used(issued)
            await send(message)

        await self._app(scope, receive, notice_reply)

    async def _run_in_session(self, session: str, scope: Any, receive: Any, send: Any) -> None:
        async def notice_end(message: Any) -> None:
            # A client gives up its session even if the DELETE is refused, as the protocol lets a server do.
            if message["type"] == "http.response.start" and (is_delete or message["status"] == 404):
                self._last_used.pop(session, None)
            await send(message)

        is_delete = scope["method"] == "DELETE"
        self._open_requests[session] += 1
        try:
            await self._app(scope, receive, notice_end)
        finally:
            self._open_requests[session] -= 1
            if not self._open_requests[session]:
                del self._open_requests[session]
            if session in self._last_used:
                self._mark_used(session)

    def _mark_used(self, session: str) -> None:
        self._last_used[session] = current_time()
        self._last_used.move_to_end(session)

    def _forget_abandoned(self) -> None:
        while self._last_used:
            session, last_used = next(iter(self._last_used.items()))
            if current_time() - last_used < SESSION_IDLE_TIME:
                return
            if session in self._open_requests:
                self._mark_used(session)
            else:
                del self._last_used[session]


class SessionDeadline:
    """The default end of the wait for sessions, which is `limit` seconds from now.

    The tools that are running at that time postpone it, to at most `work_limit` seconds from now.
    """

    def __init__(self, requests: OpenRequests, limit: float, work_limit: float) -> None:
        self._requests = requests
        self._earliest = self._deadline = current_time() + limit
        self._latest = current_time() + work_limit
        self._tools: list[OpenRequest] | None = None

    def has_passed(self) -> bool:
        """Follow the tools, and return whether the wait is over. Call this often."""
        now = current_time()
        self._tools = self._requests.list_session_posts(among=None if now < self._earliest else self._tools)
        if self._tools:
            self._deadline = max(self._earliest, min(now + FOLLOW_UP_TIME, self._latest))
        return now >= self._deadline


class ConversationWait:
    """One wait for the end of a server's conversations."""

    def __init__(
        self, conversations: Conversations, requests: OpenRequests, is_done: IsDone | None, group: Name
    ) -> None:
        self._conversations, self._requests = conversations, requests
        self._is_done, self._group = is_done, group
        self._obstacle = "its callers may not have heard of the stop"
        self._has_logged_error = False

    async def run(self) -> None:
        """Return when no conversation is open. Call this once callers have stopped beginning new ones."""
        # Later requests only continue conversations, and might never leave a gap. They end after the leave.
        may_begin_one = self._requests.list_finite_work()
        while await self._is_any_open(may_begin_one):  # noqa: ASYNC110  # the application has no event
            await asyncio.sleep(CHECK_INTERVAL)

    def warn_of_limit(self, seconds: float) -> None:
        """Report that the limit has ended the wait."""
        logger.warning(
            "the server of group %(group_id)r leaves after %(seconds)g s, although %(reason)s; its open "
            "conversations are lost, so end them sooner, or raise the timeout of finish_conversations",
            group_id=self._group,
            seconds=seconds,
            reason=self._obstacle,
        )

    async def _is_any_open(self, may_begin_one: list[OpenRequest]) -> bool:
        if unfinished := self._requests.list_finite_work(among=may_begin_one):
            self._obstacle = (
                f"{len(unfinished)} requests from before the stop have no reply or have not ended, "
                f"such as {shortened(str(unfinished[0]))}"
            )
            return True
        if not await self._ask_application():
            return True
        count = self._conversations.count_sessions()
        self._obstacle = f"{count} MCP sessions are open"
        return count > 0

    async def _ask_application(self) -> bool:
        if self._is_done is None:
            return True
        self._obstacle = "is_done has not returned"
        try:
            result = self._is_done()
            is_done = bool(await result if isawaitable(result) else result)
        except (Exception, asyncio.CancelledError) as error:  # to leave now could lose conversations
            if _is_cancelled():  # otherwise, the function has only awaited a cancelled task
                raise
            self._obstacle = f"is_done raised {error!r}"
            if not self._has_logged_error:
                self._has_logged_error = True
                logger.exception(
                    "is_done of the server of group %(group_id)r failed: %(error)s; the server keeps asking "
                    "until its timeout",
                    group_id=self._group,
                    error=repr(error),
                )
            return False
        if not is_done:
            self._obstacle = "is_done returned false"
        return is_done


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
