"""Request bodies that report an error of their own source, which must not count against a member.

A proxy's upload may be another client's download, and then raises the same classes as our connection.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from functools import cache
from typing import Any


class _Upload:
    def __init__(self, source: Any, on_error: Callable[[], None]) -> None:
        self._source, self._on_error = source, on_error

    def __getattr__(self, name: str) -> Any:
        return getattr(self._source, name)  # an inner transport may read the fields of a multipart body


class _SyncUpload(_Upload):
    def __iter__(self) -> Iterator[bytes]:
        try:
            yield from self._source
        except Exception:
            self._on_error()
            raise

    def close(self) -> None:
        self._source.close()


class _AsyncUpload(_Upload):
    async def __aiter__(self) -> AsyncIterator[bytes]:
        chunks = aiter(self._source)
        try:
            async for chunk in chunks:
                yield chunk
        except Exception:
            self._on_error()
            raise
        finally:
            if isinstance(chunks, AsyncGenerator):
                await chunks.aclose()

    async def aclose(self) -> None:
        await self._source.aclose()


def watch_upload(http: Any, source: Any, on_error: Callable[[], None]) -> Any:
    """Return a body like `source`, for the package `http`, that calls `on_error` if the source raises."""
    return _class_for(http, isinstance(source, Iterable), isinstance(source, AsyncIterable))(source, on_error)


@cache
def _class_for(http: Any, is_sync: bool, is_async: bool) -> Any:
    bases: list[type] = []
    if is_sync:
        bases += [_SyncUpload, http.SyncByteStream]
    if is_async:
        bases += [_AsyncUpload, http.AsyncByteStream]
    return type("Upload", tuple(bases), {})
