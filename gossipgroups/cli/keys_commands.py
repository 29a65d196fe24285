"""`gossipgroups keygen` and `gossipgroups keys`, and their options."""

from __future__ import annotations

import sys

import click
from click.core import ParameterSource

from gossipgroups.cli.options import Connection, as_json_option, ask_option, observer_options
from gossipgroups.cli.running import run


@click.command()
@click.option(
    "--out", type=click.Path(), metavar="FILE", help="Write a new key file, and print the key's id."
)
@click.option(
    "--plain", is_flag=True, help="For a running cluster without keys: do not encrypt with the key yet."
)
def keygen(out: str | None, plain: bool) -> None:
    """Make a cluster key: 256 random bits, printed as a line of a key file.

    Every node of a cluster needs the same key file. Whoever reads it can take part and forge anything.

    \b
    Examples:
      gossipgroups keygen --out cluster.keys
      gossipgroups node --keys cluster.keys
    """  # noqa: D301  (click reads the character)
    from gossipgroups.cli.keys import make_key  # noqa: PLC0415

    sys.exit(run(lambda: make_key(out, plain)))


@click.group()
def keys() -> None:
    """Look at a key file, and rotate its keys.

    Coordinators follow their key file, so a rotation without downtime is three changes, each made on all
    machines before the next: add, use, remove. `gossipgroups keys list` shows when all nodes have made one.

    \b
    Example, with the file copied to all machines after each step:
      gossipgroups keys add cluster.keys
      gossipgroups keys list
      gossipgroups keys use cluster.keys 9c41
      gossipgroups keys remove cluster.keys 07fe
    """  # noqa: D301  (click reads the character)


_key_file = click.argument("file", type=click.Path())
_key_id = click.argument("key_id")


@keys.command("list")
@click.argument("file", type=click.Path(), required=False)
@ask_option
@observer_options
@as_json_option
def keys_list(file: str | None, asked: str | None, connection: Connection, as_json: bool) -> None:
    """Print the ids of the keys in FILE.

    Without FILE, print which nodes of the running cluster hold which keys.
    """
    from gossipgroups.cli.keys import list_keys, show_keys  # noqa: PLC0415

    if file is None:
        sys.exit(run(lambda: show_keys(connection, asked, as_json)))
    source = click.get_current_context().get_parameter_source("seeds")
    if asked is not None or source is ParameterSource.COMMANDLINE:
        raise click.UsageError("FILE is read, and no node asked: leave out FILE, or --ask and --seeds")
    sys.exit(run(lambda: list_keys(file, as_json)))


@keys.command("add")
@_key_file
@click.option(
    "--from", "source", type=click.Path(), metavar="FILE", help="Add the keys of this file instead."
)
@click.option("--plain", is_flag=True, help="Accept datagrams that are not encrypted instead.")
def keys_add(file: str, source: str | None, plain: bool) -> None:
    """Add a new key to FILE, which nodes accept but do not encrypt with yet."""
    from gossipgroups.cli.keys import add_key  # noqa: PLC0415

    sys.exit(run(lambda: add_key(file, source, plain)))


@keys.command("use")
@_key_file
@_key_id
def keys_use(file: str, key_id: str) -> None:
    """Encrypt with the key KEY_ID of FILE from now on. All nodes must have it before.

    "plain" in place of an id ends the encryption.
    """
    from gossipgroups.cli.keys import change_keys  # noqa: PLC0415

    sys.exit(run(lambda: change_keys(file, lambda ring: ring.use(key_id))))


@keys.command("remove")
@_key_file
@_key_id
def keys_remove(file: str, key_id: str) -> None:
    """Remove the key KEY_ID from FILE. No node may still encrypt with it.

    With "plain" in place of an id, nodes accept only encrypted datagrams from now on.
    """
    from gossipgroups.cli.keys import change_keys  # noqa: PLC0415

    sys.exit(run(lambda: change_keys(file, lambda ring: ring.remove(key_id))))
