"""Reads text files as editors and shells save them."""

import json
from pathlib import Path

from gossipgroups.errors import InvalidValue


def read_text(path: Path, max_bytes: int) -> str:
    """Read UTF-8, or the UTF-16 that PowerShell writes, with any line endings. Raises `InvalidValue`."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise InvalidValue(f"cannot read the file: {error.strerror}") from None
    if len(data) > max_bytes:
        raise InvalidValue(f"the file is larger than the limit of {max_bytes:,} bytes")
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise InvalidValue(f"line {line} is not valid UTF-8; save the file as UTF-8") from None
    if "\0" in text:
        raise InvalidValue("the file contains null bytes; save it as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")
