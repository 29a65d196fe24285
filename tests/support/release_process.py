"""Coordinators of any release, each in a process of its own: `python -P tests/support/release_process.py`.

PYTHONPATH says where `gossipgroups` is. Released code runs this program too: it may use only what
`gossipgroups` exports in every release that takes part.

Standard input is a Unix socket. With each byte comes a file descriptor, also of a socket. The program forks
a process that has this as its standard input, output and error, and answers with the process id. So each
release is imported once, and not by each process, which would take most of the time.

The first line on the standard input of a process is a JSON object: the arguments of `open_coordinator`, with
`config` as the fields that differ from `Config.local()`. Each later line is a command, as a JSON list of its
name and its arguments. When standard input ends, the coordinator leaves.

Each line on standard output is a JSON object:

- `ready`: the coordinator runs, at this address;
- `callback`: one for a group that it watches;
- `event`: any other event;
- `refused`: how many datagrams were refused, by reason, each time that there is a new reason;
- `result` or `error`: of a command;
- `stopped`: the coordinator has left.

Other lines are the log.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

import trio

import gossipgroups
from gossipgroups import (
    Config,
    Coordinator,
    Event,
    EventStream,
    GossipError,
    MemberJoinedGroup,
    MemberLeftGroup,
    Status,
    open_coordinator,
)


def write(**fields: object) -> None:
    print(json.dumps(fields, default=lambda value: value.hex()), flush=True)


def write_callback(event: Event) -> None:
    write(callback=type(event).__name__, **asdict(event))


async def write_events(events: EventStream) -> None:
    """Write what no callback is for."""
    async for event in events:
        if not isinstance(event, MemberJoinedGroup | MemberLeftGroup):
            write(event=type(event).__name__, **asdict(event))


async def write_refused(coordinator: Coordinator) -> None:
    written: set[str] = set()
    while True:
        refused = dict(coordinator.stats()["refused"])
        if not written.issuperset(refused):
            write(refused=refused)
            written.update(refused)
        await trio.sleep(0.1)


async def watch(coordinator: Coordinator, group: str) -> None:
    coordinator.watch_join_group(group, write_callback)
    coordinator.watch_leave_group(group, write_callback)


def get_groups(coordinator: Coordinator) -> dict[str, dict[str, Any]]:
    """The groups, each with its members and their capabilities."""
    return {group: coordinator.get_members_with_capabilities(group) for group in coordinator.get_groups()}


def get_keys(coordinator: Coordinator) -> list[list[str]]:
    """The ids of the keys that each live node holds, that of the one that it seals with first."""
    return [list(node.key_ids) for node in coordinator.nodes() if node.status is Status.ALIVE]


GETTERS: dict[str, Callable[[Coordinator], object]] = {"groups": get_groups, "keys": get_keys}


async def wait(coordinator: Coordinator, what: str, expected: object, seconds: float) -> object:
    """Wait until a getter returns what is expected, or the time is over. Returns what it returned last."""
    with trio.move_on_after(seconds):
        while GETTERS[what](coordinator) != expected:
            await trio.sleep(0.01)
    return GETTERS[what](coordinator)


COMMANDS: dict[str, Callable[..., Awaitable[object]]] = {
    "create": Coordinator.create_group,
    "delete": Coordinator.delete_group,
    "join": Coordinator.join_group,
    "leave": Coordinator.leave_group,
    "update": Coordinator.update_capabilities,
    "watch": watch,
    "wait": wait,
}


async def carry_out_commands(coordinator: Coordinator) -> None:
    async for line in trio.wrap_file(sys.stdin):
        name, *arguments = json.loads(line)
        try:
            write(result=await COMMANDS[name](coordinator, *arguments))
        except GossipError as error:
            write(error=f"{type(error).__name__}: {error}")


async def main(config: dict[str, Any], **settings: Any) -> None:
    settings["config"] = Config.local().but(**config)
    async with open_coordinator(**settings) as coordinator, coordinator.events() as events:
        node = coordinator.node
        write(ready=str(node.address), node_id=node.node_id, code=str(Path(gossipgroups.__file__).parents[1]))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_events, events)
            nursery.start_soon(write_refused, coordinator)
            await carry_out_commands(coordinator)
            nursery.cancel_scope.cancel()
    write(stopped=True)


def fork_processes() -> bool:
    """Fork a process for each request. Returns true in such a process, and false when requests end."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for them
    requests = socket.socket(fileno=sys.stdin.fileno())
    while descriptors := socket.recv_fds(requests, 1, 1)[1]:
        pid = os.fork()
        if pid == 0:
            requests.detach()
            for standard in (sys.stdin, sys.stdout, sys.stderr):
                os.dup2(descriptors[0], standard.fileno())
            os.close(descriptors[0])
            return True
        os.close(descriptors[0])
        requests.send(str(pid).encode())
    return False


if __name__ == "__main__" and fork_processes():
    logging.basicConfig(level=logging.INFO, format="%(levelname)s: %(message)s")
    trio.run(lambda: main(**json.loads(sys.stdin.readline())))
