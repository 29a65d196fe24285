"""The two API pages match the public API: no name, argument, field or default is missing or stale.

`test_pages.py` runs the page's Python examples.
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

import gossipgroups
from gossipgroups import BlockingCoordinator, Config, Coordinator, GossipError, KeyFile, testing, web
from gossipgroups.discovery.url import GossipUrl
from gossipgroups.events import Reason
from gossipgroups.testing import Line, SimulatedNetwork, Step
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.strategies import schedules

DOCS = Path(__file__).parents[2] / "docs"
DOCUMENT = "".join(
    (DOCS / name).read_text("utf-8").partition("## Hosts and addresses")[0]  # the rest describes no names
    for name in ("api-testing.md", "api.md")
)

PUBLIC = {name: getattr(module, name) for module in (gossipgroups, testing, web) for name in module.__all__}
CLASSES = {name: cls for name, cls in PUBLIC.items() if inspect.isclass(cls)}
ERRORS = {name: cls for name, cls in CLASSES.items() if issubclass(cls, GossipError)}
NOT_CONSTRUCTED = {"BlockingCoordinator", "Coordinator", "Latency", "Request", "Status"}
NOT_CONSTRUCTED |= {"BackgroundJob", "BlockingEventStream", "EventStream", "Membership", "ViewStream"}
"""Classes that applications never instantiate directly."""
WITH_TABLE = {"Config": Config, "Line": Line}
"""Classes whose fields are documented in a table instead of a signature (`Config` in configuration.md)."""
INTERNAL = {
    "BlockingCoordinator": {"polled_callbacks"},
    "CoordinatorCollector": {"collect", "describe"},
    "NodeInfo": {"of"},
    "Request": {"close", "send", "throw"},
    "SimulatedNetwork": {"open_to_strangers", "bind", "look_up", "look_up_service", "directory", "neighbours"}
    | {"address_finder", "connections", "random_source", "entropy", "spawn", "wall_time", "chance"},
    # Documented once, under `Step`.
    **{step.__name__: {"take"} for step in Step.__subclasses__()},
    # Documented once, under `Latency`.
    **{name: {"draw"} for name in ("Constant", "Exponential", "LogNormal", "Recorded", "Uniform")},
}
"""Undocumented members of public classes, used only by the library."""
OBJECTS = {
    "BackgroundJob": "job",
    "BlockingCoordinator": "coordinator",
    "BlockingEventStream": "stream",
    "EventStream": "stream",
    "KeyFile": "file",
    "KeyRing": "ring",
    "SimulatedNetwork": "network",
    "ViewStream": "views",
}
"""The page's variable name for instances of a class, if not the lower-case class name."""
OTHER_WORDS = {
    *("asyncio", "gossipgroups", "inf", "os", "random", "Random", "testing", "trio", "urandom", "web"),
    *("default", "env", "host", "lan", "local", "NAME", "no", "port", "wan", "yes"),  # in values
    *("get_", "unwatch_"),  # name prefixes
    *("Any", "ShardKey", "State"),  # type parameters of `Target`
    "wait",  # only in trio
    *("__cause__", "CancelledError", "create_task", "gather", "TaskGroup"),
    *("add_signal_handler", "loop", "threading"),
    *("app", "mount"),  # from Starlette
    *("max_examples", "report_multiple_bugs", "settings", "target"),  # from hypothesis
    *("PATIENT", "schedules", "strategies"),
    *inspect.signature(schedules).parameters,
    *(name for name in vars(Cluster) if not name.startswith("_")),
    *("duplicated", "lost", "reordered"),  # keys of `SimulatedNetwork.tally`
}
"""Other identifiers allowed in the page's code spans."""


# Introspection of the code.


class Call(NamedTuple):
    """A function, method or constructor."""

    name: str
    arguments: frozenset[str]
    shown: str
    """The documented form: `await coordinator.settle(group_id=None) -> bool`."""


class Default(str):
    """A default value that prints verbatim in a signature."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature without `self` or parameter annotations."""
    found = inspect.signature(function)
    constants = {"Config.lan()": Config.lan(), "Line()": Line()}
    arguments = []
    for argument in found.parameters.values():
        default = next(
            (Default(text) for text, value in constants.items() if value == argument.default),
            argument.default,
        )
        if isinstance(argument.default, str):
            default = Default(json.dumps(argument.default))
        if repr(argument.default) == "<factory>":  # of a dataclass
            default = Default("{}")
        if argument.name != "self" and not argument.name.startswith("_"):
            arguments.append(argument.replace(annotation=argument.empty, default=default))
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
    """Return the public class and instance members."""
    examples = {"KeyFile": KeyFile("a"), "SimulatedNetwork": SimulatedNetwork()}
    found = set(vars(examples[name])) if name in examples else set()
    for base in CLASSES[name].__mro__:
        if base.__module__.startswith("gossipgroups"):
            found |= set(vars(base)) | set(vars(base).get("__annotations__", ()))
    return {member for member in found if not member.startswith("_")} - INTERNAL.get(name, set())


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
    """Yield every call that must be documented. Shared methods use their blocking signature."""
    for name, value in PUBLIC.items():
        if inspect.isfunction(value) or (
            name in CLASSES and name not in {*NOT_CONSTRUCTED, *WITH_TABLE, *ERRORS}
        ):
            yield call_of(name, value)
    for name in CLASSES.keys() - ERRORS.keys():
        shared = members_of("BlockingCoordinator") if name == "Coordinator" else set()
        yield from (call for method, call in methods_of(name).items() if method not in shared)


def attributes() -> Iterator[str]:
    """Yield every attribute that must be documented, except for constructor arguments."""
    for name in CLASSES.keys() - ERRORS.keys() - {"Address"}:
        if not is_dataclass(CLASSES[name]):
            for member in members_of(name) - methods_of(name).keys():
                # Enum members are accessed on the class.
                yield f"{name if member.isupper() else OBJECTS.get(name, name.lower())}.{member}"


