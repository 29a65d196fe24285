"""Replaces functions wherever other code has saved a reference to them."""

import gc
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, compress
from operator import call, is_, is_not
from types import BuiltinFunctionType, CellType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any

_UNPATCHED = ("_thread.", "_queue.", "trio.", "gossipgroups.testing.threads.", "gossipgroups.testing.clocks.")
"""The packages that need the originals. The import system and `green_threads.native` use `_thread`."""

Place = tuple[Callable[[], Any], Callable[[Any], object]]
"""The getter and the setter of a variable."""


def replace_globals(replacements: Mapping[int, object], skipped: Collection[str] = ()) -> set[str]:
    """Replace values by id in every module, which also covers `from time import sleep` and other aliases.

    Return the names of the modules that had none.
    """
    ids, unchanged = set(replacements), set()
    for module_name, module in sys.modules.copy().items():
        if module_name not in skipped and issubclass(type(module), ModuleType):
            names = ModuleType.__getattribute__(module, "__dict__")  # without loading a lazy module
            if ids.isdisjoint(map(id, list(names.values()))) or f"{module_name}.".startswith(_UNPATCHED):
                unchanged.add(module_name)
            else:
                names.update({name: replacements[id(names[name])] for name in _names_of(names, ids)})
    return unchanged


class SavedReferences:
    """The default arguments, closures and attributes that hold certain built-in functions or class methods.

    `functions` has the replacements by id. `methods` has classes and names, and `replace_method` returns the
    replacement of such a bound method.
    """

    def __init__(
        self,
        functions: Mapping[int, Any],
        methods: Collection[tuple[type, str]],
        replace_method: Callable[[Any], object],
    ) -> None:
        self._functions, self._methods, self._replace_method = functions, methods, replace_method
        self._places: list[Place] = []
        self._marker: list[None] = []
        """Created after the last use. While it is in a young generation, all newer objects are too."""

    @contextmanager
    def replaced(self) -> Iterator[None]:
        """Replace the references during a block."""
        self._search()
        changes = []
        for read, write in self._places:
            with suppress(AttributeError, LookupError, ValueError):  # it is deleted or read-only
                if (new := self._replacement(old := read())) is not old:
                    write(new)
                    changes.append((read, write, old, new))
        try:
            yield
        finally:
            for read, write, old, new in changes:
                with suppress(AttributeError, LookupError, ValueError):
                    if read() is new:
                        write(old)
            # This leaves few young objects, and delays the collection that ages the marker.
            gc.collect(1)
            self._marker = []

    def _replacement(self, value: Any) -> Any:
        if type(value) is tuple:  # default arguments
            new = tuple(item if type(item) is tuple else self._replacement(item) for item in value)
            return value if list(map(id, new)) == list(map(id, value)) else new
        return (
            self._replace_method(value) if self._is_method(value) else self._functions.get(id(value), value)
        )

    def _is_method(self, value: Any) -> bool:
        return type(value) is BuiltinFunctionType and any(
            value.__name__ == name and isinstance(value.__self__, type) and issubclass(value.__self__, owner)
            for owner, name in self._methods
        )

    def _search(self) -> None:
        """Search the whole heap only if necessary, because that takes as long as a short simulation."""
        young = _without_tuples(gc.get_objects, 0) + _without_tuples(gc.get_objects, 1)
        if id(self._marker) not in map(id, young) or self._find(young, partial(_referrers_among, young)):
            functions = _select_by_type(partial(is_, FunctionType), gc.get_objects)
            self._places = self._find(functions, partial(_without_tuples, gc.get_referrers))

    def _find(self, objects: list[Any], referrers: Callable[..., list[Any]]) -> list[Place]:
        targets = [function.__wrapped__ for function in self._functions.values()]
        targets += filter(self._is_method, referrers(*{owner for owner, _ in self._methods}))
        ids, holders = set(map(id, targets)), referrers(*targets)
        # Default arguments and class attributes can be changed only through their owners.
        owned = [each for each in holders if type(each) is dict and "__module__" in each]
        owners = [each for each in referrers(*owned) if issubclass(type(each), type)]
        functions = [each for each in objects if type(each) is FunctionType and each.__defaults__]
        owners += [each for each in functions if not ids.isdisjoint(map(id, each.__defaults__ or ()))]
        return [place for holder in holders + owners for place in _places_in(holder, ids)]


def _select_by_type(
    accept: Callable[[type], bool], search: Callable[..., list[Any]], *args: object
) -> list[Any]:
    """Return the results of a search of the heap whose types are accepted.

    A reference to a tuple that another thread is still building makes that thread raise `SystemError`. These
    lazy steps therefore run in one call of C code, which keeps the GIL. None of them may run Python code, as
    `isinstance` does for a proxy, or allocate a container, which can start a collection.
    """
    found: list[Any] = []
    fill = map(found.extend, map(call, [partial(search, *args)]))
    select = compress(found, map(accept, map(type, found)))
    selected = list(chain(filter(None, fill), select, iter(found.clear, None)))
    # The search can find this list too. That cycle would keep every result alive until the next collection.
    results = selected.copy()
    selected.clear()
    return results


_without_tuples = partial(_select_by_type, partial(is_not, tuple))


def _referrers_among(objects: list[Any], *targets: object) -> list[Any]:
    ids = set(map(id, targets))
    return [each for each in objects if not ids.isdisjoint(map(id, gc.get_referents(each)))]


def _places_in(holder: Any, ids: set[int]) -> Iterator[Place]:
    kind = type(holder)
    if kind is FunctionType or kind is CellType:
        name = "__defaults__" if kind is FunctionType else "cell_contents"
        yield partial(getattr, holder, name), partial(setattr, holder, name)
    elif issubclass(kind, type):
        for name in _names_of(vars(holder), ids):
            yield partial(vars(holder).get, name), partial(type.__setattr__, holder, name)
    elif kind is dict:
        if "__module__" not in holder and "__spec__" not in holder:  # not that of a class or a module
            for name in _names_of(holder, ids):
                yield partial(holder.get, name), partial(holder.__setitem__, name)
    elif not f"{kind.__module__}.".startswith(("builtins.", "functools.", *_UNPATCHED)):
        with suppress(AttributeError):
            yield from _places_in(object.__getattribute__(holder, "__dict__"), ids)
        for base in kind.__mro__:
            for slot in vars(base).values():
                if type(slot) is MemberDescriptorType:
                    yield partial(slot.__get__, holder), partial(slot.__set__, holder)


def _names_of(names: Mapping[Any, object], ids: set[int]) -> list[Any]:
    # A stand-in keeps its original in `__wrapped__`.
    found = [name for name, value in list(names.items()) if id(value) in ids]
    return [name for name in found if isinstance(name, str) and name != "__wrapped__"]
