"""The hash rings of tooz partitioners in real processes follow joins, stops and kills."""

import random
import socket

import pytest

from tests.tooz.crew import open_crew, problems
from tests.tooz.seed import running_seed

pytestmark = pytest.mark.long
POLL_INTERVAL = 0.05


async def test_rings_follow_each_change_and_a_burst_of_them():
    rng = random.Random(1)
    with running_seed() as seed:
        async with open_crew(f"gossip://{seed}?preset=local", POLL_INTERVAL) as crew:
            for _ in range(4):
                await crew.join()
            assert await crew.agree(), "after the joins"
            crew.kill(rng.choice(crew.live))
            assert await crew.agree(), "after a kill"
            # These overlap, and so a member can also end while it starts.
            for _ in range(2):
                await crew.join()
                crew.kill(rng.choice(crew.live))
                await crew.join()
                await crew.stop(rng.choice(crew.live))
            assert await crew.agree(), "after the burst"
            await crew.gone()
            assert problems(crew.all) == []
            assert len(crew.live) == 3


async def test_member_that_cannot_join_is_a_problem(capfd):
    with socket.socket(type=socket.SOCK_DGRAM) as silent_seed:
        silent_seed.bind(("127.0.0.1", 0))
        port = silent_seed.getsockname()[1]
        async with open_crew(f"gossip://127.0.0.1:{port}?join_timeout=0.2", POLL_INTERVAL) as crew:
            member = await crew.join()
            await member.ended.wait()
            assert problems([member]) == [f"{member.name} exited with status 1"]
    assert "no answer" in capfd.readouterr().err
