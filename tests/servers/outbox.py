"""The application that the recipes import. Its jobs record their starts and cleanups in the file `notes`."""

import asyncio
import os
import signal
import time

CLEANUP_SECONDS = 0.3
"""Long enough for a successor that does not wait to overlap."""


def note(word):
    with open("notes", "a") as notes:
        notes.write(f"{word} {os.getpid()}\n")


def begin():
    if os.path.exists("fail-once"):
        os.remove("fail-once")
        raise ConnectionError("the database is restarting")
    note("started")


def relay_outbox(stop):
    begin()
    stop.wait()
    if os.path.exists("second-sigterm"):
        os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(CLEANUP_SECONDS)
    note("cleaned")


async def relay_outbox_async():
    begin()
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(CLEANUP_SECONDS)
        note("cleaned")


def application(environ, start_response):
    start_response("204 No Content", [])
    return []


async def asgi_application(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})
