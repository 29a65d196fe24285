"""`gossipgroups keygen` and `gossipgroups keys`.

Only `keygen` without a file prints a key. The other commands print key ids, which are not secret.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import click

from gossipgroups.cli.options import Connection, as_json_option, ask_option, read_connection, shared_flags
from gossipgroups.cli.running import reported_errors
from gossipgroups.discovery.key_source import KeyFile
from gossipgroups.errors import name_list
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing


@click.command()
@click.option(
    "--out", type=click.Path(), metavar="FILE", help="Write a new key file, and print the key's id."
)
@click.option(
    "--plain", is_flag=True, help="Do not encrypt with the key yet (for migrating an unencrypted cluster)."
)
@reported_errors()
def keygen(out: str | None, plain: bool) -> None:
    """Generate a cluster key: 256 random bits, printed as a line of a key file.

    All nodes need the same key file. Anyone who can read it can join the cluster and forge messages.

    \b
    Examples:
      gossipgroups keygen --out cluster.keys
      gossipgroups node --keys cluster.keys
    """  # noqa: D301  (click needs the literal \b)
    key = Key.generate(os.urandom)
    ring = KeyRing([PLAIN, key] if plain else [key])
    if out is not None:
        KeyFile(out).write(ring, new=True)
        print(key.id)
    else:
        print(ring.text if plain else key.text, end="" if plain else "\n")


@click.group()
def keys() -> None:
    """Inspect a key file and rotate its keys.

    Nodes reload their key file when it changes. Rotation without downtime has three steps: add, use, remove.
    Complete each step on all machines before the next; `gossipgroups keys list` shows the progress.

    \b
    Example, with the file copied to all machines after each step:
      gossipgroups keys add cluster.keys
      gossipgroups keys list
      gossipgroups keys use cluster.keys 9c41
      gossipgroups keys remove cluster.keys 07fe
    """  # noqa: D301  (click needs the literal \b)


_key_file = click.argument("file", type=click.Path())


@keys.command("list")
@click.argument("file", type=click.Path(), required=False, metavar="[FILE|URL]")
@ask_option
@shared_flags(observes=True)
@as_json_option
@reported_errors()
def keys_list(file: str | None, selector: str | None, as_json: bool, **flags: Any) -> None:
    """Print the ids of the keys in FILE.

    Without FILE, or with a gossip:// URL, print which nodes of the running cluster have each key.
    """
    if file is None or file.strip().lower().startswith("gossip://"):
        _show_keys(read_connection(file, flags, observes=True), selector, as_json)
    elif selector is not None or flags["seeds"]:
        raise click.UsageError("FILE cannot be combined with --ask or --seeds")
    else:
        _list_keys(file, as_json)


@keys.command("add")
@_key_file
@click.option(
    "--from", "source", type=click.Path(), metavar="FILE", help="Add the keys of this file instead."
)
@click.option("--plain", is_flag=True, help="Allow unencrypted datagrams instead.")
@reported_errors()
def keys_add(file: str, source: str | None, plain: bool) -> None:
    """Add a new key to FILE, which nodes accept but do not encrypt with yet."""
    added: Sequence[Key] = [PLAIN] if plain else [Key.generate(os.urandom)]
    if source is not None:
        added = KeyFile(source).read().keys
    key_file = KeyFile(file)
    ring = old = key_file.read()
    for key in added:
        ring = ring.add(key)
    key_file.write(ring)
    print("\n".join(key.id for key in ring.keys if key not in old.keys) or "all keys are already present")


@keys.command("use")
@_key_file
@click.argument("key_id")
@reported_errors()
def keys_use(file: str, key_id: str) -> None:
    """Start encrypting with key KEY_ID in FILE. Nodes switch once all live nodes have the key.

    Use "plain" as the id to stop encrypting.
    """
    _change_keys(file, lambda ring: ring.use(key_id))


@keys.command("remove")
@_key_file
@click.argument("key_id")
@reported_errors()
def keys_remove(file: str, key_id: str) -> None:
    """Remove key KEY_ID from FILE. All nodes must have stopped encrypting with it.

    Use "plain" as the id to stop accepting unencrypted datagrams.
    """
    _change_keys(file, lambda ring: ring.remove(key_id))


def _change_keys(path: str, change: Callable[[KeyRing], KeyRing]) -> None:
    """Apply `change` to a key file and print the resulting key ids."""
    file = KeyFile(path)
    file.write(change(file.read()))
    _list_keys(path, as_json=False)


def _list_keys(path: str, as_json: bool) -> None:
    """Print the ids of the keys in a file. The first key is used for encryption."""
    ids = KeyFile(path).read().ids
    rows = [(key_id, _key_role(key_id, seals=index == 0)) for index, key_id in enumerate(ids)]
    if as_json:
        print(json.dumps([{"key_id": key_id, "seals": index == 0} for index, key_id in enumerate(ids)]))
    else:
        from gossipgroups.cli.console import open_console, table  # noqa: PLC0415  (JSON needs no rich)

        open_console().print(table(("key", "use"), rows))


def _show_keys(connection: Connection, selector: str | None, as_json: bool) -> None:
    """Print which live nodes have each key, and which dead nodes a missing key may have cut off."""
    from gossipgroups.cli.query.show import print_rows  # noqa: PLC0415
    from gossipgroups.cli.query.sources import choose_source  # noqa: PLC0415

    source = choose_source(connection, selector, with_dead=True)
    known = source.read("nodes")
    live_names = {row["name"] for row in known if row["live"]}
    live_addresses = {row["address"] for row in known if row["live"]}

    def is_missing(row: Mapping[str, Any]) -> bool:
        has_restarted = row["name"] in live_names or row["address"] in live_addresses
        return row["status"] == "dead" and not has_restarted

    def lacking(key_id: str, nodes: Iterable[Mapping[str, Any]]) -> list[str]:
        return [row["node_id"] for row in nodes if key_id not in keys_of[row["node_id"]]]

    live, dead = [row for row in known if row["live"]], list(filter(is_missing, known))
    keys_of = {row["node_id"]: row["key_ids"] or [PLAIN.id] for row in known}
    ids = [row["node_id"] for row in live]
    rows: list[dict[str, Any]] = [
        {
            "key_id": key_id,
            "used_by": [node_id for node_id in ids if keys_of[node_id][0] == key_id],
            "accepted_by": [node_id for node_id in ids if key_id in keys_of[node_id]],
            "lacked_by": lacking(key_id, live),
            "lacked_by_dead": lacking(key_id, dead),
        }
        for key_id in sorted({key_id for node_id in ids for key_id in keys_of[node_id]})
    ]
    names = {row["node_id"]: row["name"] for row in known}
    cells = [
        (
            row["key_id"],
            f"{len(row['used_by'])} of {len(live)}",
            f"{len(row['accepted_by'])} of {len(live)}",
            name_list(tuple(names[node_id] for node_id in row["lacked_by"])),
        )
        for row in rows
    ]
    columns = ("key", "used by", "accepted by", "lacked by")
    print_rows(rows, as_json, columns, cells, numbers=columns[1:3])
    for row in () if as_json else rows:
        if row["lacked_by"] and not row["used_by"]:
            # The nodes advertise the same ids whether the key is half added or half removed.
            holders = name_list(tuple(names[node_id] for node_id in row["accepted_by"]))
            print(f"Only {holders} accept(s) the unused key {row['key_id']}. Finish adding or removing it.")
        if 0 < len(row["used_by"]) < len(live):
            users = name_list(tuple(names[node_id] for node_id in row["used_by"]))
            print(f"Do not remove key {row['key_id']} while {users} use(s) it.")
        if row["used_by"] and row["lacked_by_dead"]:
            absent = name_list(tuple(names[node_id] for node_id in row["lacked_by_dead"]))
            print(f"Not counted, because dead: {absent}. Any that still runs needs key {row['key_id']}.")


def _key_role(key_id: str, *, seals: bool) -> str:
    if key_id == PLAIN.id:
        return "not encrypted: sent and accepted" if seals else "not encrypted: accepted"
    return "encrypts and decrypts" if seals else "decrypts"
