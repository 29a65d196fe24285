"""A key file for each slot of a fleet, which rotation steps reach at different times."""

from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from gossipgroups import Key, KeyFile, KeyRing

KEYS = {name: Key(name.encode() * 32) for name in "ab"}


class KeyFiles:
    """Real files, because coordinators reload them. All begin with the key "a"."""

    def __init__(self, slots: str, stuck: str = "") -> None:
        self.latest = KeyRing([KEYS["a"]])
        self._directory = TemporaryDirectory()
        self._stuck = stuck
        self._step = 0
        self._steps = dict.fromkeys(slots, 0)
        """The step that each slot's file has reached."""
        for slot in slots:
            KeyFile(self.path(slot)).write(self.latest)

    def path(self, slot: str) -> Path:
        return Path(self._directory.name, f"{ord(slot)}.keys")

    @property
    def is_delivering(self) -> bool:
        return min(self._steps.values()) < self._step

    def distribute(self, keys: str, delays: tuple[float, ...], nursery: trio.Nursery) -> None:
        """Deliver a step to each slot after its delay, unless a later step has overtaken it."""
        self._step, self.latest = self._step + 1, KeyRing(KEYS[name] for name in keys)
        for slot, delay in zip(self._steps, delays, strict=True):
            if slot != self._stuck:
                nursery.start_soon(self._deliver, slot, self._step, self.latest, delay)

    async def unstick(self) -> None:
        """Deliver the latest step to the stuck slot."""
        await self._deliver(self._stuck, self._step, self.latest, 0)

    async def _deliver(self, slot: str, step: int, ring: KeyRing, delay: float) -> None:
        await trio.sleep(delay)
        if step > self._steps[slot]:
            self._steps[slot] = step
            KeyFile(self.path(slot)).write(ring)

    def close(self) -> None:
        self._directory.cleanup()
