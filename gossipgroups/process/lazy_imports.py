"""Completes the imports that `python -X lazy_imports=all` defers, before a node or a job depends on them.

Otherwise a module is loaded by whichever thread first uses it, however late. That fails in a process that is
out of descriptors, or whose installation a deployment has replaced, and the coordinator would stop.
"""

import sys
import types
from contextlib import suppress

PACKAGES = sys.stdlib_module_names | {
    *("gossipgroups", "cronsim", "cryptography", "msgpack"),
    *("trio", "attr", "attrs", "idna", "outcome", "sniffio", "sortedcontainers"),
}
"""The code that a node runs. The application's own imports stay lazy."""


def resolve_lazy_imports() -> None:
    """If all imports are lazy, resolve those in the loaded modules of `PACKAGES`, and in what they load."""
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
