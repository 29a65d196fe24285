"""Nodes of a release in the checkout's simulator, so that mixed clusters run in virtual time."""

import random
from dataclasses import fields
from functools import cache
from importlib import import_module

from gossipgroups.testing.connections import SimulatedConnections
from sims.engine.clock import Clock
from sims.engine.simulation import CLUSTER
from sims.harness.releases import import_release
from tests.support.releases import Release


def _load_package(commit):
    Release.from_git(commit)  # skips the test if the commit is unavailable
    return import_release(commit)


@cache
def _node_class(commit):
    package = _load_package(commit)
    events = import_module(f"{package}.protocol.swim.connections").TcpEvent

    class ReleasedNode(import_module(f"{package}.protocol.node").Node):
        def connection_changed(self, attempt, change, now):
            """Translate the simulator's event, because the members of two enumerations are never equal."""
            super().connection_changed(attempt, events[change.name], now)

    return ReleasedNode


def start_released(simulation, commit, address, seeds=()):
    """Like `Simulation.start`, but run a node of a release, without keys.

    Its events and statuses are instances of that release's classes.
    """
    package = _load_package(commit)
    config_class = import_module(f"{package}.config").Config
    address_class = import_module(f"{package}.protocol.ids").Address
    config = config_class(
        **{field.name: getattr(simulation.config, field.name) for field in fields(config_class)}
    )
    clock = Clock(simulation.random.random() * 100, since=simulation.now)
    node = _node_class(commit)(
        name=address.host,
        address=address_class(*address),
        seal=import_module(f"{package}.protocol.wire.seal").make_seal(
            CLUSTER, None, simulation.random.randbytes
        ),
        config=config,
        random=random.Random(simulation.random.getrandbits(64)),
        now=clock.read(simulation.now),
        listener_port=address.port if config.connections else 0,
        is_listener_marked=SimulatedConnections.is_marked,
    )
    process = simulation.adopt(node, address, clock)
    node.seek(tuple(address_class(*seed) for seed in seeds), clock.read(simulation.now))
    simulation.after(simulation.join_timeout, node.finish_startup)
    return process


def importer_of(commit):
    """Return a function like `import_module` for the modules of a release."""
    package = _load_package(commit)
    return lambda name: import_module(name.replace("gossipgroups", package, 1))
