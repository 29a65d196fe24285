"""The exception raised by all invariant checks."""


class Broken(AssertionError):
    """An invariant violation. Violations with the same one-word `invariant` name count as the same bug."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(invariant, text)
        self.invariant = invariant
        self.text = text

    def __str__(self) -> str:
        return f"{self.invariant}: {self.text}"
