"""Programs written to the last release's public API must keep working, unless `breaks.py` lists the change.

griffe reads the source of that release and of the checkout, without importing either. It finds names and base
classes that were removed, and arguments that were removed, renamed, moved or made required. New names, new
optional arguments, other defaults and other internal base classes are allowed.

The release is extracted from git. If it is missing, the tests are skipped, or fail when
GOSSIPGROUPS_RELEASED=required.
"""

import shutil
from contextlib import suppress
from functools import cache
from pathlib import Path

import griffe
import pytest

from tests.compat.breaks import BREAKS
from tests.compat.public import NAMES, PACKAGES
from tests.support.releases import LAST_RELEASE, Release

ROOT = Path(__file__).parents[2]

INTERNAL = {
    "gossipgroups.BackgroundJob": ("__init__",),
    "gossipgroups.BlockingCoordinator": ("__init__",),
    "gossipgroups.Coordinator": ("__init__", "publish", "ending", "end_streams"),
    "gossipgroups.EventStream": ("__init__", "offer"),
    "gossipgroups.plan.Plan": ("__init__",),
    "gossipgroups.Request": ("__init__",),
    "gossipgroups.ViewStream": ("__init__",),
}
"""Methods of public classes that only the library itself calls, besides those with `:meta private:`."""
PICKLING = ("__getstate__", "__reduce__", "__setstate__")


@cache
def load(root: Path) -> griffe.ModulesCollection:
    """Parse the packages under `root`."""
    loader = griffe.GriffeLoader(search_paths=[root], allow_inspection=False)
    for package in ("gossipgroups", "sims"):
        loader.load(package, try_relative_path=False)
    loader.resolve_aliases()
    return loader.modules_collection


def hide_internal_members(source, paths):
    """Mark the members of these names that the reference does not show."""
    for path in paths:
        for name, found in source[path].all_members.items():
            member = found.final_target if found.is_alias else found
            is_hidden = member.docstring is not None and ":meta private:" in member.docstring.value
            if is_hidden or name in (*PICKLING, *INTERNAL.get(path, ())):
                member.public = False


def find_breakages(old: griffe.ModulesCollection, new: griffe.ModulesCollection) -> list[str]:
    """Return one line for each breaking change to the public names of `old`."""
    paths = [*(f"{package}.{name}" for package in PACKAGES for name in old[package].exports), *NAMES]
    # griffe takes a function for the module of the same name that defines it.
    paths = [f"{path}.{old[path].name}" if old[path].is_module else path for path in paths]
    hide_internal_members(old, paths)
    # Collect the public names in one module, so that griffe compares nothing else.
    before, after = griffe.Module("before"), griffe.Module("after")
    for path in paths:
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
    if any(ancestor.type_parameters for ancestor in (cls, *cls.mro())):
        foreign.add("typing.Generic")  # Python adds it
    return foreign | {path for path, member in public.members.items() if member.canonical_path in ancestors}


@pytest.fixture(scope="module")
def released() -> Path:
    """The source of the last release."""
    return Release.from_git(LAST_RELEASE).folder


def test_only_the_listed_names_of_the_last_release_break(released):
    breakages = find_breakages(load(released), load(ROOT))
    listed = {name for each in BREAKS for name in each.names}
    assert {line.split("`")[1] for line in breakages} == listed, "\n".join(breakages)


def breakages_after(tmp_path: Path, *edits: tuple[str, str, str]) -> list[str]:
    """Compare the checkout with a copy that has these `(file, old text, new text)` edits."""
    for package in ("gossipgroups", "sims"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    for file, old, new in edits:
        path = tmp_path / "gossipgroups" / file
        text = path.read_text("utf-8")
        assert old in text
        path.write_text(text.replace(old, new), "utf-8")
    return sorted(find_breakages(load(ROOT), load(tmp_path)))


def test_only_removal_of_public_base_classes_is_reported(tmp_path: Path) -> None:
    assert breakages_after(
        tmp_path,
        ("api/lifecycle.py", "Lifecycle", "Renamed"),
        ("api/blocking.py", "Lifecycle", "Renamed"),
        ("errors.py", "class KeyNotHeld(GossipError)", "class KeyNotHeld(UnknownKey)"),
        ("errors.py", "class KeyInUse(GossipError)", "class KeyInUse(Exception)"),
        ("errors.py", "class InvalidValue(GossipError, ValueError)", "class InvalidValue(GossipError)"),
    ) == [
        "- `gossipgroups.InvalidValue`: *Base class was removed*: `ValueError`",
        "- `gossipgroups.KeyInUse`: *Base class was removed*: `gossipgroups.GossipError`",
    ]


def test_only_changes_to_public_members_are_reported(tmp_path: Path) -> None:
    assert breakages_after(
        tmp_path,
        ("__init__.py", '"KeyFile",', ""),
        ("__init__.py", "KeyFile", "RenamedFile"),
        ("config.py", "    fanout: int", "    fan_out: int"),
        ("api/coordinator.py", "def settle(self, group_id: Name | None = None)", "def settle(self)"),
        ("api/coordinator.py", "def get_groups(", "def groups("),
        (
            "api/coordinator.py",
            "def add_key(self, key: Key)",
            "def add_key(self, key: Key, use: bool = False)",
        ),
        ("api/base.py", "def stats(self)", "def stats(self, since: float)"),
        ("protocol/node.py", "self.state: State", "self.tables: State"),
        ("protocol/node.py", "def tick(", "def advance("),
        ("testing/node_network.py", "async def bind(", "async def open("),
    ) == [
        "- `Config.__init__(fanout)`: *Parameter was removed*",
        "- `Config.fanout`: *Public object was removed*",
        "- `Coordinator.get_groups`: *Public object was removed*",
        "- `Coordinator.settle(group_id)`: *Parameter was removed*",
        "- `CoordinatorBase.stats(since)`: *Parameter was added as required*",
        "- `gossipgroups.KeyFile`: *Public object was removed*",
        "- `gossipgroups.protocol.node.Node.state`: *Public object was removed*",
    ]
