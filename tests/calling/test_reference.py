"""docs/api-calling.md shows the current signature of every public name."""

import inspect
from pathlib import Path

import pytest

from gossipgroups import calling

PAGE = (Path(__file__).parents[2] / "docs" / "api-calling.md").read_text("utf-8")
FUNCTIONS = {name: getattr(calling, name) for name in calling.__all__ if name != "Connection"} | {
    "clients.call": calling.Clients.call,
    "clients.use": calling.Clients.use,
    "server.finish_conversations": calling.Server.finish_conversations,
    "server.in_lifespan": calling.Server.in_lifespan,
    "server.serve": calling.Server.serve,
    "server.update": calling.Server.update,
}


@pytest.mark.parametrize("name", FUNCTIONS)
def test_signature_is_documented(name):
    parameters = inspect.signature(FUNCTIONS[name]).parameters.values()
    shown = [each.replace(annotation=each.empty) for each in parameters if each.name != "self"]
    assert f"{name}{inspect.Signature(shown)}`" in PAGE
