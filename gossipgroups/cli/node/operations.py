"""Operations for `gossipgroups node --stdin`, one per line: `join workers {"slots": 4}`.

Operations run sequentially. If one fails, the node prints the error and continues.
"""

import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from gossipgroups.api.coordinator import Coordinator
from gossipgroups.cli.node.output import Printer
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
"""Maximum number of characters of an invalid line to quote in an error message."""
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
        raise InvalidValue(f"invalid JSON in line {line[:MAX_QUOTED]!r}: {error}") from None
    match words:
        case [str(verb), str(group)] if verb in _METHODS:
            return Operation(verb, group)
        case [str(verb), str(group), capabilities] if verb in _TAKES_CAPABILITIES:
            return Operation(verb, group, capabilities)
    raise InvalidValue(
        f"invalid operation in line {line[:MAX_QUOTED]!r}: expected create, delete, join, update or leave, "
        "then GROUP, then (for join and update) the capabilities as JSON"
    )


async def run_operation(coordinator: Coordinator, operation: Operation, printer: Printer) -> None:
    """Run an operation, printing its start and completion. Raises `GossipError` if it fails."""
    fields = {"operation": operation.verb, "group_id": operation.group}
    started_at = time.monotonic()
    printer.print_line("OperationStarted", **fields)
    converged = await _METHODS[operation.verb](coordinator, operation)
    elapsed = round((time.monotonic() - started_at) * 1000, 1)
    printer.print_line("OperationDone", **fields, converged=converged, milliseconds=elapsed)


async def run_operation_line(coordinator: Coordinator, data: bytes, printer: Printer) -> None:
    """Parse and run an operation, printing any error. A blank line is ignored."""
    if not data.strip():
        return
    line = data.decode("utf-8", "surrogateescape")
    try:
        await run_operation(coordinator, parse_operation(line), printer)
    except GossipError as error:
        printer.print_line(
            "OperationFailed", operation=line[:MAX_QUOTED], error=type(error).__name__, message=str(error)
        )
