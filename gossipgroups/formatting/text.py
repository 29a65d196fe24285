"""Escapes untrusted text, and words counts. Has no imports, so that local queries start quickly."""


def printable(text: str) -> str:
    """Return the text with control characters and other unprintable characters escaped."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in text
    )


def counted(count: int, noun: str) -> str:
    """Return text such as "1 node" or "1,000 nodes"."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
