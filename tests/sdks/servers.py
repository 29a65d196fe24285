"""The servers of a member. Each is a process of its own, and joins the group that has its name."""

import asyncio
import json
import signal
import socket

import grpc
import hypercorn.asyncio
import uvicorn
from a2a.helpers import new_task_from_user_message, new_text_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, TaskState
from mcp.server import MCPServer
from mcp.server.transport_security import TransportSecuritySettings
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route, WebSocketRoute

import gossipgroups
from gossipgroups.calling import Server, ServerTLS, advertised
from tests.sdks.work import Work
from tests.support.waiting import LIMIT

GRACE = int(LIMIT)
"""Seconds for open calls in a stop. The default would be too short on a busy machine."""


def openai_route(work):
    """The chat completions of a model server, whose prompt is the call's id."""

    def completion(kind, **choice):
        choices = [{"index": 0, "finish_reason": None, **choice}]
        return {"id": "1", "object": kind, "created": 1, "model": "model", "choices": choices}

    async def events(call):
        async for part in work.parts(call):
            yield json.dumps(completion("chat.completion.chunk", delta={"content": part}))
        yield json.dumps(completion("chat.completion.chunk", delta={}, finish_reason="stop"))
        yield "[DONE]"

    async def complete(request):
        body = await request.json()
        call = body["messages"][0]["content"]
        if body.get("stream"):
            return EventSourceResponse(events(call))
        message = {"role": "assistant", "content": await work.text(call)}
        return JSONResponse(completion("chat.completion", message=message, finish_reason="stop"))

    return Route("/v1/chat/completions", complete, methods=["POST"])


def a2a_routes(work):
    class Executor(AgentExecutor):
        async def execute(self, context, queue):
            task = new_task_from_user_message(context.message)
            await queue.enqueue_event(task)
            updater = TaskUpdater(queue, task.id, task.context_id)
            async for part in work.parts(context.get_user_input()):
                await updater.update_status(TaskState.TASK_STATE_WORKING, new_text_message(part))
            await updater.complete()

        async def cancel(self, context, queue):
            raise NotImplementedError

    interface = AgentInterface(url="http://agents/a2a", protocol_binding="JSONRPC", protocol_version="1.0")
    card = AgentCard(
        name="agent",
        description="Replies in parts",
        version="1",
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[AgentSkill(id="parts", name="parts", description="Replies in parts", tags=["test"])],
        supported_interfaces=[interface],
        capabilities=AgentCapabilities(streaming=True),
    )
    handler = DefaultRequestHandler(Executor(), InMemoryTaskStore(), card)
    return [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/a2a")]


def mcp_application(work):
    server = MCPServer("agent", log_level="WARNING")

    @server.tool()
    async def answer(call: str) -> str:
        return await work.text(call)

    return server.streamable_http_app(transport_security=TransportSecuritySettings(allowed_hosts=["agents"]))


def websocket_route(work):
    async def converse(websocket):
        await websocket.accept()
        async for part in work.parts(await websocket.receive_text()):
            await websocket.send_text(part)
        await websocket.close()

    return WebSocketRoute("/websocket", converse)


def catch_sigterm():
    """Return an event that SIGTERM sets."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    return stopping


async def serve_agents(coordinator, work, address):
    application = mcp_application(work)
    application.routes.extend([openai_route(work), *a2a_routes(work), websocket_route(work)])
    config = uvicorn.Config(
        application, host=address, port=0, log_level="warning", timeout_graceful_shutdown=GRACE
    )
    await Server(config, coordinator, "agents").serve()


async def serve_http2(coordinator, work, address):
    async def stream(request):
        call = (await request.body()).decode()
        return StreamingResponse(f"{part}\n" async for part in work.parts(call))

    async def be_a_member():
        async with advertised(coordinator, "http2", tls.capabilities(port)):
            await stopping.wait()
        # Since 0.19, hypercorn closes its connections when this returns, whatever its graceful_timeout.
        await open_requests.join()

    async def counted_application(scope, receive, send):
        if scope["type"] != "http":
            return await application(scope, receive, send)
        open_requests.put_nowait(None)
        try:
            return await application(scope, receive, send)
        finally:
            open_requests.get_nowait()
            open_requests.task_done()

    stopping, tls, open_requests = catch_sigterm(), ServerTLS(coordinator), asyncio.Queue()
    context = tls.create_context(["h2", "http/1.1"])

    class Config(hypercorn.Config):
        ssl_enabled = context is not None

        def create_ssl_context(self):
            return context

    listener = socket.create_server((address, 0))
    port = listener.getsockname()[1]
    config = Config.from_mapping(
        bind=f"fd://{listener.detach()}", graceful_timeout=GRACE, keep_alive_timeout=75, loglevel="WARNING"
    )
    application = Starlette(routes=[Route("/", stream, methods=["POST"])])
    await hypercorn.asyncio.serve(counted_application, config, shutdown_trigger=be_a_member)


async def serve_grpc(coordinator, work, address):
    async def stream(request, _context):
        async for part in work.parts(request.decode()):
            yield part.encode()

    stopping = catch_sigterm()
    methods = {"Parts": grpc.unary_stream_rpc_method_handler(stream)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("Agent", methods)])
    tls = ServerTLS(coordinator)
    port = tls.add_grpc_port(server, f"{address}:0")
    await server.start()
    async with advertised(coordinator, "grpc", tls.capabilities(port)):
        await stopping.wait()
    await server.stop(GRACE)


SERVERS = {"agents": serve_agents, "http2": serve_http2, "grpc": serve_grpc}


async def serve(url, journal, member, group, address):
    async with gossipgroups.get_coordinator(url, f"{member}-{group}") as coordinator:
        await SERVERS[group](coordinator, Work(member, journal), address)
