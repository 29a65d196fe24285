"""A thread-safe msgpack packer.

The C extension holds the GIL while packing, so threads can share one instance. The pure-Python fallback can
be interrupted, so it needs a new packer for each call.
"""

from collections.abc import Callable

import msgpack

_packer = msgpack.Packer(autoreset=True)
_shared = msgpack.Packer.__module__ != "msgpack.fallback"

pack: Callable[[object], bytes] = _packer.pack if _shared else lambda value: msgpack.Packer().pack(value)
pack_array_header: Callable[[int], bytes] = (
    _packer.pack_array_header if _shared else lambda size: msgpack.Packer().pack_array_header(size)
)
