"""Nodes of a release in the checkout's simulator, so that mixed clusters run in virtual time."""

import atexit
import random
import re
import shutil
import sys
from dataclasses import fields
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from pathlib import Path
from tempfile import mkdtemp

from gossipgroups.testing.connections import SimulatedConnections
from sims.engine.clock import Clock
from sims.engine.simulation import CLUSTER
from tests.support.releases import Release

_OWN_IMPORT = re.compile(r"^(\s*from )gossipgroups\b", re.MULTILINE)


@cache
def _load_package(commit):
    """Import a release's library under another name, and return that name. Only its imports are rewritten."""
    name = f"gossipgroups_{commit}"
    original = Release.from_git(commit).folder / "gossipgroups"
    folder = Path(mkdtemp(prefix=f"{name}-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    for source in original.rglob("*.py"):
        copy = folder / source.relative_to(original)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(_OWN_IMPORT.sub(rf"\1{name}", source.read_text("utf-8")), "utf-8")
    # An empty package, because the real `__init__` would also import the runtime.
    spec = ModuleSpec(name, None, is_package=True)
    spec.submodule_search_locations = [str(folder)]
    sys.modules[name] = module_from_spec(spec)
    return name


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