def attributes_of_error(name: str) -> list[str]:
    """Instantiate an error and return its attribute names."""
    examples = {"int": 1, "float": 1.0, "tuple[str, ...]": ("a",)}
    arguments = list(inspect.signature(ERRORS[name].__init__).parameters.values())[1:]
    types = [argument.annotation for argument in arguments if argument.kind is argument.POSITIONAL_OR_KEYWORD]
    error = ERRORS[name](*(examples.get(kind, "a") for kind in types))
    return [attribute for attribute in vars(error) if not attribute.startswith("_")]


CALLS = {call.shown: call for call in calls()}


# Parsing of the page.


def code_of(text: str) -> list[str]:
    """Return the inline code spans, and the signatures in `text` blocks."""
    blocks = re.findall(r"^```text\n(.*?)\n```$", text, re.M | re.S)
    signatures = [re.sub(r"\s+", " ", code) for block in blocks for code in re.split(r"\n(?=\S)", block)]
    prose = re.sub(r"^```.*?^```$", "", text, flags=re.M | re.S)
    return signatures + [code.replace("\\|", "|") for code in re.findall(r"`([^`]+)`", prose)]


def names_in(code: str) -> set[str]:
    return set(re.findall(r"[A-Za-z_]\w*", re.sub(r'"[^"]*"', "", code)))


def table_of(heading: str) -> dict[str, str]:
    """Map the names in the first column of a section's tables to the second column."""
    section = re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#|\Z)", DOCUMENT, re.M | re.S)
    assert section, f"the API reference has no heading {heading!r}"
    rows = [re.split(r" *\| *", line)[1:] for line in section[1].splitlines() if line.startswith("| `")]
    return {name.strip('"'): row[1] for row in rows for name in re.findall(r"`([^`(]+)`", row[0])}


CODE = code_of(DOCUMENT)


# Comparison.


def check_none(names: Iterable[str], what: str) -> None:
    found = sorted(names)
    assert not found, "\n  ".join([f"{what}:", *found])


def test_public_names_are_documented() -> None:
    check_none(PUBLIC.keys() - set().union(*map(names_in, CODE)), "the API reference lacks names")


def test_documented_signatures_match_the_code() -> None:
    check_none(CALLS.keys() - set(CODE), "the API reference has missing or outdated signatures")


def test_attributes_are_documented() -> None:
    check_none(set(attributes()) - set(CODE), "the API reference lacks attributes")


def test_arguments_are_explained_beside_their_signature() -> None:
    missing = set()
    for section in re.split(r"^(?=## )", DOCUMENT, flags=re.M):
        code = set(code_of(section))
        explained = set().union(*map(names_in, code - CALLS.keys()))
        for shown in code & CALLS.keys():
            missing |= {f"{argument} of {shown}" for argument in CALLS[shown].arguments - explained}
    check_none(missing, "the API reference does not explain")


def test_line_fields_and_defaults_are_documented() -> None:
    assert table_of("Line") == {field.name: str(field.default) for field in fields(Line)}


def test_errors_and_their_attributes_are_documented() -> None:
    shown = {name: re.findall(r"`(\w+)`", cell) for name, cell in table_of("Errors").items()}
    assert shown == {name: attributes_of_error(name) for name in ERRORS if name != "GossipError"}


def test_leave_reasons_are_documented() -> None:
    assert set(table_of("Leave reasons")) == set(get_args(Reason))


def test_url_options_are_documented() -> None:
    assert set(table_of("URL")) == {field.name for field in fields(GossipUrl)} - {
        "seeds",
        "cluster",
        "overrides",
        "options",
        "redacted",
    }


def test_stats_keys_are_documented() -> None:
    assert set(table_of("stats")) == set(gossipgroups.get_coordinator("gossip://", "a").stats())


def test_blocking_signatures_mirror_trio_signatures() -> None:
    """The page shows the blocking signatures. Its section on trio relies on this rule for the others."""
    assert members_of("Coordinator") <= members_of("BlockingCoordinator")
    for name in methods_of("Coordinator").keys() - {"events"}:
        method = getattr(Coordinator, name)
        expected = signature_of(method)
        if inspect.iscoroutinefunction(method) or name.startswith("get_"):
            expected = expected.replace(return_annotation=f"Request[{expected.return_annotation}]")
        arguments = [argument for argument in expected.parameters.values() if argument.name != "wait"]
        assert signature_of(getattr(BlockingCoordinator, name)) == expected.replace(parameters=arguments), (
            name
        )


def test_page_has_no_stale_names() -> None:
    arguments = {"but": {field.name for name in WITH_TABLE for field in fields(WITH_TABLE[name])}}
    arguments |= {name: {field.name for field in fields(WITH_TABLE[name])} for name in WITH_TABLE}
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
        stale |= {f"{name} in {code}" for name in names_in(code) - known}
        for function, inside in re.findall(r"(\w+)\(([^()]*)\)", code):
            unknown = names_in(inside) - arguments.get(function, known) - {"False", "None", "True"}
            stale |= {f"{name} in {code}" for name in unknown}
        for owner, member in re.findall(r"(\w+)\.(\w+)", code):
            if owner in CLASSES and member not in members_of(owner):
                stale.add(code)
    check_none(stale, "the API reference mentions unknown names")


def test_schedules_arguments_are_documented() -> None:
    (line,) = re.findall(r"`schedules\((.*)\)` is a hypothesis strategy", DOCUMENT)
    names = [argument.partition("=")[0] for argument in line.split(", ") if argument != "*"]
    assert names == list(inspect.signature(schedules).parameters)
