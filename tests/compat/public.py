"""The names that docs/install.md calls public. Add a new one only once it has been released."""

PACKAGES = (
    "gossipgroups",
    "gossipgroups.calling",
    "gossipgroups.jobs",
    "gossipgroups.plan",
    "gossipgroups.testing",
    "gossipgroups.tooz",
    "gossipgroups.web",
    "sims.engine",
)
"""Packages whose entire `__all__` is public."""
NAMES = (
    "gossipgroups.testing.rpc.call",
    "gossipgroups.testing.rpc.call_blocking",
    "gossipgroups.testing.strategies.PATIENT",
    "gossipgroups.testing.strategies.schedules",
    # What docs/internals/simulation.md shows.
    *(
        f"gossipgroups.protocol.groups.rules.{name}"
        for name in ("Create", "Delete", "Join", "Leave", "Update")
    ),
    "gossipgroups.protocol.node.Node.state",
    "gossipgroups.protocol.registers.encode_capabilities",
    "gossipgroups.protocol.state.State.views",
    "gossipgroups.testing.latency.LogNormal",
    "gossipgroups.testing.medium.Line",
    *(
        f"gossipgroups.testing.medium.Medium.{name}"
        for name in ("between", "cut", "egress", "ingress", "line", "mend", "partition")
    ),
    "gossipgroups.testing.sweep.sweep_on",
)
"""Further public names."""


def is_internal(path):
    """Return whether an import of this dotted path reaches into a module that may move."""
    if path.partition(".")[0] not in ("gossipgroups", "sims"):
        return False
    return not (path in PACKAGES or path in NAMES or path.rpartition(".")[0] in PACKAGES)
