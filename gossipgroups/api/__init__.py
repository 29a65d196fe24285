"""The coordinators: `coordinator` for trio, and `blocking` for threads and asyncio.

The other modules are what the two share: validation, lifecycle, callbacks and streams. Programs import the
public names from `gossipgroups`.
"""

from gossipgroups.process.green_threads import import_trio as _import_trio

_import_trio()  # a monkey patch may have come after the import of the parent package
