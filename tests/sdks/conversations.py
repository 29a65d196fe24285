"""An agent that keeps A2A tasks and legacy MCP sessions in memory, and a caller that converses with it.

The lines that keep a conversation with its member are those of "Conversations" in docs/calling.md.
"""

import asyncio
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import count

import httpx
import httpx2
import mcp
import uvicorn
from a2a.client import ClientCallContext, ClientConfig, create_client
from a2a.helpers import new_task_from_user_message, new_text_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.context import ServerCallContext
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import (
    AgentCapabilities,
    AgentCard,
    AgentInterface,
    AgentSkill,
    GetTaskRequest,
    ListTasksRequest,
    Role,
    SendMessageRequest,
    TaskState,
)
from mcp.client.streamable_http import streamable_http_client
from mcp.server import MCPServer
from mcp.server.transport_security import TransportSecuritySettings

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport, Server
from tests.sdks.work import PATIENCE, client_of

KINDS = ("a2a", "mcp")
TURNS = 3
"""A conversation has this many turns, or more while the test holds it."""
TURN_SECONDS = 0.7


def a2a_routes(coordinator, store):
    class Executor(AgentExecutor):
        async def execute(self, context, queue):
            if (task := context.current_task) is None:
                task = new_task_from_user_message(context.message)
                task.metadata["member"] = coordinator.member_id
                await queue.enqueue_event(task)
            updater = TaskUpdater(queue, task.id, task.context_id)
            await (updater.complete() if context.get_user_input() == "bye" else updater.requires_input())

        async def cancel(self, context, queue):
            raise NotImplementedError

    interface = AgentInterface(url="http://agents/a2a", protocol_binding="JSONRPC", protocol_version="1.0")
    card = AgentCard(
        name="agent",
        description="Converses",
        version="1",
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[AgentSkill(id="talk", name="talk", description="Converses", tags=["test"])],
        supported_interfaces=[interface],
        capabilities=AgentCapabilities(),
    )
    handler = DefaultRequestHandler(Executor(), store, card)
    return [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/a2a")]


def mcp_application(member):
    server, turns = MCPServer("agent", log_level="WARNING"), Counter()

    @server.tool()
    async def take_turn(conversation: str) -> str:
        turns[conversation] += 1
        return f"{member} {turns[conversation]}"

    return server.streamable_http_app(transport_security=TransportSecuritySettings(allowed_hosts=["agents"]))


async def serve(url, member, address):
    async def is_done():
        states = ("SUBMITTED", "WORKING", "INPUT_REQUIRED", "AUTH_REQUIRED")
        queries = [ListTasksRequest(status=f"TASK_STATE_{state}") for state in states]
        queries.append(ListTasksRequest(status_timestamp_after=datetime.now(UTC) - timedelta(seconds=5)))
        return not any([(await store.list(query, ServerCallContext())).tasks for query in queries])

    async with gossipgroups.get_coordinator(url, member) as coordinator:
        store, application = InMemoryTaskStore(), mcp_application(member)
        application.routes.extend(a2a_routes(coordinator, store))
        config = uvicorn.Config(application, host=address, port=0, log_level="warning")
        server = Server(config, coordinator, "agents")
        server.finish_conversations(is_done, timeout=600)
        await server.serve()


class Caller:
    """Has neither retries nor timeouts, so that every lost conversation shows."""

    def __init__(self, name, journal, a2a_client, mcp_http):
        self._name, self._journal = name, journal
        self._a2a, self._mcp_http = a2a_client, mcp_http
        self._is_held = {kind: asyncio.Event() for kind in KINDS}

    async def keep_conversing(self, kind, tasks):
        """Converse in sequence, so that a slow machine gets less load. A held one continues."""
        for number in count():
            self._is_held[kind].clear()
            holding = tasks.create_task(self._is_held[kind].wait())
            conversing = tasks.create_task(self._converse(kind, number))
            await asyncio.wait([holding, conversing], return_when=asyncio.FIRST_COMPLETED)
            holding.cancel()

    async def _converse(self, kind, number):
        conversation = f"{kind}/{self._name}/{number}"
        self._journal.write("began", call=conversation)
        try:
            await {"a2a": self._converse_in_task, "mcp": self._converse_in_session}[kind](conversation)
        except Exception as error:
            self._journal.write("ended", call=conversation, error=repr(error))
            await asyncio.sleep(TURN_SECONDS)
        else:
            self._journal.write("ended", call=conversation, error=None)

    async def _converse_in_task(self, conversation):
        async def send(text, context=None, **ids):
            request = SendMessageRequest(message=new_text_message(text, role=Role.ROLE_USER, **ids))
            (response,) = [response async for response in client.send_message(request, context=context)]
            return response.task

        client = self._a2a
        task = await send("hello")
        context = ClientCallContext(service_parameters={"x-member": task.metadata["member"]})
        ids = {"task_id": task.id, "context_id": task.context_id}
        async for _ in self._later_turns(conversation, task.metadata["member"]):
            assert (await send("more", context, **ids)).status.state == TaskState.TASK_STATE_INPUT_REQUIRED
        await send("bye", context, **ids)
        await asyncio.sleep(TURN_SECONDS)  # a caller that polls reads the result after the task has ended
        task = await client.get_task(GetTaskRequest(id=task.id), context=context)
        assert task.status.state == TaskState.TASK_STATE_COMPLETED

    async def _converse_in_session(self, conversation):
        async def take_turn():
            return (await client.call_tool("take_turn", {"conversation": conversation})).content[0].text

        streams = streamable_http_client("http://agents/mcp", http_client=self._mcp_http)
        async with mcp.Client(streams, mode="legacy") as client:
            member, _ = (await take_turn()).split()
            async for turn in self._later_turns(conversation, member):
                assert await take_turn() == f"{member} {turn}"

    async def _later_turns(self, conversation, member):
        """Yield the numbers of the turns after the first, with a pause before each."""
        self._journal.write("received", call=conversation, member=member)
        kind = client_of(conversation)
        flag = self._journal.hold_flag(f"{member}-{kind}")
        if is_held := flag.exists() and not self._journal.read("held", member=member):
            self._is_held[kind].set()
            self._journal.write("held", call=conversation, member=member)
        for turn in count(2):
            if turn > TURNS and not (is_held and flag.exists()):
                return
            await asyncio.sleep(TURN_SECONDS)
            yield turn


async def converse_forever(url, name, journal):
    async with gossipgroups.get_coordinator(url, name) as coordinator:
        async with asyncio.timeout(PATIENCE):
            await anext(coordinator.views("agents", min_members=1))
        transport = AsyncGroupTransport(coordinator, "agents", to=lambda sent: sent.headers.get("x-member"))
        async with (
            httpx.AsyncClient(transport=transport, timeout=httpx.Timeout(None)) as a2a_http,
            httpx2.AsyncClient(
                transport=AsyncGroupTransport(coordinator, "agents"), timeout=None
            ) as mcp_http,
            asyncio.TaskGroup() as tasks,
        ):
            client = await create_client("http://agents", ClientConfig(httpx_client=a2a_http))
            caller = Caller(name, journal, client, mcp_http)
            for kind in KINDS:
                tasks.create_task(caller.keep_conversing(kind, tasks))


async def run_seed(url):
    async with gossipgroups.get_coordinator(url, "seed", seeds=()):
        await asyncio.Event().wait()
