"""Reads the signature, the text and the members of each public name from the source."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import griffe

from tests.docs.reference.outline import COORDINATOR, NOT_CONSTRUCTED, PAGES, WITHOUT_FIELDS, WITHOUT_MEMBERS

ROOT = Path(__file__).parents[3]
_KIND = griffe.ParameterKind
_LISTED = {path for page in PAGES for task in page.tasks for path in page.paths(task)}


@dataclass
class Entry:
    """A function, class, method or constant."""

    title: str
    source: griffe.Object
    sections: list[griffe.DocstringSection]
    signature: str = ""
    parameters: list[str] = field(default_factory=list)
    attributes: dict[str, str] = field(default_factory=dict)
    """The description of each attribute, which is empty if it has none."""
    methods: list[Entry] = field(default_factory=list)
    inherited: set[str] = field(default_factory=set)
    """The members that the entry of a base class describes."""
    base: str = ""
    """The nearest base class that has an entry, if it describes any attributes."""


@cache
def _package() -> griffe.Module:
    return griffe.load("gossipgroups", search_paths=[ROOT], allow_inspection=False)


def _resolved(found: griffe.Object | griffe.Alias) -> griffe.Object:
    """Return the object behind an alias. An override without a docstring stands for what it overrides."""
    source = found.final_target if found.is_alias else found
    if source.docstring is None and source.parent is not None and source.parent.is_class:
        for base in source.parent.mro():
            if source.name in base.members and base.members[source.name].docstring is not None:
                return base.members[source.name]
    return source


def find(path: str) -> griffe.Object:
    relative = path.partition(".")[2]
    return _resolved(_package()[relative]) if relative else _package()


def sections_of(source: griffe.Object) -> list[griffe.DocstringSection]:
    if source.docstring is None:
        return []
    return source.docstring.parse(
        "google", warnings=False, returns_multiple_items=False, returns_named_value=False
    )


def entry_of(path: str) -> Entry:
    source = find(path)
    name = path.rpartition(".")[2]
    if source.is_class:
        return _class_entry(path, source)
    if source.is_function:
        called_as = f"coordinator.{name}" if path.startswith(f"{COORDINATOR}.") else name
        return _function_entry(name, source, called_as)
    return Entry(name, source, sections_of(source))


def _function_entry(title: str, source: griffe.Function, called_as: str) -> Entry:
    parameters = _public_parameters(source.parameters)
    result = "" if source.returns is None or str(source.returns) == "None" else f" -> {source.returns}"
    decorators = " ".join(str(decorator.value) for decorator in source.decorators)
    if "contextmanager" in decorators:
        statement = "async with " if "async" in source.labels else "with "
        result = re.sub(r"(?:Async)?(?:Iterator|Generator)\[(.*)\]", r"\1", result).removesuffix(" -> None")
    else:
        statement = "await " if "async" in source.labels else ""
    signature = f"{statement}{called_as}({_parameter_list(parameters)}){result}"
    return Entry(title, source, sections_of(source), signature, [parameter.name for parameter in parameters])


def _class_entry(path: str, source: griffe.Class) -> Entry:
    name = source.name
    entry = Entry(name, source, sections_of(source))
    listed_bases = [base for base in source.mro() if any(name.endswith(f".{base.name}") for name in _LISTED)]
    entry.inherited = {key for base in listed_bases for key in base.all_members if not key.startswith("_")}
    if any(source.all_members[key].is_attribute for key in entry.inherited):
        entry.base = listed_bases[0].name
    members = {} if name in WITHOUT_MEMBERS else dict(_public_members(path, source, entry.inherited))
    attributes = {key: member for key, member in members.items() if member.is_attribute}
    if name not in WITHOUT_FIELDS:
        entry.attributes = {key: _description(source, key, member) for key, member in attributes.items()}

    is_error = any(cls.name == "GossipError" for cls in (source, *source.mro()))
    if not (is_error or name in NOT_CONSTRUCTED | WITHOUT_FIELDS):
        parameters = _public_parameters(source.parameters)
        if "NamedTuple" in map(str, source.bases):
            parameters = [griffe.Parameter(key, default=member.value) for key, member in attributes.items()]
        entry.signature = f"{name}({_parameter_list(parameters)})"
        entry.parameters = [parameter.name for parameter in parameters]

    for key, member in members.items():
        if member.is_function:
            entry.methods.append(_function_entry(f"{name}.{key}", member, f"{name}.{key}"))
    return entry


def _public_members(
    path: str, source: griffe.Class, described: set[str]
) -> Iterator[tuple[str, griffe.Object]]:
    """Yield the members, except for those that the outline lists or that are `described` elsewhere."""
    for name, found in source.all_members.items():
        member = _resolved(found)
        is_hidden = member.docstring is not None and ":meta private:" in member.docstring.value
        if not (name.startswith("_") or is_hidden or name in described or f"{path}.{name}" in _LISTED):
            yield name, member


def _description(source: griffe.Class, name: str, attribute: griffe.Object) -> str:
    for cls in (source, *source.mro()):
        for section in sections_of(cls):
            if section.kind is griffe.DocstringSectionKind.attributes:
                for item in section.value:
                    if item.name == name:
                        return item.description
    return attribute.docstring.value if attribute.docstring else ""


def _public_parameters(parameters: griffe.Parameters) -> list[griffe.Parameter]:
    return [
        parameter
        for parameter in parameters
        if parameter.name not in ("self", "cls") and not parameter.name.startswith("_")
    ]


def _parameter_list(parameters: list[griffe.Parameter]) -> str:
    """Return the parameters with their defaults. The annotations mostly name private aliases."""
    shown = []
    previous = None
    for parameter in parameters:
        if previous is _KIND.positional_only and parameter.kind is not previous:
            shown.append("/")
        if parameter.kind is _KIND.keyword_only and previous not in (
            _KIND.keyword_only,
            _KIND.var_positional,
        ):
            shown.append("*")
        if parameter.kind is _KIND.var_positional:
            shown.append(f"*{parameter.name}")
        elif parameter.kind is _KIND.var_keyword:
            shown.append(f"**{parameter.name}")
        elif parameter.default is None:
            shown.append(parameter.name)
        else:
            shown.append(f"{parameter.name}={_default_of(parameter)}")
        previous = parameter.kind
    return ", ".join(shown)


def _default_of(parameter: griffe.Parameter) -> str:
    """Return the default as it is written, but with the value of a constant in place of its name."""
    default = parameter.default
    if isinstance(default, griffe.ExprName) and default.name.isupper():
        default = find(default.canonical_path).value
    return str(default).replace("'", '"')


def gaps_of(entry: Entry) -> Iterator[str]:
    """Yield what the docstring of an entry, or of its methods, fails to describe or describes in vain."""
    if entry.source.docstring is None:
        yield f"{entry.title} has no docstring"
        return
    text = entry.source.docstring.value
    in_backticks = set(re.findall(r"\w+", " ".join(re.findall(r"`([^`]+)`", text))))
    listed = {griffe.DocstringSectionKind.parameters: set(), griffe.DocstringSectionKind.attributes: set()}
    for section in entry.sections:
        if section.kind in listed:
            listed[section.kind] |= {item.name.lstrip("*") for item in section.value}
    arguments, attributes = listed.values()

    described = in_backticks | arguments | {name for name, meaning in entry.attributes.items() if meaning}
    for name in dict.fromkeys([*entry.parameters, *entry.attributes]):
        if name not in described | entry.inherited:
            yield f"{entry.title} does not describe `{name}`"
    for name in sorted(arguments - set(entry.parameters) | attributes - set(entry.attributes)):
        yield f"{entry.title} describes `{name}`, which it does not have"
    for method in entry.methods:
        yield from gaps_of(method)
