"""The posts of all rooms in SQLite. Each shard's highest fencing token locks out its earlier owners."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass


@dataclass(frozen=True)
class Store:
    """One run's access to its shard. The methods block."""

    path: str
    shard: int
    token: int

    def load(self) -> list[tuple[str, str, str]]:
        """Return the room, id and text of each post. No earlier run can write after this."""
        with self._transaction() as database:
            query = "SELECT room, id, text FROM posts WHERE shard = ? ORDER BY rowid"
            return database.execute(query, [self.shard]).fetchall()

    def append(self, room: str, post_id: str, text: str) -> None:
        """Store a post."""
        with self._transaction() as database:
            database.execute("INSERT INTO posts VALUES (?, ?, ?, ?)", [self.shard, room, post_id, text])

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self.path, timeout=30)) as database, database:
            database.execute("BEGIN IMMEDIATE")
            database.execute("CREATE TABLE IF NOT EXISTS fences (shard PRIMARY KEY, token)")
            database.execute("CREATE TABLE IF NOT EXISTS posts (shard, room, id, text)")
            raise_fence = "INSERT INTO fences VALUES (?, ?) ON CONFLICT DO UPDATE SET token = excluded.token"
            fence = database.execute(f"{raise_fence} WHERE token <= excluded.token", [self.shard, self.token])
            if not fence.rowcount:
                raise PermissionError(f"cannot use shard {self.shard}: a later run has taken it over")
            yield database
