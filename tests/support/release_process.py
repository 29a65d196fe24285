"""Fork server for coordinators of any release: `python -P tests/support/release_process.py`.

PYTHONPATH selects the release, so this program may import only names that every tested release exports.

Standard input is a Unix socket on which each byte carries a socket descriptor. The server forks a child with
that socket as its standard streams and replies with the child's pid. Each release is thus imported only once,
which saves most of the run time.

A child's first input line is a JSON object of `open_coordinator` arguments, in which `config` overrides
fields of `Config.local()`. Each later line is a command: a JSON list of its name and arguments. The
coordinator leaves at end of input.

A child prints one JSON object per line:

- `ready`: the coordinator is running at this address;
- `callback`: a join or leave in a watched group;
- `event`: any other event;
- `refused`: rejected datagram counts by reason, whenever a new reason appears;
- `result` or `error`: the outcome of a command;
- `stopped`: the coordinator has left.

Other lines are the log.
"""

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
    # A single write, because another thread could come between the text and print's own newline.
    print(json.dumps(fields, default=lambda value: value.hex()) + "\n", end="", flush=True)


def write_callback(event: Event) -> None:
    write(callback=type(event).__name__, **asdict(event))


async def write_events(events: EventStream) -> None:
    """Write the events that the callbacks do not cover."""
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
    """Return each group's members and their capabilities."""
    return {group: coordinator.get_members_with_capabilities(group) for group in coordinator.get_groups()}


def get_keys(coordinator: Coordinator) -> list[list[str]]:
    """Return each live node's key ids, primary key first."""
    return [list(node.key_ids) for node in coordinator.nodes() if node.status is Status.ALIVE]


GETTERS: dict[str, Callable[[Coordinator], object]] = {"groups": get_groups, "keys": get_keys}


async def wait(coordinator: Coordinator, getter: str, expected: object, seconds: float) -> object:
    """Poll a getter until it returns `expected` or the timeout expires, and return its last value."""
    with trio.move_on_after(seconds):
        while GETTERS[getter](coordinator) != expected:
            await trio.sleep(0.01)
    return GETTERS[getter](coordinator)


async def answer(coordinator: Coordinator, group: str) -> None:
    """Serve the topics "echo", "fail" and "slow"."""
    coordinator.answer(group, "echo", lambda sender, value: [coordinator.member_id, sender, value])
    coordinator.answer(group, "fail", lambda sender, value: 1 / 0)

    async def outlast_the_input(sender: str, value: object) -> str:
        write(handling=value)
        while coordinator.phase == "running":
            await trio.sleep(0.01)
        await trio.sleep(0.1)
        return "drained"

    coordinator.answer(group, "slow", outlast_the_input)


async def run_job(coordinator: Coordinator, group: str) -> None:
    """Run a single job in the background, and serve "echo" for it if the release can."""
    if hasattr(coordinator, "answer_owner"):
        coordinator.answer_owner(group, "echo", lambda sender, value, target: coordinator.member_id)
    nursery = trio.lowlevel.current_task().child_nurseries[-1]
    nursery.start_soon(gossipgroups.run_in_one, coordinator, group, trio.sleep_forever)


async def ask_owner(coordinator: Coordinator, group: str, topic: str, seconds: float) -> object:
    try:
        return await coordinator.ask_owner(group, topic, timeout=seconds)
    except gossipgroups.AskFailed as error:
        return [error.outcome, error.member_id, error.may_have_run]


async def ask(coordinator: Coordinator, group: str, topic: str, value: object, seconds: float) -> object:
    replies = await coordinator.ask(group, topic, value, timeout=seconds)
    return {"values": replies.values, "failed": replies.failed}


async def get_refused(coordinator: Coordinator) -> dict[str, int]:
    return dict(coordinator.stats()["refused"])


COMMANDS: dict[str, Callable[..., Awaitable[object]]] = {
    "create": Coordinator.create_group,
    "delete": Coordinator.delete_group,
    "join": Coordinator.join_group,
    "host": lambda coordinator, group, member: coordinator.join_group(group, member_id=member),
    "leave": Coordinator.leave_group,
    "update": Coordinator.update_capabilities,
    "watch": watch,
    "wait": wait,
    "answer": answer,
    "ask": ask,
    "job": run_job,
    "ask owner": ask_owner,
    "refused": get_refused,
}


async def run_commands(coordinator: Coordinator) -> None:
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
            await run_commands(coordinator)
            nursery.cancel_scope.cancel()
    write(stopped=True)


def fork_processes() -> bool:
    """Fork a child for each request. Return True in the child, and False in the parent at end of input."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically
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
