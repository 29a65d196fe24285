"""An MCP server whose tools ask their client or take long, and a caller that uses it in both modes.

The settings of the server and of the client are those of "A2A and MCP" in docs/calling.md.
"""

import asyncio
import logging
import os
from itertools import count
from typing import Annotated

import httpx2
import mcp
import uvicorn
from mcp.client.streamable_http import streamable_http_client
from mcp.client.subscriptions import SubscriptionLost
from mcp.server.mcpserver import Context, Elicit, MCPServer, RequestStateSecurity, Resolve
from mcp.server.transport_security import TransportSecuritySettings
from mcp_types import ElicitResult
from pydantic import BaseModel

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport, Server
from tests.sdks.work import PATIENCE

MODES = ("auto", "legacy")
THINKING_SECONDS = 0.4


class Consent(BaseModel):
    yes: bool


async def serve(url, member, address, journal):
    os.environ["MCP_STATE_KEY"] = "the same 32 characters, or more, in every member"
    security = RequestStateSecurity(keys=[os.environ["MCP_STATE_KEY"]])
    tools = MCPServer("agent", request_state_security=security)
    logging.disable(logging.INFO)

    def ask_for_consent(call: str):
        journal.write("received", call=call, member=member)  # both the question and the answer pass here
        return Elicit("Go ahead?", Consent)

    @tools.tool()
    async def ask(call: str, consent: Annotated[Consent, Resolve(ask_for_consent)]) -> str:
        return "done" if consent.yes else "refused"

    @tools.tool()
    async def work(call: str, seconds: int, reports: bool, context: Context) -> str:
        journal.write("working", call=call, member=member)
        for second in range(seconds):
            if reports:
                await context.report_progress(second, seconds)
            await asyncio.sleep(1)
        return "done"

    app = tools.streamable_http_app(transport_security=TransportSecuritySettings(allowed_hosts=["agents"]))
    async with gossipgroups.get_coordinator(url, member) as coordinator:
        server = Server(uvicorn.Config(app, host=address, port=0, log_level="warning"), coordinator, "agents")
        await server.serve()
        journal.write("stopped", member=member)


async def agree(context, parameters):
    await asyncio.sleep(THINKING_SECONDS)
    return ElicitResult(action="accept", content={"yes": True})


async def ignore_progress(*progress):
    pass


def connect(http, mode):
    streams = streamable_http_client("http://agents/mcp", http_client=http, keep_open_on_network_error=True)
    return mcp.Client(streams, mode=mode, elicitation_callback=agree)


def http_client(transport):
    http = httpx2.AsyncClient(transport=transport, timeout=httpx2.Timeout(10, read=300))
    return http


def placed_on(member):
    """Return a `to` that begins a client's work on one member, and leaves its other requests alone."""

    def to(request):
        return None if request.headers.get("mcp-method") == "tools/list" else member

    return to


class Caller:
    """Has no retries, so that every lost call shows."""

    def __init__(self, coordinator, journal):
        self._coordinator, self._journal = coordinator, journal

    async def keep_asking(self, mode):
        async with http_client(AsyncGroupTransport(self._coordinator, "agents")) as http:
            for number in count():
                await self._call(http, mode, "ask", call=f"{mode}/ask/{number}")

    async def occupy(self, member, seconds):
        """Give a member a listener, and in each mode a tool that reports its progress and a silent one."""
        transport = AsyncGroupTransport(self._coordinator, "agents", to=placed_on(member))
        async with http_client(transport) as http, asyncio.TaskGroup() as tasks:
            tasks.create_task(self._listen(http, member))
            for mode in MODES:
                for reports in (True, False):
                    arguments = {"call": f"{mode}/work/{member}-{reports}", "seconds": seconds}
                    tasks.create_task(self._call(http, mode, "work", reports=reports, **arguments))

    async def _call(self, http, mode, tool, **arguments):
        self._journal.write("began", call=arguments["call"])
        try:
            async with connect(http, mode) as client:
                result = await client.call_tool(tool, arguments, progress_callback=ignore_progress)
            assert result.content[0].text == "done", result
        except Exception as error:
            self._journal.write("ended", call=arguments["call"], error=repr(error))
            await asyncio.sleep(THINKING_SECONDS)
        else:
            self._journal.write("ended", call=arguments["call"], error=None)

    async def _listen(self, http, member):
        async with connect(http, "auto") as client:
            try:
                async with client.listen(tools_list_changed=True) as changes:
                    self._journal.write("listening", member=member)
                    async for _ in changes:
                        pass
            except SubscriptionLost:
                self._journal.write("cut off", member=member)


async def call_forever(url, journal):
    async with gossipgroups.get_coordinator(url, "caller") as coordinator, asyncio.TaskGroup() as tasks:
        async with asyncio.timeout(PATIENCE):
            await anext(coordinator.views("agents", min_members=1))
        caller = Caller(coordinator, journal)
        for mode in MODES:
            tasks.create_task(caller.keep_asking(mode))
        for number in count():
            while len(orders := journal.read("occupy")) <= number:
                await asyncio.sleep(0.05)
            tasks.create_task(caller.occupy(orders[number]["member"], orders[number]["seconds"]))
