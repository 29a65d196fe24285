"""The fenced store to which jobs write. It is a file, so both sides of a partition reach it."""

import os
from pathlib import Path


class Rejected(Exception):
    """The store has seen a higher token."""


class Store:
    """The store of one shard or key. It appends instead of locking, because a writer may be paused."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(exist_ok=True)
        self._file = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o644)
        self._offset = self._highest = 0

    def write(self, token: int) -> None:
        """Append a token. Raises `Rejected` if an earlier one is higher."""
        os.write(self._file, b"%d\n" % token)
        end = os.lseek(self._file, 0, os.SEEK_CUR)
        tokens = os.pread(self._file, end - self._offset, self._offset).split()
        self._offset, self._highest = end, max(self._highest, *map(int, tokens))
        if token < self._highest:
            raise Rejected(f"token {token} is below {self._highest}")

    def close(self) -> None:
        os.close(self._file)
