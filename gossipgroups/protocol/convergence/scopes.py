"""Names the *epoch scope* of a group, which tracks only its creation or deletion.

Its digest is the hash of the group's register. Its entries carry the group's plain name, and receivers
recognise them by that digest.
"""

from gossipgroups.protocol.wire.messages import Scope

_PREFIX = chr(0xD800)
"""A surrogate that no group id contains, because it cannot be encoded."""


def epoch_scope(group: str) -> str:
    """Return a group's epoch scope."""
    return _PREFIX + group


def group_of_epoch(scope: Scope) -> str | None:
    """Return the group of an epoch scope, or `None` for any other scope."""
    return scope.removeprefix(_PREFIX) if isinstance(scope, str) and scope.startswith(_PREFIX) else None


def wire_scope(scope: Scope) -> Scope:
    """Return the name of a scope in datagrams."""
    return group_of_epoch(scope) or scope


def report_order(scope: Scope) -> tuple[int, Scope]:
    """Return a sort key that puts the shared scopes first, and creations before members."""
    if isinstance(scope, int):
        return 0, scope
    if group_of_epoch(scope):
        return 1, scope
    return 2, scope
