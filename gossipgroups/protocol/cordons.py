"""The names of cordons. A cordon is an empty, hidden group, and so lasts for as long as any node runs."""

from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import NodeRegister

CORDON_PREFIX = "gossipgroups.cordon/"


def is_hidden(group: str) -> bool:
    """Return whether a group belongs to the library, so that applications neither see nor change it."""
    return group in CLAIM_GROUPS or group.startswith(CORDON_PREFIX)


def host_cordon(host: str) -> str:
    """Return the cordon of all nodes that advertise this address."""
    return f"{CORDON_PREFIX}host/{host}"


def member_cordon(name: str) -> str:
    """Return the cordon of the nodes whose coordinator has this member id."""
    return f"{CORDON_PREFIX}member/{name}"


def cordons_for(node: NodeRegister) -> tuple[str, str]:
    """Return the cordons that would apply to a node."""
    return host_cordon(node.address.host), member_cordon(node.name)


def target_of(cordon: str) -> tuple[str, str]:
    """Return "host" or "member", and the address or id."""
    kind, _, name = cordon.removeprefix(CORDON_PREFIX).partition("/")
    return kind, name
