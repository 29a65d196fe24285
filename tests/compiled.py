"""Compares the compiled protocol with its source: `tox -e compiled`.

For a given seed, the installed mypyc build must send the same datagrams at the same times as the source in
this tree. The scenarios cover packet loss, crashes, stalls, group changes and encryption.
"""

import pickle
import random
import subprocess
import sys
from copy import deepcopy
from pathlib import Path

from gossipgroups.config import Config
from gossipgroups.protocol import node
from gossipgroups.protocol.groups.rules import Leave
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import NodeInfo
from gossipgroups.protocol.status import Status
from gossipgroups.testing.medium import Line
from sims.engine import Simulation, address_of
from sims.measures.cluster import join_all, make_whole, start_nodes

ROOT = Path(__file__).parent.parent
SEEDS = range(4)
NODES = 48
KEYS = KeyRing([Key(bytes(range(32)))])
INSTALLED = f"import sys; sys.path.append({str(ROOT)!r}); from tests.compiled import report; report()"
"""Runs with -P, so that the package comes from the installation and the simulator from this tree."""


def trace(seed: int) -> str:
    """Return the trace hash of a cluster under mixed faults."""
    line = Line(loss=0.05, duplication=0.02, reordering=0.02)
    simulation = Simulation(seed, Config.lan(), line=line, keys=KEYS if seed % 2 else None)
    processes = start_nodes(simulation, NODES)
    join_all(simulation, processes, "all")
    make_whole(simulation)
    rng = random.Random(seed)
    for _ in range(4):
        crashed, stalled, leaver = (processes.pop(rng.randrange(1, len(processes))) for _ in range(3))
        simulation.crash(crashed, silent=rng.random() < 0.5)
        simulation.pause(stalled)
        simulation.submit(leaver, Leave("all", leaver.host))
        simulation.advance(5)
        simulation.resume(stalled)
        simulation.advance(5)
    return simulation.trace_hash


def report() -> None:
    """Print the protocol's location and trace hashes, and check that `NodeInfo` can be pickled and copied."""
    info = NodeInfo.of(NodeRegister(NodeId(bytes(range(8))), 0, Status.ALIVE, address_of(0), "node"))
    assert pickle.loads(pickle.dumps(info)) == deepcopy(info) == info  # noqa: S301  (our own bytes)
    print(node.__file__, *map(trace, SEEDS), sep="\n")


def main() -> None:
    """Exit with an error if the compiled and source traces differ."""
    if not node.__file__.endswith(".py"):
        sys.exit(f"{node.__file__} is not a source file: delete all *.so in this tree")
    command = [sys.executable, "-P", "-c", INSTALLED]
    found = subprocess.run(command, check=True, capture_output=True, text=True, cwd=ROOT)
    location, *traces = found.stdout.splitlines()
    if location.endswith(".py"):
        sys.exit(f"{location} is not compiled: install with HATCH_BUILD_HOOK_ENABLE_MYPYC=1")
    differing = [seed for seed, digest in zip(SEEDS, traces, strict=True) if digest != trace(seed)]
    if differing:
        sys.exit(f"compiled and source traces differ for seeds {differing}")
    print(f"{location} matches the source in {len(traces)} clusters of {NODES} nodes")


if __name__ == "__main__":
    main()
