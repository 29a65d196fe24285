"""Prints a simulation trace, with one line per datagram, event, outcome and fault.

12.043125  10.0.0.2:1000   > 10.0.0.5:1000  Ping Acks            84 bytes, arrives 12.044022
12.044522  10.0.0.5:1000   MemberJoinedGroup red member-1 converged
14.000000  10.0.0.2:1000   crash
"""

from collections.abc import Sequence
from dataclasses import fields
from typing import TextIO

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from sims.engine.process import Process
from sims.engine.simulation import Simulation, Watcher


class Trace(Watcher):
    """Writes a trace to `out`. Pass `datagrams=False` to omit datagrams."""

    closely = True

    def __init__(self, out: TextIO, *, datagrams: bool = True) -> None:
        self._out = out
        self._datagrams = datagrams
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for record in (*events, *outcomes):
            self._line(process, _describe(record))

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        if self._datagrams:
            message = process.node.read(datagram)
            kinds = " ".join(type(section).__name__ for section in message.sections)
            delivery = ", ".join(f"arrives {time:.6f}" for time in arrivals) or "lost"
            self._line(process, f"> {target!s:<18} {kinds:<30} {len(datagram)} bytes, {delivery}")

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        self._line(process, f"{what} {detail}".rstrip())

    def _line(self, process: Process | None, text: str) -> None:
        address = "" if process is None else str(process.address)
        self._out.write(f"{self._simulation.now:12.6f}  {address:<18} {text}\n")


def _describe(record: object) -> str:
    values = " ".join(
        value.hex() if isinstance(value, bytes) else str(value)
        for value in (getattr(record, field.name) for field in fields(record) if field.repr)  # type: ignore[arg-type]
    )
    return f"{type(record).__name__} {values}"
