"""Follows a key file: its keys are used soon after it has changed, for as long as the coordinator runs.

If the file cannot be read, or has no keys, the node keeps the keys that it has, and one line is logged. A
step of a key rotation that comes too early is carried out all the same. The log then names the nodes that it
cuts off.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from math import inf

import trio

from gossipgroups.discovery.key_source import KeyFile
from gossipgroups.errors import some_of
from gossipgroups.logs import logger
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.snapshot import Snapshot

KEY_FILE_SECONDS = 2.0
"""Time between two checks of a key file."""
HUNG_READ_SECONDS = 30.0


async def follow_keys(
    file: KeyFile,
    known: KeyRing | None,
    name: str,
    use: Callable[[KeyRing], None],
    held: Callable[[], Snapshot],
) -> None:
    """Call `use` with the keys of a file whenever it has changed.

    - `known`: the keys that it had at the start.
    - `name`: the name of the coordinator, for the log.
    - `held`: returns the current snapshot of the node.
    """
    read_started = inf  # in real time, because a virtual clock races ahead of any thread

    async def read() -> KeyRing | None:
        nonlocal read_started
        read_started = time.monotonic()
        try:
            return await trio.to_thread.run_sync(file.changed, abandon_on_cancel=True)
        finally:
            read_started = inf

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_apply_changes, read, known, name, use, held)
        while True:
            await trio.sleep(HUNG_READ_SECONDS)
            if time.monotonic() - read_started > HUNG_READ_SECONDS:
                read_started = inf
                logger.warning(
                    "coordinator %(coordinator)r keeps its keys: reading %(path)s hangs; check its disk",
                    coordinator=name,
                    path=file.path,
                )


async def _apply_changes(
    read: Callable[[], Awaitable[KeyRing | None]],
    known: KeyRing | None,
    name: str,
    use: Callable[[KeyRing], None],
    held: Callable[[], Snapshot],
) -> None:
    said = ""
    unused: KeyRing | None = None
    while True:
        await trio.sleep(KEY_FILE_SECONDS)
        try:
            unused = await read() or unused
            if (ring := unused) is not None:
                use(ring)
            unused = None
        except Exception as error:  # also if no thread can be started: the coordinator must go on
            if str(error) != said:
                said = str(error)
                logger.warning(
                    "coordinator %(coordinator)r keeps its keys: %(error)s", coordinator=name, error=said
                )
            continue
        said = ""
        if ring is not None:
            logger.info(
                "coordinator %(coordinator)r uses the keys %(keys)s from now on",
                coordinator=name,
                keys=ring.ids,
            )
            if without := held().without_key(ring.ids[0]):
                logger.warning(
                    "key %(key)s is not held by %(nodes)s: cut off until it is",
                    coordinator=name,
                    key=ring.ids[0],
                    nodes=some_of(without),
                )
            for key_id in set(known.ids if known else ()).difference(ring.ids):
                if users := held().sealing_with(key_id):
                    logger.warning(
                        "removed key %(key)s still seals what %(nodes)s send: unheard from now on",
                        coordinator=name,
                        key=key_id,
                        nodes=some_of(users),
                    )
            known = ring
