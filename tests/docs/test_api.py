"""docs/api.md has the whole public API, as it is in the code.

A name, argument, field or default fails a test if it is missing there, or if it is there and not in the code.
The test names it. `test_documents.py` runs the Python blocks of the page.
"""

from __future__ import annotations

import builtins
import inspect
import json
import keyword
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest

import gossipgroups
from gossipgroups import BlockingCoordinator, Config, Coordinator, GossipError, KeyFile, testing, web
from gossipgroups.discovery.url import GossipUrl
from gossipgroups.events import Reason
from gossipgroups.testing import Line, SimulatedNetwork, Step
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.strategies import schedules

DOCUMENT = (Path(__file__).parents[2] / "docs" / "api.md").read_text("utf-8")

PUBLIC = {name: getattr(module, name) for module in (gossipgroups, testing, web) for name in module.__all__}
CLASSES = {name: each for name, each in PUBLIC.items() if inspect.isclass(each)}
ERRORS = {name: each for name, each in CLASSES.items() if issubclass(each, GossipError)}
NOT_CONSTRUCTED = {"BlockingCoordinator", "Coordinator", "Latency", "Request", "Status"}
NOT_CONSTRUCTED |= {"BlockingEventStream", "EventStream"}
"""Classes of which programs make no objects by themselves."""
WITH_TABLE = {"Config": Config, "Line": Line}
"""Classes with too many fields for a signature. The page has a table of them."""
INTERNAL = {
    "BlockingCoordinator": {"polled_callbacks"},
    "CoordinatorCollector": {"collect", "describe"},
    "NodeInfo": {"of"},
    "SimulatedNetwork": {"open_to_strangers", "bind", "look_up", "look_up_service", "directory", "neighbours"}
    | {"address_finder", "connections", "chance", "entropy", "spawn"},
    # They follow `Step`, which is on the page.
    **{each.__name__: {"take"} for each in Step.__subclasses__()},
    # They follow the protocol `Latency`, which is on the page.
    **{name: {"draw"} for name in ("Constant", "Exponential", "LogNormal", "Recorded", "Uniform")},
}
"""Members of public classes that are not on the page, as only the library uses them."""
OBJECTS = {
    "BlockingCoordinator": "coordinator",
    "BlockingEventStream": "stream",
    "EventStream": "stream",
    "KeyFile": "file",
    "KeyRing": "ring",
    "SimulatedNetwork": "network",
}
"""What the page calls an object of a class, if not by the name of the class in lower case."""
OTHER_WORDS = {
    *("asyncio", "gossipgroups", "inf", "os", "random", "Random", "testing", "trio", "urandom", "web"),
    *("default", "env", "host", "lan", "local", "NAME", "no", "port", "wan", "yes"),  # in values
    *("get_", "unwatch_"),  # the beginning of several names
    "__cause__",
    *("max_examples", "settings"),  # of hypothesis
    *("PATIENT", "schedules", "strategies"),
    *inspect.signature(schedules).parameters,
    *(name for name in vars(Cluster) if not name.startswith("_")),
    *("duplicated", "lost", "reordered"),  # keys of `SimulatedNetwork.tally`
}
"""Words in the code on the page that name nothing of this library."""


# What the code has.


class Call(NamedTuple):
    """A function, method or constructor."""

    name: str
    arguments: frozenset[str]
    shown: str
    """How the page shows it: `await coordinator.settle(group_id=None) -> bool`."""


