"""Internals shared by the trio and blocking APIs: validation, lifecycle, callbacks and streams."""

from gossipgroups.green_threads import import_trio as _import_trio

_import_trio()  # a monkey patch may have come after the import of the parent package
