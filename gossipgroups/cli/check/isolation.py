"""Diagnoses a host that is cut off from all others. Performs no I/O.

From such a host, every peer looks faulty, and each of those findings sends the operator to another host.
"""

from collections.abc import Collection, Iterator

from gossipgroups.cli.check.contacts import Contact, DeliveryError
from gossipgroups.cli.check.findings import Cause, Finding, error, note
from gossipgroups.cli.check.running import NodeReport

_SUSPECTS = "network, keys, and firewall for UDP in both directions"
_OR_ELSE = (Cause.FIREWALL, Cause.HOST, Cause.KEYS)


def diagnose_isolation(contacts: Collection[Contact], node: NodeReport | None) -> Iterator[Finding]:
    """Yield a finding if no other host's node replies. `contacts` are the probes of other hosts.

    It is an error only beside an error about a silent peer, so it never changes the exit status.
    """
    statuses = [] if node is None else node.statuses_on_other_hosts()
    has_reply = any(contact.replies or contact.unknown_key for contact in contacts)
    if has_reply or "alive" in statuses:
        return
    # A closed port shows that the peer has exited, which explains its silence.
    hosts = {contact.address.host for contact in contacts if contact.error is not DeliveryError.CLOSED}
    if len(hosts) > 1:
        yield error(
            Cause.ISOLATED,
            f"this host gets no reply from the nodes on {len(hosts)} other hosts, so it is cut off, unless "
            f"they have all failed. Before you follow the findings about them, check this host's {_SUSPECTS}",
            *_OR_ELSE,
        )
    elif hosts and node is not None:
        yield error(
            Cause.ISOLATED,
            f"this host gets no reply from {hosts.pop()}, and has no other peer to compare with, so either "
            f"host may be at fault. If the node there is running, check each host's {_SUSPECTS}",
            *_OR_ELSE,
        )
    elif not contacts and "dead" in statuses:  # nodes that have been dead for long are not probed
        yield note(
            Cause.ISOLATED,
            "this host sees no alive node on any other host, and has declared "
            f"{statuses.count('dead')} dead. If they still run, check this host's {_SUSPECTS}",
        )
