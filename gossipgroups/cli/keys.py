"""Implements `gossipgroups keygen` and `gossipgroups keys`.

Only `keygen` without a file prints a key. The other commands print key ids, which are not secret.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.show import print_rows
from gossipgroups.cli.query.sources import choose_source
from gossipgroups.discovery.key_source import KeyFile
from gossipgroups.errors import name_list
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing


def make_key(path: str | None, plain: bool = False) -> None:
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


def list_keys(path: str, as_json: bool) -> None:
    """Print the ids of the keys in a file. The first key is used for encryption."""
    ids = KeyFile(path).read().ids
    rows = [(key_id, _key_role(key_id, seals=index == 0)) for index, key_id in enumerate(ids)]
    if as_json:
        print(json.dumps([{"key_id": key_id, "seals": index == 0} for index, key_id in enumerate(ids)]))
    else:
        from gossipgroups.cli.console import open_console, table  # noqa: PLC0415  (JSON needs no rich)

        open_console().print(table(("key", "use"), rows))


def show_keys(connection: Connection, selector: str | None, as_json: bool) -> None:
    """Print which nodes have each key. Dead nodes are included, since a missing key may have cut them off."""
    source = choose_source(connection, selector, with_dead=True)
    nodes = [row for row in source.read("nodes") if row["status"] != "left"]
    keys_of = {row["node_id"]: row["key_ids"] or [PLAIN.id] for row in nodes}
    rows = []
    for key_id in sorted({key_id for ids in keys_of.values() for key_id in ids}):
        used = [node_id for node_id, ids in keys_of.items() if ids[0] == key_id]
        accepted = [node_id for node_id, ids in keys_of.items() if key_id in ids]
        lacked = [node_id for node_id, ids in keys_of.items() if key_id not in ids]
        rows.append({"key_id": key_id, "used_by": used, "accepted_by": accepted, "lacked_by": lacked})
    names = {row["node_id"]: row["name"] + (" (dead)" if not row["live"] else "") for row in nodes}
    cells = [
        (
            str(row["key_id"]),
            f"{len(row['used_by'])} of {len(nodes)}",
            f"{len(row['accepted_by'])} of {len(nodes)}",
            name_list(tuple(names[node_id] for node_id in row["lacked_by"])),
        )
        for row in rows
    ]
    columns = ("key", "used by", "accepted by", "lacked by")
    print_rows(rows, as_json, columns, cells, numbers=columns[1:3])


def _key_role(key_id: str, *, seals: bool) -> str:
    if key_id == PLAIN.id:
        return "not encrypted: sent and accepted" if seals else "not encrypted: accepted"
    return "encrypts and decrypts" if seals else "decrypts"


def add_key(path: str, source: str | None, plain: bool = False) -> None:
    """Add a new key, or the keys in the file `source`, to a key file and print their ids.

    With `plain`, allow unencrypted datagrams instead.
    """
    added: Sequence[Key] = [PLAIN] if plain else [Key.generate(os.urandom)]
    if source is not None:
        added = KeyFile(source).read().keys
    file = KeyFile(path)
    ring = old = file.read()
    for key in added:
        ring = ring.add(key)
    file.write(ring)
    print("\n".join(key.id for key in ring.keys if key not in old.keys) or "all keys are already present")


def change_keys(path: str, change: Callable[[KeyRing], KeyRing]) -> None:
    """Apply `change` to a key file and print the resulting key ids."""
    file = KeyFile(path)
    file.write(change(file.read()))
    list_keys(path, as_json=False)
