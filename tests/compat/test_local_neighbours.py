"""A process of the previous release starts beside a local node of the checkout."""

import pytest

from gossipgroups import get_coordinator
from tests.support.local_socket import wait_for_local_socket
from tests.support.releases import PREVIOUS_RELEASE, Release

PROGRAM = """
import os
from gossipgroups import get_coordinator

os.environ["GOSSIPGROUPS_CLUSTER"] = "shop"
with get_coordinator("gossip://", "old") as coordinator:
    print(*(node.name for node in coordinator.nodes()))
"""


@pytest.mark.usefixtures("own_runtime_directory")
def test_previous_release_starts_beside_a_local_node_of_another_cluster():  # until 0.12.0
    """It refuses if that node lacks `reads_variables`, and is in the cluster that the URL alone selects."""
    with get_coordinator("gossip://", "new") as coordinator:
        wait_for_local_socket(str(coordinator.node.address))
        assert Release.from_git(PREVIOUS_RELEASE).run("-c", PROGRAM).split() == ["old"]
