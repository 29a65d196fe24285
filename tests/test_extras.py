"""Without its extra, each public feature names that extra. The rest of the library needs none."""

import pytest

from gossipgroups.extras import requiring_extra
from tests.support.commands import run_code

OPTIONAL = {
    *("anyio", "click", "distributed", "dns", "httpx", "httpx2", "hypothesis", "ifaddr", "prometheus_client"),
    *("pytest", "rich", "sse_starlette", "starlette", "tooz", "uvicorn", "zeroconf"),
}
TRANSPORT = "import gossipgroups.calling; gossipgroups.calling.{}(gossipgroups.get_coordinator(), 'agents')"
SEED = "import gossipgroups; gossipgroups.get_coordinator('gossip://{}?keys=plain')"
COMMAND = "import runpy; sys.argv[1:] = {1!r}.split(); runpy.run_module({0!r}, run_name='__main__')"


def run_without(packages: set[str], code: str):
    return run_code(f"import sys; sys.modules.update(dict.fromkeys({sorted(packages)})); {code}")


def assert_names_extra(output: str, extra: str) -> None:
    # Python adds a note to an error that a lazy import raises.
    *_, last_line = (line for line in output.splitlines() if not line.startswith("lazy import of"))
    assert f"the extra '{extra}'" in last_line
    assert f"pip install '.[{extra}]'" in last_line


@pytest.mark.long
@pytest.mark.parametrize(
    ("code", "extra"),
    [
        ("from gossipgroups.calling import Server", "calling"),
        (TRANSPORT.format("GroupTransport"), "calling"),
        (TRANSPORT.format("AsyncGroupTransport"), "calling"),
        ("from gossipgroups.web import make_app", "web"),
        ("from gossipgroups.testing.strategies import schedules", "testing"),
        ("from gossipgroups.tooz import GossipDriver", "tooz"),
        (SEED.format("_gossip._udp.example.invalid"), "dns"),
        (SEED.format("_gossip._udp.local"), "zeroconf"),
    ],
)
def test_feature_names_its_extra(code: str, extra: str) -> None:
    assert_names_extra(run_without(OPTIONAL, code).stderr, extra)


@pytest.mark.long
@pytest.mark.parametrize(
    ("module", "arguments", "missing", "extra"),
    [
        ("gossipgroups.cli", "--help", OPTIONAL, "cli"),
        ("gossipgroups.cli", "node --alone --http 0", {"starlette"}, "web"),
        ("gossipgroups.cli", "node --alone --http 0", {"uvicorn"}, "web"),
        ("gossipgroups.testing", "--help", OPTIONAL, "testing"),
        ("gossipgroups.testing", "--help", {"pytest"}, "testing"),
    ],
)
def test_command_names_its_extra(module: str, arguments: str, missing: set[str], extra: str) -> None:
    result = run_without(missing, COMMAND.format(module, arguments))
    assert (result.returncode, "Traceback" in result.stderr) == (2, False)
    assert_names_extra(result.stderr, extra)


@pytest.mark.long
def test_other_public_names_need_no_extra() -> None:
    modules = ("", ".jobs", ".plan", ".testing", ".testing.rpc")
    imports = [f"from gossipgroups{module} import *" for module in modules]
    imports.append("from gossipgroups.calling import Clients, ServerTLS, advertised")
    result = run_without(OPTIONAL, "; ".join(imports))
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.long
def test_client_without_uvicorn_can_inspect_its_package() -> None:
    result = run_without(OPTIONAL, "import inspect, gossipgroups.calling as c; print(inspect.getmembers(c))")
    assert "GroupTransport" in result.stdout, result.stderr


def test_missing_module_of_the_library_blames_no_extra() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"^No module named"), requiring_extra("a feature", "web"):
        __import__("gossipgroups.absent")