class Default(str):
    """The default of an argument, as a signature shows it."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """The signature without `self`, and without the types of arguments."""
    found = inspect.signature(function)
    constants = {"Config.lan()": Config.lan(), "Line()": Line()}
    arguments = []
    for each in found.parameters.values():
        default = next(
            (Default(text) for text, value in constants.items() if value == each.default), each.default
        )
        if isinstance(each.default, str):
            default = Default(json.dumps(each.default))
        if each.name != "self":
            arguments.append(each.replace(annotation=each.empty, default=default))
    return found.replace(parameters=arguments)


def call_of(path: str, function: Callable[..., Any], owner: str = "") -> Call:
    signature = signature_of(function)
    shown = f"{path}{signature.replace(return_annotation=signature.empty)}"
    if inspect.iscoroutinefunction(function):
        shown = f"await {shown}"
    is_context_manager = inspect.isasyncgenfunction(inspect.unwrap(function))
    result = signature.return_annotation
    if not (inspect.isclass(function) or is_context_manager or result == "None"):
        shown += f" -> {result.replace('Self', owner)}"
    return Call(path.rpartition(".")[2], frozenset(signature.parameters), shown)


def members_of(name: str) -> set[str]:
    """The public members of a class and of its objects."""
    examples = {"KeyFile": KeyFile("a"), "SimulatedNetwork": SimulatedNetwork()}
    found = set(vars(examples[name])) if name in examples else set()
    for base in CLASSES[name].__mro__:
        if base.__module__.startswith("gossipgroups"):
            found |= set(vars(base)) | set(vars(base).get("__annotations__", ()))
    return {each for each in found if not each.startswith("_")} - INTERNAL.get(name, set())


def methods_of(name: str) -> dict[str, Call]:
    found = {}
    for member in sorted(members_of(name)):
        static = inspect.getattr_static(CLASSES[name], member, None)
        if isinstance(static, classmethod):
            found[member] = call_of(f"{name}.{member}", getattr(CLASSES[name], member), name)
        elif inspect.isfunction(static):
            found[member] = call_of(f"{OBJECTS.get(name, name.lower())}.{member}", static, name)
    return found


def calls() -> Iterator[Call]:
    """All calls that the page shows. It shows what both coordinators have as that of a `Coordinator`."""
    for name, each in PUBLIC.items():
        if inspect.isfunction(each) or (
            name in CLASSES and name not in {*NOT_CONSTRUCTED, *WITH_TABLE, *ERRORS}
        ):
            yield call_of(name, each)
    for name in CLASSES.keys() - ERRORS.keys():
        shared = members_of("Coordinator") if name == "BlockingCoordinator" else set()
        yield from (call for method, call in methods_of(name).items() if method not in shared)


def attributes() -> Iterator[str]:
    """All attributes that the page shows, but for those that are arguments of a constructor, too."""
    for name in CLASSES.keys() - ERRORS.keys() - {"Address"}:
        if not is_dataclass(CLASSES[name]):
            for each in members_of(name) - methods_of(name).keys():
                # The members of an enumeration are those of the class.
                yield f"{name if each.isupper() else OBJECTS.get(name, name.lower())}.{each}"


def attributes_of_error(name: str) -> list[str]:
    """Makes such an error, and returns its attributes."""
    examples = {"int": 1, "float": 1.0, "tuple[str, ...]": ("a",)}
    arguments = list(inspect.signature(ERRORS[name].__init__).parameters.values())[1:]
    types = [each.annotation for each in arguments if each.kind is each.POSITIONAL_OR_KEYWORD]
    return list(vars(ERRORS[name](*(examples.get(each, "a") for each in types))))


CALLS = {call.shown: call for call in calls()}


# What the page has.


def code_of(text: str) -> list[str]:
    """The inline code of a text, and each signature of its `text` blocks."""
    blocks = re.findall(r"^```text\n(.*?)\n```$", text, re.M | re.S)
    signatures = [re.sub(r"\s+", " ", each) for block in blocks for each in re.split(r"\n(?=\S)", block)]
    prose = re.sub(r"^```.*?^```$", "", text, flags=re.M | re.S)
    return signatures + [each.replace("\\|", "|") for each in re.findall(r"`([^`]+)`", prose)]


def names_in(code: str) -> set[str]:
    return set(re.findall(r"[A-Za-z_]\w*", re.sub(r'"[^"]*"', "", code)))


def table_of(heading: str) -> dict[str, str]:
    """The second cells of the tables below a heading, by the names in the first ones."""
    section = re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#|\Z)", DOCUMENT, re.M | re.S)
    assert section, f"docs/api.md has no heading {heading!r}"
    rows = [re.split(r" *\| *", line)[1:] for line in section[1].splitlines() if line.startswith("| `")]
    return {name.strip('"'): row[1] for row in rows for name in re.findall(r"`([^`(]+)`", row[0])}


CODE = code_of(DOCUMENT)


# They agree.


def check_none(names: Iterable[str], what: str) -> None:
    found = sorted(names)
    assert not found, "\n  ".join([f"{what}:", *found])


def test_all_names_are_there() -> None:
    check_none(PUBLIC.keys() - set().union(*map(names_in, CODE)), "docs/api.md lacks names")


def test_all_calls_are_there_with_their_arguments_and_defaults() -> None:
    check_none(CALLS.keys() - set(CODE), "docs/api.md lacks calls, or has others in their place")


def test_all_attributes_are_there() -> None:
    check_none(set(attributes()) - set(CODE), "docs/api.md lacks attributes")


def test_arguments_are_explained_in_the_section_of_their_call() -> None:
    missing = set()
    for section in re.split(r"^(?=## )", DOCUMENT, flags=re.M):
        code = set(code_of(section))
        explained = set().union(*map(names_in, code - CALLS.keys()))
        for shown in code & CALLS.keys():
            missing |= {f"{each} of {shown}" for each in CALLS[shown].arguments - explained}
    check_none(missing, "docs/api.md does not explain")


@pytest.mark.parametrize("name", sorted(WITH_TABLE))
def test_fields_are_there_with_their_defaults(name: str) -> None:
    assert table_of(name) == {each.name: str(each.default) for each in fields(WITH_TABLE[name])}


def test_errors_are_there_with_their_attributes() -> None:
    shown = {name: re.findall(r"`(\w+)`", cell) for name, cell in table_of("Errors").items()}
    assert shown == {name: attributes_of_error(name) for name in ERRORS if name != "GossipError"}


def test_reasons_of_a_leave_are_there() -> None:
    assert set(table_of("Reasons of a leave")) == set(get_args(Reason))


def test_options_of_a_url_are_there() -> None:
    assert set(table_of("URL")) == {each.name for each in fields(GossipUrl)} - {"seeds", "cluster", "options"}


def test_counters_are_there() -> None:
    assert set(table_of("stats")) == set(gossipgroups.get_coordinator("gossip://", "a").stats())


def test_the_two_apis_differ_as_the_page_says() -> None:
    """A `BlockingCoordinator` returns a `Request` for what is awaited and for `get_…`, without `wait`."""
    assert members_of("Coordinator") <= members_of("BlockingCoordinator")
    for name in methods_of("Coordinator").keys() - {"events"}:
        method = getattr(Coordinator, name)
        expected = signature_of(method)
        if inspect.iscoroutinefunction(method) or name.startswith("get_"):
            expected = expected.replace(return_annotation=f"Request[{expected.return_annotation}]")
        arguments = [each for each in expected.parameters.values() if each.name != "wait"]
        assert signature_of(getattr(BlockingCoordinator, name)) == expected.replace(parameters=arguments), (
            name
        )


def test_nothing_is_there_that_does_not_exist() -> None:
    arguments = {"but": {each.name for name in WITH_TABLE for each in fields(WITH_TABLE[name])}}
    arguments |= {name: {each.name for each in fields(WITH_TABLE[name])} for name in WITH_TABLE}
    for call in CALLS.values():
        arguments.setdefault(call.name, set()).update(call.arguments)
    known = set(PUBLIC).union(
        *arguments.values(),
        *map(members_of, CLASSES),
        *map(attributes_of_error, ERRORS),
        *(table_of("URL"), table_of("stats"), OBJECTS.values(), map(str.lower, CLASSES)),
        *(dir(builtins), keyword.kwlist, OTHER_WORDS),
    )

    stale = set()
    for code in set(CODE) - CALLS.keys():
        if "://" in code:
            continue
        stale |= {f"{each} in {code}" for each in names_in(code) - known}
        for function, inside in re.findall(r"(\w+)\(([^()]*)\)", code):
            unknown = names_in(inside) - arguments.get(function, known) - {"False", "None", "True"}
            stale |= {f"{each} in {code}" for each in unknown}
        for owner, member in re.findall(r"(\w+)\.(\w+)", code):
            if owner in CLASSES and member not in members_of(owner):
                stale.add(code)
    check_none(stale, "docs/api.md names what does not exist")


def test_the_arguments_of_schedules_are_there() -> None:
    (line,) = re.findall(r"`schedules\((.*)\)` is a hypothesis strategy", DOCUMENT)
    names = [each.partition("=")[0] for each in line.split(", ") if each != "*"]
    assert names == list(inspect.signature(schedules).parameters)
