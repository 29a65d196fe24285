"""Real processes of a service with a key roll from the previous release, and then rotate the key."""

import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from gossipgroups import KeyFile, KeyRing, get_coordinator
from gossipgroups.api.base import latest_handle_of
from gossipgroups.calling.rules.choice import SEALED_PORT
from gossipgroups.calling.tls.keychain import REMOVAL_GRACE
from tests.calling.sealed import NEW, OLD
from tests.support.process import Process
from tests.support.releases import PRESENT, PREVIOUS_RELEASE, Release
from tests.support.waiting import LIMIT, wait_until

SERVICE = Path(__file__).with_name("self_calling_service.py")


class Service(ExitStack):
    def __init__(self, keys):
        super().__init__()
        self.running, self.processes = {}, []
        self.seed = self.enter_context(
            get_coordinator(f"gossip:///shop?bind=127.0.0.1:0&keys={keys}", seeds=())
        )
        self._url = f"gossip://{self.seed.node.address}/shop?bind=127.0.0.1:0&keys={keys}"

    def start(self, name, release):
        process = Process(sys.executable, "-P", str(SERVICE), self._url, name, env=release.environment)
        self.callback(process.popen.stdin.close)
        self.callback(process.end)
        self.callback(process.popen.kill)
        assert process.wait_for("started")["code"].startswith(str(release.folder))
        self.running[name] = process
        self.processes.append(process)

    def stop(self, name):
        process = self.running.pop(name)
        process.popen.terminate()
        status, _, errors = process.end()
        assert status == 0, errors

    def wait_for_calls(self):
        """Wait for a new reply to each process from each member."""

        def missing():
            return [
                (caller, member)
                for caller, process in self.running.items()
                for member in self.running
                if not any(reply.get("member") == member for reply in process.records()[marks[caller] :])
            ]

        marks = {name: len(process.records()) for name, process in self.running.items()}
        wait_until(lambda: not missing(), missing)

    def events(self, kind):
        return [event for process in self.processes for event in process.events(kind)]


@pytest.mark.long
def test_service_that_calls_its_own_group_upgrades_and_rotates_without_losing_a_post(tmp_path):
    def set_keys(*ring):
        keys.write(KeyRing(ring))
        expected = {tuple(key.id for key in ring)}
        wait_until(lambda: {node.key_ids for node in service.seed.nodes() if node.status.live} == expected)

    keys, released = KeyFile(tmp_path / "cluster.keys"), Release.from_git(PREVIOUS_RELEASE)
    keys.write(KeyRing([OLD]))
    with Service(keys.path) as service:
        for number in range(3):
            service.start(f"old{number}", released)
        for number in range(3):
            service.wait_for_calls()
            service.stop(f"old{number}")
            service.start(f"new{number}", PRESENT)
        service.wait_for_calls()
        members = service.seed.get_members_with_capabilities("orders").get(LIMIT)
        assert [list(capabilities) for capabilities in members.values()] == [[SEALED_PORT]] * 3

        for ring in ([OLD, NEW], [NEW, OLD], [NEW]):
            set_keys(*ring)
        # Each node reads the file within 2 s, so by then all have ended the old key's connections.
        wait_until(lambda: latest_handle_of(service.seed).keys.seconds_since_removal(OLD) > REMOVAL_GRACE + 3)
        service.wait_for_calls()
        for process in service.running.values():
            process.popen.terminate()
        assert [process.end()[0] for process in service.running.values()] == [0] * 3

    assert service.events("failed") == []
    confirmed = Counter(event["order"] for event in service.events("confirmed"))
    assert Counter(event["order"] for event in service.events("received")) == confirmed
    print(f"none of {len(confirmed)} POSTs failed")
