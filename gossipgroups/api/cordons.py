"""Sets and lifts cordons, for both kinds of coordinator."""

from ipaddress import ip_address

from gossipgroups.api.arguments import Name
from gossipgroups.errors import GroupAlreadyExists, GroupNotCreated, InvalidValue, shortened
from gossipgroups.process.futures import Future
from gossipgroups.protocol.cordons import host_cordon, member_cordon
from gossipgroups.protocol.groups.rules import Create, Delete
from gossipgroups.protocol.ids import check_name
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle


def set_cordon(handle: NodeHandle, member_id: Name | None, host: str | None, *, is_set: bool) -> Future[bool]:
    """Return whether the change converged in time. It is no error if there is nothing to change."""
    cordon = _choose_cordon(handle.settings.name, member_id, host)
    converged = handle.send(Operation(Create(cordon) if is_set else Delete(cordon))).converged
    result: Future[bool] = Future()

    def pass_on() -> None:
        if converged.error is None:
            result.set_result(converged.result())
        elif isinstance(converged.error, GroupAlreadyExists | GroupNotCreated):
            result.set_result(True)
        else:
            result.set_exception(converged.error)

    converged.call_when_done(pass_on)
    return result


def _choose_cordon(own_id: str, member_id: Name | None, host: str | None) -> str:
    if host is None:
        name = own_id if member_id is None else check_name("member id", member_id)
        return check_name("the member id with the prefix of a cordon", member_cordon(name))
    if member_id is not None:
        raise InvalidValue("a cordon is for either a 'member_id' or a 'host'; pass one of them")
    try:
        return host_cordon(ip_address(str(host)).compressed)
    except ValueError:
        raise InvalidValue(
            f"'host' must be an IP address, such as coordinator.node.address.host, got {shortened(host)}"
        ) from None
