"""Finds the frames in which the application's coroutines and threads are waiting."""

import gc
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from traceback import walk_stack
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType

from gossipgroups.process.green_threads import main_thread_id, native

HIDDEN_PACKAGES = sys.stdlib_module_names | {"gossipgroups", "trio"}
MAX_FRAMES = 8
_native_ident = native("_thread").get_ident


def awaiting_frames(awaitable: object) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine, outermost first."""
    for kind, link in (("cr", "cr_await"), ("ag", "ag_await"), ("gi", "gi_yieldfrom")):
        if frame := getattr(awaitable, f"{kind}_frame", None):
            yield frame
            yield from awaiting_frames(getattr(awaitable, link))
            return
    # No attribute leads from `athrow()` to its generator, such as that of an `asynccontextmanager`.
    for inner in gc.get_referents(awaitable):
        if isinstance(inner, AsyncGeneratorType | CoroutineType | GeneratorType):
            yield from awaiting_frames(inner)


def stack_reader() -> Callable[[], list[FrameType]]:
    """Return a function with which any thread can read this thread's frames, outermost first."""
    ident = _native_ident()
    green = getattr(sys.modules.get("greenlet"), "getcurrent", object)()

    def read() -> list[FrameType]:
        innermost = getattr(green, "gr_frame", None) or sys._current_frames().get(ident)
        return [frame for frame, _ in walk_stack(innermost)][::-1] if innermost else []

    return read


def main_thread_frames() -> list[FrameType]:
    """Return the main thread's frames, innermost first."""
    innermost = sys._current_frames().get(main_thread_id())
    return [frame for frame, _ in walk_stack(innermost)] if innermost else []


def package_of(frame: FrameType) -> str:
    """Return the name of the top-level package that a frame belongs to."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def describe_frames(frames: Iterable[FrameType]) -> str:
    """Return the application's frames on one line. Unlike a traceback, this reads no files."""
    frames = list(frames)
    shown = [frame for frame in frames if package_of(frame) not in HIDDEN_PACKAGES] or frames
    # In a long stack, the application lies somewhere between a server's frames and a client's.
    innermost = {package_of(frame): frame for frame in shown}
    kept = shown if len(shown) <= MAX_FRAMES else {*innermost.values(), *shown[-MAX_FRAMES // 2 :]}
    places = (
        f"{one.f_code.co_filename}:{one.f_lineno} in {one.f_code.co_name}" if one in kept else "..."
        for one in shown
    )
    return " > ".join(place for place, _ in groupby(places)) or "a place without Python source"
