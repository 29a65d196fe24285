"""The error that all checks raise."""

from __future__ import annotations


class Broken(AssertionError):
    """An invariant is broken. `invariant` names it in one word. Errors with the same one count as one bug."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(invariant, text)
        self.invariant = invariant
        self.text = text

    def __str__(self) -> str:
        return f"{self.invariant}: {self.text}"
