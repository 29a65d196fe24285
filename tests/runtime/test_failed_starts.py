"""The library, the command and the tooz driver name the same cause of a failed start, in virtual time."""

import pytest
import trio

import gossipgroups as gg
from gossipgroups.cli.running import explain
from gossipgroups.testing import Constant, Line
from sims.harness.coordinators import open_coordinators

KEY = gg.Key(b"a" * 32)


def explain_in_tooz(error):
    tooz = pytest.importorskip("tooz", reason="the extra 'tooz' is not installed")
    from gossipgroups.tooz.results import translated

    with pytest.raises(tooz.ToozError) as caught, translated():
        raise error
    return str(caught.value)


@pytest.fixture(params=[str, explain, explain_in_tooz], ids=["library", "command", "tooz"])
def describe(request):
    return request.param


async def failed_start(hosts, **options):
    async def start():
        async with gg.open_coordinator("worker", **{"bind": "0.0.0.0:7946", "seeds": ["seed"], **options}):
            pass

    with pytest.raises(gg.SeedsUnreachable) as caught:
        await hosts.network.run("worker", start)
    return caught.value


@pytest.mark.long
async def test_missing_key_is_named(describe, autojump_clock):
    async with open_coordinators(1, ("seed", "worker")) as hosts:
        await hosts.start("seed", seeds=["seed"], keys=gg.KeyRing([KEY, gg.PLAIN]))
        error = await failed_start(hosts)
    assert error.key_id == KEY.id
    assert f"answers with key {KEY.id}" in describe(error)
    assert "alone" not in describe(error)


async def test_seed_that_sends_only_its_cookie_is_not_called_silent(describe, autojump_clock):
    async with open_coordinators(1, ("seed", "worker"), Line(latency=Constant(0.1))) as hosts:
        await hosts.start("seed", seeds=["seed"])

        async def lose_seed_after_its_cookie():
            await trio.sleep(0.15)
            hosts.kill("seed", silent=True)

        hosts.nursery.start_soon(lose_seed_after_its_cookie)
        error = await failed_start(hosts)
    assert (error.received, error.key_id) == (0, None)
    assert "a seed replied" in describe(error)
    assert "alone" not in describe(error)


async def test_silence_comes_with_the_advice_to_start_alone_and_the_hint_about_cluster_names(
    describe, autojump_clock
):
    async with open_coordinators(1, ("seed", "worker")) as hosts:
        error = await failed_start(hosts)
    assert "alone" in describe(error)
    assert "write gossip:///seed" in describe(error)


def test_loopback_socket_is_named(describe):
    message = describe(gg.SeedsUnreachable(("seed:7946",), 5.0, "127.0.0.1:5"))
    advice = "--bind 0.0.0.0:0" if describe is explain else "bind='0.0.0.0:0'"
    assert f"bound to 127.0.0.1:5, which reaches only this machine; use {advice}" in message


def test_slow_download_is_named(describe):
    message = describe(gg.SeedsUnreachable(("seed:7946",), 5.0, received=7))
    option = "--join-timeout" if describe is explain else "join_timeout"
    assert f"got 7 record(s); raise {option}" in message
    assert "alone" not in message
