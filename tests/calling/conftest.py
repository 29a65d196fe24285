import ssl

import httpx
import httpx2
import pytest


@pytest.fixture(autouse=True)
def _skip_loading_certificates(monkeypatch):
    """Loading the system's certificates takes longer than most of these tests take to run."""
    for http in (httpx, httpx2):
        monkeypatch.setattr(http, "create_ssl_context", lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
