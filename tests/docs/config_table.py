"""Generates the table and the lists of `Config` fields in docs/configuration.md, for `tests.samples`."""

import ast
import inspect
import re
from dataclasses import fields
from itertools import pairwise
from pathlib import Path

from gossipgroups import Config
from gossipgroups.settings.parsing import FOREVER
from tests.docs.wrapping import filled

PAGE = Path(__file__).parents[2] / "docs" / "configuration.md"
MARKER = "<!-- generated from config.py: python -m tests.samples -->\n"
PRESETS = ("lan", "local", "wan")
LINKS = {
    "busy_timeout": "#busy-processes",
    "connections": "networks.md#tcp",
    "doubt_timeout": "jobs.md#when-jobs-wait",
    "drain_timeout": "api.md#stop",
    "local_socket": "security.md#the-local-socket",
    "return_timeout": "calling.md#short-outages",
}
"""The sections that explain a field further."""
FOR_EXPERIMENTS = (
    "awareness_limit",
    "suspicion_max_factor",
    "fanout",
    "retransmit_multiplier",
    "settle_together",
    "repair_rate",
    "join_retry",
    "stall_tolerance",
)
"""The fields that no guide tells a user how to choose. The page only names them."""


def descriptions() -> dict[str, str]:
    """Return each field's docstring as one line. Python keeps these only in the source."""
    (definition,) = ast.parse(inspect.getsource(Config)).body
    return {
        field.target.id: " ".join(re.sub(r"-\n *", "-", docstring.value.value).split())
        for field, docstring in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(docstring, ast.Expr)
    }


def table(names: list[str]) -> str:
    """Return the presets' values in Markdown."""
    rows = [["field", *(f"`{preset}`" for preset in PRESETS)]]
    for name in names:
        values = (getattr(getattr(Config, preset)(), name) for preset in PRESETS)
        rows.append([f"`{name}`", *(FOREVER if value is None else f"{value:,g}" for value in values)])
    header, *lines = (f"| {' | '.join(row)} |\n" for row in rows)
    return "".join([header, f"|---|{'--:|' * len(PRESETS)}\n", *lines])


def meanings(names: list[str]) -> str:
    """Return a wrapped list in Markdown. Raises `KeyError` for a field without a docstring."""
    described, lines = descriptions(), []
    for name in names:
        label = f"[`{name}`]({LINKS[name]})" if name in LINKS else f"`{name}`"
        lines += filled(f"**{label}:** {described[name]}", "- ")
    return "".join(f"{line}\n" for line in lines)


def updated(page: str) -> str:
    """Return the page with the current table and lists."""
    before, after = re.split(r"^\| field \|.*\n(?:\|.*\n)+\n(?:[- ] .*\n)+", page, flags=re.M)
    between, marker, _ = after.partition(MARKER)
    for_users = [field.name for field in fields(Config) if field.name not in FOR_EXPERIMENTS]
    others = "\n".join(filled(", ".join(f"`{name}`" for name in FOR_EXPERIMENTS) + ".", ""))
    return f"{before}{table(for_users)}\n{meanings(for_users)}{between}{marker}{others}\n"
