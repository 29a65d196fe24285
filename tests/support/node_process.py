"""Runs a coordinator as a test subprocess: `python -m tests.support.node_process SETTINGS`.

SETTINGS is a JSON object of `open_coordinator` arguments, in which `config` overrides fields of
`Config.local()`. Standard input takes one command per line. Standard output has one JSON object per line:
`ready` with the address, each event with its class name, and each command's result or error.
"""

import json
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any

import trio

from gossipgroups import Config, Coordinator, EventStream, GossipError, open_coordinator


def emit(**fields: object) -> None:
    # A single write, because another thread could come between the text and print's own newline.
    print(json.dumps(fields, default=lambda value: value.hex()) + "\n", end="", flush=True)


async def block(coordinator: Coordinator, seconds: str) -> None:
    time.sleep(float(seconds))  # deliberately blocks the event loop


async def busy(coordinator: Coordinator) -> list[str]:
    return [node.name for node in coordinator.nodes() if node.busy]


COMMANDS: dict[str, Callable[..., Awaitable[object]]] = {
    "create": Coordinator.create_group,
    "join": Coordinator.join_group,
    "leave": Coordinator.leave_group,
    "block": block,
    "busy": busy,
}


async def emit_events(events: EventStream) -> None:
    async for event in events:
        emit(event=type(event).__name__, **asdict(event))


async def run_commands(coordinator: Coordinator) -> None:
    async for line in trio.wrap_file(sys.stdin):
        name, *arguments = line.split()
        try:
            emit(done=line.strip(), result=await COMMANDS[name](coordinator, *arguments))
        except GossipError as error:
            emit(done=line.strip(), error=type(error).__name__)


async def main(settings: dict[str, Any]) -> None:
    settings["config"] = Config.local().but(**settings.get("config", {}))
    async with open_coordinator(**settings) as coordinator, coordinator.events() as events:
        emit(ready=str(coordinator.node.address))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(emit_events, events)
            await run_commands(coordinator)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main, json.loads(sys.argv[1]))
