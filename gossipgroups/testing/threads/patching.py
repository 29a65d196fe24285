"""Installs the stand-ins, from the first blocking program of a trio run until that run ends.

Each stand-in calls the original in threads outside the simulation, so it is harmless wherever it is kept.
"""

import threading
from collections.abc import Callable
from functools import partial, wraps
from typing import Any

import trio

from gossipgroups.api.reentrancy import watch_collections
from gossipgroups.errors import InvalidValue
from gossipgroups.process.green_threads import patcher
from gossipgroups.testing.patches import Patches
from gossipgroups.testing.references import replace_globals
from gossipgroups.testing.threads.guards import guard
from gossipgroups.testing.threads.python_internals import check_python, current_frame, is_called_by_debugger
from gossipgroups.testing.threads.stand_ins import ATTRIBUTES, FUNCTIONS, SIMULATED_TYPES
from gossipgroups.testing.threads.turns import VirtualTime, describe_mocked_clock, here, outside


class StandIn:
    """Replaces a function or class. Like a built-in function, it does not become a method in a class."""

    def __init__(self, real: Any, simulated: Callable[..., Any]) -> None:
        self.__wrapped__, self._simulated = real, simulated

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:  # noqa: D102
        if here.simulation is None:
            return self.__wrapped__(*args, **kwargs)
        caller = current_frame().f_back
        if is_called_by_debugger(caller.f_back if caller and caller.f_globals is globals() else caller):
            with outside():  # it waits in real time, for its own threads
                return self.__wrapped__(*args, **kwargs)
        return self._simulated(self.__wrapped__, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "__wrapped__"), name)

    def __instancecheck__(self, instance: object) -> bool:
        simulated = SIMULATED_TYPES.get(self.__wrapped__, tuple)()
        return isinstance(instance, (self.__wrapped__, simulated))

    def __mro_entries__(self, bases: object) -> tuple[type]:
        return (self.__wrapped__,)

    def __getitem__(self, parameters: object) -> Any:
        return self.__wrapped__[parameters]

    def __or__(self, other: object) -> Any:
        return self.__wrapped__ | other

    def __ror__(self, other: object) -> Any:
        return other | self.__wrapped__


_stand_ins = {id(real): StandIn(real, simulated) for real, simulated in FUNCTIONS.items()}
_lock = threading.Lock()


def simulate_threads(simulation: VirtualTime) -> None:
    """Prepare a simulation for blocking programs, unless that has been done. Raises `InvalidValue`."""
    if here.simulation is not None:
        return
    check_python()
    if (library := patcher()) is not None:
        raise InvalidValue(f"cannot simulate threads under {library}; run this test without its monkey patch")
    if reason := describe_mocked_clock():
        raise InvalidValue(reason)
    watch_collections()
    simulation.guard, here.simulation = guard, simulation
    trio.lowlevel.spawn_system_task(_close_after_run, simulation)
    with _lock:
        replace_globals(_stand_ins)
        _attributes.add_user(simulation)


async def _close_after_run(simulation: VirtualTime) -> None:
    try:
        await trio.sleep_forever()
    finally:
        here.simulation = None
        with _lock:
            _attributes.remove_user(simulation)
            if not _attributes.users:
                replace_globals({id(stand_in): stand_in.__wrapped__ for stand_in in _stand_ins.values()})


def _as_method(simulated: Callable[..., Any], real: Any) -> Any:
    stand_in = StandIn(real, simulated)
    return wraps(real)(lambda *args, **kwargs: stand_in(*args, **kwargs))  # noqa: PLW0108


_attributes = Patches({key: partial(_as_method, simulated) for key, simulated in ATTRIBUTES.items()})
"""Its users are the simulations of all threads. The last one to end restores the functions too."""
