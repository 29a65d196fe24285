"""Operations that `gossipgroups node --stdin` reads, one in each line: `join workers {"slots": 4}`.

They run one after the other. If one fails, the node prints the error and continues with the next.
"""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from gossipgroups.cli.node.output import Printer
from gossipgroups.coordinator import Coordinator
from gossipgroups.errors import GossipError, InvalidValue


@dataclass(frozen=True, slots=True)
class Operation:
    """An operation on a group. `verb` is a key of `_METHODS`."""

    verb: str
    group: str
    capabilities: Any = None


Method = Callable[[Coordinator, Operation], Awaitable[bool]]
_METHODS: dict[str, Method] = {
    "create": lambda coordinator, operation: coordinator.create_group(operation.group),
    "delete": lambda coordinator, operation: coordinator.delete_group(operation.group),
    "join": lambda coordinator, operation: coordinator.join_group(
        operation.group, operation.capabilities, create=True
    ),
    "leave": lambda coordinator, operation: coordinator.leave_group(operation.group),
    "update": lambda coordinator, operation: coordinator.update_capabilities(
        operation.group, operation.capabilities
    ),
}
MAX_QUOTED = 80
"""Characters of an invalid line that are quoted in the error message."""
_TAKES_CAPABILITIES = {"join", "update"}


def parse_operation(line: str) -> Operation:
    """Parse `VERB GROUP [CAPABILITIES]`, or a JSON array such as `["join", "my group", {"slots": 4}]`.

    Raises `InvalidValue`.
    """
    line = line.strip()
    try:
        if line.startswith("["):
            words = json.loads(line)
        else:
            words = list(line.split(None, 2))
            words[2:] = [json.loads(word) for word in words[2:]]
    except (ValueError, RecursionError) as error:
        raise InvalidValue(f"line {line[:MAX_QUOTED]!r} has bad JSON: {error}") from None
    match words:
        case [str(verb), str(group)] if verb in _METHODS:
            return Operation(verb, group)
        case [str(verb), str(group), capabilities] if verb in _TAKES_CAPABILITIES:
            return Operation(verb, group, capabilities)
    raise InvalidValue(
        f"line {line[:MAX_QUOTED]!r} is no operation: write create, delete, join, update or leave, then "
        "GROUP, and for join and update the capabilities as JSON"
    )


async def run_operation(coordinator: Coordinator, operation: Operation, printer: Printer) -> None:
    """Run an operation, and print when it starts and when it is done. Raises `GossipError` if it fails."""
    about = {"operation": operation.verb, "group_id": operation.group}
    began = time.monotonic()
    printer.print_line("OperationStarted", **about)
    converged = await _METHODS[operation.verb](coordinator, operation)
    elapsed = round((time.monotonic() - began) * 1000, 1)
    printer.print_line("OperationDone", **about, converged=converged, milliseconds=elapsed)


async def run_operation_line(coordinator: Coordinator, line: str, printer: Printer) -> None:
    """Parse and run an operation. Prints the error if it fails."""
    try:
        await run_operation(coordinator, parse_operation(line), printer)
    except GossipError as error:
        printer.print_line(
            "OperationFailed", operation=line[:MAX_QUOTED], error=type(error).__name__, message=str(error)
        )
