"""Routes each task to the least busy agent that has the required skill."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

import httpx
from a2a.client import A2AClientError, ClientConfig, create_client
from a2a.helpers import get_stream_response_text, new_text_message
from a2a.types import Role, SendMessageRequest

from examples.agents.agent import GROUP
from gossipgroups import BlockingCoordinator, MemberLeftGroup


class Answer(NamedTuple):
    """An agent's reply."""

    agent: str
    text: str


class AgentClient:
    """Finds agents by skill and retries a failed agent's tasks elsewhere.

    Tasks run at least once: a partitioned agent keeps working on tasks that have been reassigned.
    """

    def __init__(self, coordinator: BlockingCoordinator, http: httpx.AsyncClient) -> None:
        self.pending: defaultdict[str, set[asyncio.Timeout]] = defaultdict(set)
        """This client's in-flight tasks, by agent."""
        self._coordinator = coordinator
        self._config = ClientConfig(streaming=False, httpx_client=http)
        coordinator.watch_leave_group(GROUP, self._on_leave)

    async def ask(self, skill: str, text: str) -> Answer:
        """Run a task on an agent. Raise `LookupError` if no reachable agent has the skill."""
        failed: set[str] = set()
        while True:
            agent, url = await self.find(skill, failed)
            try:
                async with asyncio.timeout(None) as attempt:
                    self.pending[agent].add(attempt)
                    return Answer(agent, await self._send(url, skill, text))
            except (A2AClientError, TimeoutError):
                failed.add(agent)  # the group may take a second to notice
            finally:
                self.pending[agent].discard(attempt)

    async def find(self, skill: str, failed: Collection[str] = ()) -> tuple[str, str]:
        """Return the name and URL of the least busy agent that has the skill."""
        members = await self._coordinator.get_members_with_capabilities(GROUP)
        # The advertised load is up to a second old, so also count our own in-flight tasks.
        loads = {
            name: max(agent["tasks"], len(self.pending[name]))
            for name, agent in members.items()
            if skill in agent["skills"] and name not in failed
        }
        if not loads:
            raise LookupError(f"no reachable agent has the skill {skill}")
        name = min(loads, key=loads.__getitem__)
        return name, members[name]["url"]

    async def _send(self, url: str, skill: str, text: str) -> str:
        client = await create_client(url, self._config)  # reads the agent card
        message = new_text_message(text, role=Role.ROLE_USER)
        request = SendMessageRequest(message=message, metadata={"skill": skill})
        (response,) = [reply async for reply in client.send_message(request)]
        return get_stream_response_text(response)

    def _on_leave(self, event: MemberLeftGroup) -> None:
        # A lost machine never closes its connections, so its tasks would otherwise hang forever.
        for attempt in self.pending[event.member_id]:
            attempt.reschedule(0)
