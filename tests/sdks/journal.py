"""What the processes of a test tell each other, in files of one directory."""

import json
import os
import time
from pathlib import Path


class Journal:
    """Events from all processes. Each is one appending write, so the file has them in causal order."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = directory / "journal"
        self._path.touch()
        self._events = []
        self._offset = 0

    def __reduce__(self):
        return Journal, (self.directory,)

    def write(self, event: str, **fields) -> None:
        line = json.dumps({"at": round(time.monotonic(), 3), "event": event, **fields}) + "\n"
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
        try:
            os.write(descriptor, line.encode())
        finally:
            os.close(descriptor)

    def write_view(self, group: str, view) -> None:
        members = [member_id.removesuffix(f"-{group}") for member_id in view.members]
        self.write("view", observer=f"{os.getpid()} {group}", members=members)

    def read(self, event: str, **fields) -> list[dict]:
        """Return the events of one kind that have these fields. Each has its position in `index`."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            *lines, _unfinished = file.read().split(b"\n")
        for line in lines:
            self._offset += len(line) + 1
            self._events.append(json.loads(line) | {"index": len(self._events)})
        return [each for each in self._events if each["event"] == event and each.items() >= fields.items()]

    def mark(self) -> int:
        """Return an index that separates all earlier events from all later ones."""
        self.write("mark")
        return self.read("mark")[-1]["index"]

    def hold_flag(self, member: str) -> Path:
        """While this file exists, a member keeps one call of each client open."""
        return self.directory / f"hold-{member}"
