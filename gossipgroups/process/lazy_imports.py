"""Keeps Python's lazy imports from surprising a running node, or a program that inspects a package."""

import sys
import types
from contextlib import suppress
from typing import Any

PACKAGES = sys.stdlib_module_names | {
    *("gossipgroups", "cronsim", "cryptography", "msgpack"),
    *("trio", "attr", "attrs", "idna", "outcome", "sniffio", "sortedcontainers"),
}
"""The code that a node runs. The application's own imports stay lazy."""


def hide_lazy_exports(namespace: dict[str, Any]) -> None:
    """Keep a package's unresolved exports out of its `__dict__`, until they are used.

    `mock.patch` would find Python's proxy there, and give an async function a mock that cannot be awaited.
    Tools that walk `dir()`, such as `help`, would import a part whose extra is missing.
    """
    if sys.version_info < (3, 15):
        return
    lazy_names = [name for name in namespace["__all__"] if type(namespace[name]) is types.LazyImportType]
    proxies = {name: namespace.pop(name) for name in lazy_names}

    def resolve(name: str) -> object:
        if name not in proxies:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        value = namespace[name] = proxies[name].resolve()
        resolve_lazy_imports()
        return value

    namespace["__getattr__"] = resolve


def resolve_lazy_imports() -> None:
    """Under `python -X lazy_imports=all`, resolve the imports of `PACKAGES`, and of what they load.

    Otherwise a module is loaded by whichever thread first uses it, however late. That fails in a process that
    is out of descriptors, or whose installation a deployment has replaced, and the coordinator would stop.
    """
    if sys.version_info < (3, 15) or sys.get_lazy_imports() != "all":
        return
    seen: set[str] = set()
    while names := sys.modules.copy().keys() - seen:
        seen |= names
        for name in sorted(names):
            if name.partition(".")[0] in PACKAGES:
                _resolve_names(sys.modules.get(name))


def _resolve_names(module: object) -> None:
    for name, value in getattr(module, "__dict__", {}).copy().items():
        if type(value) is types.LazyImportType:
            with suppress(ImportError):  # an optional module, or one for another platform
                getattr(module, name)
