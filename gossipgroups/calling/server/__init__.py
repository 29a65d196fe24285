"""The serving side: `Server` for uvicorn, and `advertising` and `tls` for any other server.

This file imports nothing, so that those two need no uvicorn. The modules use each other as follows:

    server --+--> member --> advertising, address
             +--> stop --> connections --> uvicorn_internals
             +--> sealed_connection, tls
             +--> conversations, event_streams, lifespan, readiness, request_limit, signals
"""
