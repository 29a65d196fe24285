"""The rooms: the pure ones touch no clock, chance, socket or thread, and imports point only downwards."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import gossipgroups

ROOT = Path(gossipgroups.__file__).parent
FORBIDDEN = {
    *(
        "asyncio",
        "concurrent",
        "importlib",
        "logging",
        "multiprocessing",
        "os",
        "random",
        "secrets",
        "select",
    ),
    *(
        "selectors",
        "signal",
        "socket",
        "socketserver",
        "ssl",
        "subprocess",
        "sys",
        "threading",
        "time",
        "trio",
    ),
}

LAYERS = [
    ["", "__main__", "cli", "tooz", "web"],
    ["single_jobs"],
    ["blocking", "coordinator", "ownership", "testing"],
    ["api", "diagnostics"],
    ["runtime"],
    ["formatting", "transport"],
    ["discovery"],
    ["plan", "protocol.node", "protocol.observer", "protocol.snapshot"],
    ["protocol.receiving"],
    ["protocol.contacts", "protocol.anti_entropy", "protocol.convergence"],
    ["protocol.batching", "protocol.gossip"],
    ["protocol.spanning", "protocol.state"],
    ["protocol.swim"],
    ["protocol.groups"],
    ["protocol.wire"],
    ["events", "protocol.registers"],
    [
        "config",
        "protocol.token_bucket",
        "protocol.clock",
        "protocol.stats",
        "testing.latency",
        "testing.medium",
    ],
    ["protocol", "protocol.ids", "protocol.keys", "protocol.status"],
    ["error_boundary"],
    ["errors", "green_threads", "logs"],
]
"""From the command line down to the foundations: a room imports from layers below, or its own folder. A new
file of `protocol` is a foundation until it has a place of its own."""

PURE_ROOMS = (
    *("config", "errors", "events", "plan", "protocol", "testing.latency", "testing.medium"),
    *(
        f"diagnostics.{name}"
        for name in ("cluster", "contacts", "findings", "machine", "questions", "running", "start")
    ),
)


def _name(path: Path) -> str:
    parts = ("gossipgroups", *path.relative_to(ROOT).with_suffix("").parts)
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {_name(path): path for path in sorted(ROOT.rglob("*.py"))}
PURE = [name for name in MODULES if name.removeprefix("gossipgroups.").startswith(PURE_ROOMS)]


def imports(source: str) -> set[str]:
    """Every module that a source imports, wherever it does; of `from a import b` both a and a.b."""
    found: set[str] = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                found |= {each.name for each in names}
            case ast.ImportFrom(str(module), names, 0):
                found |= {module, *(f"{module}.{each.name}" for each in names)}
            case ast.ImportFrom():
                raise AssertionError("a relative import")
            case ast.Call(ast.Name("__import__")) | ast.Attribute(attr="import_module"):
                found.add("importlib")
    return found


def _forbidden(source: str) -> set[str]:
    return {name.partition(".")[0] for name in imports(source)} & FORBIDDEN


def _layer(module: str) -> int | None:
    """The place among the layers of the innermost room that a module is in; 0 is the top."""
    places = {name: place for place, layer in enumerate(LAYERS) for name in layer}
    parts = module.split(".")[1:]
    rooms = [".".join(parts[:length]) for length in range(len(parts), 0, -1)] or [""]
    return next((places[room] for room in rooms if room in places), None)


@pytest.mark.parametrize("module", PURE)
def test_a_pure_room_touches_no_clock_chance_socket_or_thread(module: str) -> None:
    assert _forbidden(MODULES[module].read_text("utf-8")) == set()


@pytest.mark.parametrize("module", MODULES)
def test_every_room_has_its_layer_and_imports_only_from_below(module: str) -> None:
    mine = _layer(module)
    assert mine is not None, f"{module} is in no layer"
    folder = module if MODULES[module].name == "__init__.py" else module.rpartition(".")[0]
    if not folder.startswith("gossipgroups.protocol"):
        folder = ".".join(folder.split(".")[:2])
    for other in imports(MODULES[module].read_text("utf-8")):
        if other not in MODULES or other == module:
            continue
        same_folder = folder != "gossipgroups" and f"{other}.".startswith(f"{folder}.")
        assert other != "gossipgroups" or mine == 0, f"{module} imports the package as a whole"
        theirs = _layer(other)
        assert theirs is not None
        assert theirs > mine or (theirs == mine and (same_folder or mine == 0)), f"{module} imports {other}"


def test_no_room_imports_itself_by_a_detour() -> None:
    below = {
        name: {each for each in imports(path.read_text("utf-8")) if each in MODULES and each != name}
        for name, path in MODULES.items()
    }
    done: set[str] = set()

    def visit(name: str, above: tuple[str, ...]) -> None:
        assert name not in above, " imports ".join([*above, name])
        if name not in done:
            for each in sorted(below[name]):
                visit(each, (*above, name))
            done.add(name)

    for name in below:
        visit(name, ())


@pytest.mark.parametrize(
    "source",
    [
        "import trio",
        "import os.path",
        "from time import monotonic",
        "def f():\n    import random",
        "if False:\n    from concurrent.futures import Future",
        "x = __import__('socket')",
        "import importlib\nimportlib.import_module('os')",
    ],
)
def test_the_check_finds_what_is_forbidden(source: str) -> None:
    assert _forbidden(source)


def test_the_check_passes_what_is_allowed() -> None:
    assert not _forbidden(
        "import msgpack\nfrom gossipgroups.protocol.ids import Random\nfrom math import log"
    )
