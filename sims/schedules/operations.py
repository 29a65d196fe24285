"""Application operations, each with a base weight, a precondition and a command factory."""

from collections.abc import Callable, Collection

from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, LeaveAll, Settle, Update

Precondition = Callable[[bool, Collection[str], str], bool]
"""Decides whether an operation is applicable, given the group's existence, its view and the member id."""

OPERATIONS: dict[str, tuple[int, Precondition, Callable[[str, str, bytes], Command]]] = {
    "join": (4, lambda exists, view, member: exists and member not in view, Join),
    "join or create": (
        6,
        lambda exists, view, member: member not in view,
        lambda group, member, value: Join(group, member, value, create=True),
    ),
    "leave": (4, lambda exists, view, member: member in view, lambda group, member, _: Leave(group, member)),
    "create": (1, lambda exists, view, member: not exists, lambda group, member, _: Create(group)),
    "delete": (4, lambda exists, view, member: exists and not view, lambda group, member, _: Delete(group)),
    "leave all": (1, lambda exists, view, member: member in view, lambda group, member, _: LeaveAll(member)),
    "settle": (1, lambda exists, view, member: exists, lambda group, member, _: Settle(group)),
    "update": (4, lambda exists, view, member: member in view, Update),
}
