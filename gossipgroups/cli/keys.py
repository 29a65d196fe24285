"""What `gossipgroups keygen` and `gossipgroups keys` do with key files, and which nodes hold which keys.

Only `keygen` without a file prints a key. All other commands print ids, which are not secret.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.sources import open_source
from gossipgroups.discovery.key_source import KeyFile
from gossipgroups.errors import some_of
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing


def make_key(path: str | None, plain: bool = False) -> int:
    """Print a new key. With `path`, write it to a new key file instead, and print its id.

    With `plain`, nodes that use the file do not encrypt with the key yet.
    """
    key = Key.generate(os.urandom)
    ring = KeyRing([PLAIN, key] if plain else [key])
    if path is not None:
        KeyFile(path).write(ring, new=True)
        print(key.id)
    else:
        print(ring.text if plain else key.text, end="" if plain else "\n")
    return 0


def list_keys(path: str, as_json: bool) -> int:
    """Print the ids of the keys in a file. The first key seals datagrams."""
    ids = KeyFile(path).read().ids
    rows = [(key_id, _use_of(key_id, seals=index == 0)) for index, key_id in enumerate(ids)]
    if as_json:
        print(json.dumps([{"key_id": key_id, "seals": index == 0} for index, key_id in enumerate(ids)]))
    else:
        from gossipgroups.cli.console import open_console, table  # noqa: PLC0415  (JSON needs no rich)

        open_console().print(table(("key", "use"), rows))
    return 0


def show_keys(connection: Connection, asked: str | None, as_json: bool) -> int:
    """Print which nodes hold which keys. Dead ones count, as they may be cut off for want of one."""
    with open_source(connection, asked, with_dead=True) as source:
        nodes = [row for row in source.read("nodes") if row["status"] != "left"]
    keys_of = {row["node_id"]: row["key_ids"] or [PLAIN.id] for row in nodes}
    rows = []
    for key_id in sorted({key_id for held in keys_of.values() for key_id in held}):
        used = [node_id for node_id, held in keys_of.items() if held[0] == key_id]
        accepted = [node_id for node_id, held in keys_of.items() if key_id in held]
        lacked = [node_id for node_id, held in keys_of.items() if key_id not in held]
        rows.append({"key_id": key_id, "used_by": used, "accepted_by": accepted, "lacked_by": lacked})
    if as_json:
        print(json.dumps(rows, indent=2))
        return 0
    from gossipgroups.cli.console import open_console, table  # noqa: PLC0415  (JSON needs no rich)

    names = {row["node_id"]: row["name"] + (" (dead)" if not row["live"] else "") for row in nodes}
    shown = [
        (
            str(row["key_id"]),
            f"{len(row['used_by'])} of {len(nodes)}",
            f"{len(row['accepted_by'])} of {len(nodes)}",
            some_of(tuple(names[node_id] for node_id in row["lacked_by"])),
        )
        for row in rows
    ]
    columns = ("key", "used by", "accepted by", "lacked by")
    open_console().print(table(columns, shown, columns[1:3]))
    return 0


def _use_of(key_id: str, *, seals: bool) -> str:
    if key_id == PLAIN.id:
        return "not encrypted: sent and accepted" if seals else "not encrypted: accepted"
    return "seals and opens" if seals else "opens"


def add_key(path: str, source: str | None, plain: bool = False) -> int:
    """Add a new key to a file, or with `source` the keys of that file. Prints the ids of the added keys.

    With `plain`, lets nodes accept datagrams that are not encrypted instead.
    """
    added: Sequence[Key] = [PLAIN] if plain else [Key.generate(os.urandom)]
    if source is not None:
        added = KeyFile(source).read().keys
    file = KeyFile(path)
    ring = old = file.read()
    for key in added:
        ring = ring.add(key)
    file.write(ring)
    print("\n".join(key.id for key in ring.keys if key not in old.keys) or "it holds these keys already")
    return 0


def change_keys(path: str, change: Callable[[KeyRing], KeyRing]) -> int:
    """Read the keys of a file, pass them to `change`, and write its result to the file. Prints the ids."""
    file = KeyFile(path)
    file.write(change(file.read()))
    return list_keys(path, as_json=False)
