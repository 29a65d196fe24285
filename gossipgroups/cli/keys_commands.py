"""Option parsing for `gossipgroups keygen` and `gossipgroups keys`."""

from __future__ import annotations

from typing import Any

import click

from gossipgroups.cli.options import as_json_option, ask_option, read_connection, shared_flags
from gossipgroups.cli.running import reported_errors


@click.command()
@click.option(
    "--out", type=click.Path(), metavar="FILE", help="Write a new key file, and print the key's id."
)
@click.option(
    "--plain", is_flag=True, help="Do not encrypt with the key yet (for migrating an unencrypted cluster)."
)
def keygen(out: str | None, plain: bool) -> None:
    """Generate a cluster key: 256 random bits, printed as a line of a key file.

    All nodes need the same key file. Anyone who can read it can join the cluster and forge messages.

    \b
    Examples:
      gossipgroups keygen --out cluster.keys
      gossipgroups node --keys cluster.keys
    """  # noqa: D301  (click needs the literal \b)
    from gossipgroups.cli.keys import make_key  # noqa: PLC0415

    with reported_errors():
        make_key(out, plain)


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
_key_id = click.argument("key_id")


@keys.command("list")
@click.argument("file", type=click.Path(), required=False, metavar="[FILE|URL]")
@ask_option
@shared_flags(observes=True)
@as_json_option
def keys_list(file: str | None, selector: str | None, as_json: bool, **flags: Any) -> None:
    """Print the ids of the keys in FILE.

    Without FILE, or with a gossip:// URL, print which nodes of the running cluster have each key.
    """
    from gossipgroups.cli.keys import list_keys, show_keys  # noqa: PLC0415

    if file is None or file.strip().lower().startswith("gossip://"):
        connection = read_connection(file, flags, observes=True)
        with reported_errors():
            show_keys(connection, selector, as_json)
    elif selector is not None or flags["seeds"]:
        raise click.UsageError("FILE cannot be combined with --ask or --seeds")
    else:
        with reported_errors():
            list_keys(file, as_json)


@keys.command("add")
@_key_file
@click.option(
    "--from", "source", type=click.Path(), metavar="FILE", help="Add the keys of this file instead."
)
@click.option("--plain", is_flag=True, help="Allow unencrypted datagrams instead.")
def keys_add(file: str, source: str | None, plain: bool) -> None:
    """Add a new key to FILE, which nodes accept but do not encrypt with yet."""
    from gossipgroups.cli.keys import add_key  # noqa: PLC0415

    with reported_errors():
        add_key(file, source, plain)


@keys.command("use")
@_key_file
@_key_id
def keys_use(file: str, key_id: str) -> None:
    """Start encrypting with key KEY_ID in FILE. All nodes must already have the key.

    Use "plain" as the id to stop encrypting.
    """
    from gossipgroups.cli.keys import change_keys  # noqa: PLC0415

    with reported_errors():
        change_keys(file, lambda ring: ring.use(key_id))


@keys.command("remove")
@_key_file
@_key_id
def keys_remove(file: str, key_id: str) -> None:
    """Remove key KEY_ID from FILE. All nodes must have stopped encrypting with it.

    Use "plain" as the id to stop accepting unencrypted datagrams.
    """
    from gossipgroups.cli.keys import change_keys  # noqa: PLC0415

    with reported_errors():
        change_keys(file, lambda ring: ring.remove(key_id))
