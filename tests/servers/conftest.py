"""The fixtures that the tests of this folder share."""

import os
import signal
from contextlib import suppress

import pytest

import gossipgroups as gg
from tests.servers.recipes import Site
from tests.support.waiting import address_of, free_port


@pytest.fixture
def site(tmp_path):
    with (
        gg.get_coordinator(f"gossip://?bind=127.0.0.1:{free_port()}", "seed", seeds=()) as seed,
        gg.get_coordinator("gossip://", "peer", seeds=[address_of(seed)]) as peer,
    ):
        site = Site(seed, peer, tmp_path)
        yield site
        if site.server is not None:
            with site.server, suppress(ProcessLookupError, PermissionError):
                os.killpg(site.server.pid, signal.SIGKILL)
