"""Escapes untrusted text. Has no imports, so that local queries start quickly."""


def printable(text: str) -> str:
    """Return the text with control characters and other unprintable characters escaped."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in text
    )
