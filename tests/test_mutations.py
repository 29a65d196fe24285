"""The mutations and the ablation still apply to the library's source.

Most of them run only in `tox -e harness`, so an edit of the library would otherwise outdate them unnoticed.
"""

import ast
import inspect
from importlib import import_module
from pathlib import Path

import pytest

from sims.experiments.ablation.mechanisms import MECHANISMS
from sims.experiments.ablation.stubs import find_target
from tests.jobs.rules.mutation import mutated_source

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[1]
UNKNOWN = object()
"""The value of an expression that needs a local variable."""


def find_mutating_files():
    paths = (path for path in (ROOT / "tests").rglob("*.py") if path != Path(__file__))
    return sorted(path for path in paths if "mutation import mutate" in path.read_text("utf-8"))


def find_mutations(source, names):
    """Yield the function, the fragment and the replacement from each call of `mutate` and each table."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(ast.Name("mutate"), [_, *arguments]) if len(arguments) == 3:
                function, old, new = (evaluate(argument, names) for argument in arguments)
                assert UNKNOWN not in (function, old), (
                    f"line {node.lineno}: name the function and the fragment"
                )
                yield function, old, old if new is UNKNOWN else new
            case ast.Tuple([*_, ast.Name() | ast.Attribute() as name, old, new]):
                function = evaluate(name, names)
                if inspect.isfunction(function) and not function.__module__.startswith("tests."):
                    row = function, evaluate(old, names), evaluate(new, names)
                    if all(isinstance(text, str) for text in row[1:]):
                        yield row


def evaluate(expression, names):
    try:
        return eval(ast.unparse(expression), names)  # noqa: S307
    except NameError:
        return UNKNOWN


def check_mutations(source, names):
    mutations = list(find_mutations(source, names))
    assert mutations, "a table's rows must end with the function, the fragment and the replacement"
    for function, old, new in mutations:
        compile(mutated_source(function, old, new), function.__qualname__, "exec")


def test_every_mutation_still_applies():
    paths = find_mutating_files()
    assert paths
    for path in paths:
        module = import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        check_mutations(path.read_text("utf-8"), vars(module))


@pytest.mark.parametrize(
    ("source", "error", "message"),
    [
        ("RULES = {'rule': ('case', stubs.find_target, 'no such code', '')}", AssertionError, "once"),
        ("mutate(patch, stubs.find_target, 'no such code', local)", AssertionError, "once"),
        ("mutate(patch, stubs.renamed, 'return', '')", AttributeError, "renamed"),
        ("mutate(patch, stubs.find_target, local, '')", AssertionError, "name the function"),
        ("mutate(patch, stubs.find_target, 'return owner', 'return if')", SyntaxError, "invalid syntax"),
        ("mutate(patch, *row)", AssertionError, "rows must end"),
    ],
)
def test_outdated_or_hidden_mutation_is_reported(source, error, message):
    with pytest.raises(error, match=message):
        check_mutations(source, {"stubs": inspect.getmodule(find_target)})


@pytest.mark.parametrize("name", MECHANISMS)
def test_target_of_the_ablation_exists(name):
    owner, function = find_target(MECHANISMS[name].target)
    assert function in vars(owner)
