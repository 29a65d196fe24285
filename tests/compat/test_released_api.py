"""Programs written to the released Python API must keep working.

griffe reads the source of each released commit and of this one, without importing either. It finds names
and base classes that were removed, and arguments that were removed, renamed, moved or made required. New
names, new optional arguments, other defaults and other internal base classes are allowed.

Released commits are extracted from git. If one is missing, the tests are skipped, or fail when
GOSSIPGROUPS_RELEASED=required.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from functools import cache
from pathlib import Path

import griffe
import pytest

from tests.support.releases import COMMITS, Release

ROOT = Path(__file__).parents[2]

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
    "gossipgroups.single_jobs.run_in_one",
    "gossipgroups.testing.rpc.call",
    "gossipgroups.testing.rpc.call_blocking",
    "gossipgroups.testing.strategies.PATIENT",
    "gossipgroups.testing.strategies.schedules",
    # Documented for custom scenarios in docs/internals/simulation.md.
    *(
        f"gossipgroups.protocol.groups.rules.{name}"
        for name in ("Create", "Delete", "Join", "Leave", "Update")
    ),
    "gossipgroups.protocol.registers.encode_capabilities",
    *(
        f"gossipgroups.testing.latency.{name}"
        for name in ("Constant", "Exponential", "LogNormal", "Recorded", "Uniform")
    ),
    "gossipgroups.testing.medium.Line",
    "gossipgroups.testing.medium.Medium",
    "gossipgroups.protocol.swim.parts.Part",  # the values of `omit=`
    "gossipgroups.testing.sweep.sweep_on",
    "sims.sweep.sweep_on",
)
"""Further public names."""
NODE = "gossipgroups.protocol.node.Node"
RELEASES_THAT_FREEZE_NODE = COMMITS[: COMMITS.index("9a24505c") + 1]
"""Simulation scripts may use the members that `Node` had up to 0.10.0. Later members are internal."""
INTERNAL = {
    "gossipgroups.BackgroundJob": ("__init__",),
    "gossipgroups.BlockingCoordinator": ("__init__", "polled_callbacks"),
    "gossipgroups.Coordinator": ("__init__", "publish", "ending", "end_streams"),
    "gossipgroups.EventStream": ("__init__", "offer"),
    "gossipgroups.Request": ("__init__",),
    "gossipgroups.testing.SimulatedNetwork": ("look_up", "directory", "entropy"),
    "gossipgroups.ViewStream": ("__init__",),
}
"""Methods of public classes that only the library itself calls."""


@cache
def load(root: Path) -> griffe.ModulesCollection:
    """Parse the packages under `root`."""
    loader = griffe.GriffeLoader(search_paths=[root], allow_inspection=False)
    for package in ("gossipgroups", "sims"):
        loader.load(package, try_relative_path=False)
    loader.resolve_aliases()
    return loader.modules_collection


def existing(source, paths):
    """Yield the paths that a release has, because earlier releases lack some."""
    for path in paths:
        try:
            source[path]
        except KeyError:
            continue
        yield path


def find_breakages(
    old: griffe.ModulesCollection, new: griffe.ModulesCollection, *, freezes_node: bool = True
) -> list[str]:
    """Return one line for each breaking change to the public names of `old`."""
    names = (NODE, *NAMES) if freezes_node else NAMES
    for owner in existing(old, INTERNAL):
        for method in old[owner].all_members.keys() & INTERNAL[owner]:
            old[owner].all_members[method].final_target.public = False
    # Collect the public names in one module, so that griffe compares nothing else.
    before, after = griffe.Module("before"), griffe.Module("after")
    exported = [
        f"{package}.{name}" for package in existing(old, PACKAGES) for name in old[package].exports or ()
    ]
    for path in (*exported, *existing(old, names)):
        before.members[path] = griffe.Alias(path, old[path], parent=before)
        before.members[path].public = True
        with suppress(KeyError):  # then griffe reports it as removed
            after.members[path] = griffe.Alias(path, new[path], parent=after)
    # griffe's own check of base classes counts internal ones too, and looks only one level up.
    ignored = (griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT, griffe.BreakageKind.CLASS_REMOVED_BASE)
    return [
        breakage.explain(griffe.ExplanationStyle.MARKDOWN)
        for breakage in griffe.find_breaking_changes(before, after)
        if breakage.kind not in ignored
    ] + [
        f"- `{path}`: *Base class was removed*: `{base}`"
        for path in after.members
        if old[path].is_class and new[path].is_class
        for base in sorted(public_bases(old[path], before) - public_bases(new[path], after))
    ]


def public_bases(cls: griffe.Class, public: griffe.Module) -> set[str]:
    """Return the base classes that programs can name in `isinstance` or `except`, at any level.

    These are the classes in `public`, and those of Python and of other libraries.
    """
    ancestors = {ancestor.canonical_path for ancestor in cls.mro()}
    named = {
        base if isinstance(base, str) else base.canonical_path
        for ancestor in (cls, *cls.mro())
        for base in ancestor.bases
    }
    foreign = {path for path in named if path.partition(".")[0] not in cls.modules_collection}
    return foreign | {path for path, member in public.members.items() if member.canonical_path in ancestors}


@pytest.fixture(scope="module")
def released() -> Path:
    """The source of the first release, which the tests of `find_breakages` copy and modify."""
    return Release.from_git(COMMITS[0]).folder


@pytest.mark.parametrize("commit", COMMITS)
def test_released_api_has_no_breaking_changes(commit):
    source = Release.from_git(commit).folder
    freezes_node = commit in RELEASES_THAT_FREEZE_NODE
    assert find_breakages(load(source), load(ROOT), freezes_node=freezes_node) == []


def test_all_listed_public_names_exist():
    listed = (*PACKAGES, *NAMES, NODE)
    assert tuple(existing(load(ROOT), listed)) == listed


def edited(source: Path, copy: Path, *edits: tuple[str, str, str]) -> Path:
    """Copy the source and apply `(file, old text, new text)` edits."""
    shutil.copytree(source, copy)
    for file, old, new in edits:
        path = copy / "gossipgroups" / file
        text = path.read_text("utf-8")
        assert old in text
        path.write_text(text.replace(old, new), "utf-8")
    return copy


def test_only_removal_of_public_base_classes_is_reported(released: Path, tmp_path: Path) -> None:
    changed = edited(
        released,
        tmp_path / "changed",
        ("doors/startable.py", "Startable", "Renamed"),
        ("blocking.py", "Startable", "Renamed"),
        ("errors.py", "class KeyNotHeld(GossipError)", "class KeyNotHeld(UnknownKey)"),
        ("errors.py", "class KeyInUse(GossipError)", "class KeyInUse(Exception)"),
        ("errors.py", "(GossipError, ValueError)", "(GossipError, TypeError)"),
    )
    assert sorted(find_breakages(load(released), load(changed))) == [
        "- `gossipgroups.InvalidValue`: *Base class was removed*: `ValueError`",
        "- `gossipgroups.KeyInUse`: *Base class was removed*: `gossipgroups.GossipError`",
    ]


def test_later_release_freezes_no_member_of_node(released, tmp_path):
    changed = edited(released, tmp_path / "changed", ("protocol/node.py", "def tick(", "def advance("))
    assert find_breakages(load(released), load(changed), freezes_node=False) == []


def test_breaking_changes_are_detected(released: Path, tmp_path: Path) -> None:
    changed = edited(
        released,
        tmp_path / "changed",
        ("__init__.py", '"KeyFile",', ""),
        ("__init__.py", "from gossipgroups.discovery.key_source import KeyFile", ""),
        ("config.py", "    fanout: int", "    fan_out: int"),
        ("coordinator.py", "def settle(self, group_id: Name | None = None)", "def settle(self)"),
        ("coordinator.py", "def get_groups(", "def groups("),
        ("coordinator.py", "def renew_lease(self)", "def renew_lease(self, seconds: float)"),
        ("coordinator.py", "def add_key(self, key: Key)", "def add_key(self, key: Key, use: bool = False)"),
        ("doors/door.py", "def stats(self)", "def stats(self, since: float)"),
        ("protocol/node.py", "def tick(self, now: float)", "def tick(self, time: float)"),
    )
    assert sorted(find_breakages(load(released), load(changed))) == [
        "- `Config.__init__(fanout)`: *Parameter was removed*",
        "- `Config.fanout`: *Public object was removed*",
        "- `Coordinator.get_groups`: *Public object was removed*",
        "- `Coordinator.renew_lease(seconds)`: *Parameter was added as required*",
        "- `Coordinator.settle(group_id)`: *Parameter was removed*",
        "- `Door.stats(since)`: *Parameter was added as required*",
        "- `Node.tick(now)`: *Parameter was removed*",
        "- `Node.tick(time)`: *Parameter was added as required*",
        "- `gossipgroups.KeyFile`: *Public object was removed*",
    ]
