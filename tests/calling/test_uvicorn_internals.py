"""A uvicorn whose internals have changed is refused at the start, instead of failing in a stop."""

import pytest
import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from gossipgroups import InvalidValue, get_coordinator
from gossipgroups.calling import Server
from gossipgroups.calling.server import uvicorn_internals
from tests.calling.world import GROUP, config_of, simulated

REFUSAL = r"with uvicorn \d.*internals have changed.*{}.*install an older uvicorn"


async def app(scope, receive, send):
    pass


def test_missing_method_of_the_server_is_refused(monkeypatch):
    overridden = {name for name in vars(Server).keys() & vars(uvicorn.Server) if not name.startswith("__")}
    assert overridden - {"serve"} <= set(uvicorn_internals.HOOKS)
    monkeypatch.delattr(uvicorn.Server, "main_loop")
    with pytest.raises(InvalidValue, match=REFUSAL.format("main_loop")):
        Server(config_of(app), get_coordinator("gossip://", "a"), GROUP)


@pytest.mark.parametrize(("owner", "name"), [(ServerState, "tasks"), (H11Protocol, "scope")])
@simulated
async def test_missing_attribute_is_refused_before_the_port_opens(world, monkeypatch, owner, name):
    def initialise_without_it(self, *arguments, **options):
        initialise(self, *arguments, **options)
        delattr(self, name)

    initialise = owner.__init__
    monkeypatch.setattr(owner, "__init__", initialise_without_it)

    async def program(coordinator):
        server = Server(config_of(app), coordinator, GROUP)
        with pytest.raises(InvalidValue, match=REFUSAL.format(name)):
            await server.serve()
        assert not server.started

    await world.call(program)
