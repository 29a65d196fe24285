"""The stand-in for the scheduler and the kubelet: runs every pod of a namespace, and reports its status."""

import json
import random
import signal
import subprocess
import threading
import time
from contextlib import suppress

from tests.kubernetes.control_plane import NODE, api
from tests.kubernetes.probes import Probe, Probes
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.verdict import PodRecord

SECRET_SYNC_SECONDS = (4, 12)
"""The range of intervals at which a pod's secrets are updated. A real kubelet takes 60 to 90 s."""


class Pod(threading.Thread):
    """The life of one pod. A container that fails is not restarted, because that already fails the test."""

    def __init__(self, pod, name_server, logs):
        super().__init__(name=pod["metadata"]["name"], daemon=True)
        self._metadata, self._spec = pod["metadata"], pod["spec"]
        self._path = "/namespaces/{namespace}/pods/{name}".format(**self._metadata)
        self._sandbox = Sandbox(pod, name_server)
        self.address = self._sandbox.address
        self.record = PodRecord(logs / f"{self._metadata['name']}.{self._sandbox.id}.log")
        self.record.log.touch()
        self.deleted = threading.Event()
        self.has_been_ready = False

    def run(self):
        self._sandbox.start(self.record.log)
        failure = self._supervise()
        if self.record.is_killed:
            self._sandbox.process.wait()
        else:
            self.record.failure = failure
            self._terminate()
        self.deleted.wait()
        self._sandbox.remove()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._metadata["uid"]}}
        api().request("DELETE", self._path, json=options)

    def kill(self):
        """Send SIGKILL now. The address then vanishes, and the pod is deleted without a grace period.

        The peers see the pod's connections close, but no closed port. That is the worst case, in which the
        address vanishes before they can probe it.
        """
        self._sandbox.drop_incoming_packets()
        self.record.is_killed = True
        # A successor can start before the process has been reaped, so that would be too late for the end.
        self.record.ended_at = time.time()
        self.record.stopping_at = min(self.record.stopping_at, self.record.ended_at)
        self._sandbox.send_signal(signal.SIGKILL)
        self.deleted.set()

    def _supervise(self):
        """Return when the pod is deleted, or with a description when its container fails."""
        probes = Probes(self._spec["containers"][0], self.address)
        reported, sync_at = None, 0
        # The kubelet notices a new container, and publishes its address, within a second.
        while not self.deleted.wait(1 if reported is None else 0.25):
            if (status := self._sandbox.process.poll()) is not None:
                return f"exited with status {status}"
            probes.run_if_due()
            if probes.has_failed:
                return "failed its startup or liveness probe"
            if probes.is_ready != reported:
                reported = probes.is_ready
                self.has_been_ready |= reported
                self._report(is_ready=reported)
            if time.monotonic() > sync_at:
                sync_at = time.monotonic() + random.uniform(*SECRET_SYNC_SECONDS)
                self._sandbox.project_secrets()
        return None

    def _report(self, is_ready):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        status = {
            "phase": "Running",
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
        }
        headers = {"Content-Type": "application/merge-patch+json"}
        api().patch(f"{self._path}/status", json={"status": status}, headers=headers)

    def _terminate(self):
        """Send SIGTERM, and SIGKILL at the end of the grace period."""
        self.record.stopping_at = time.time()
        self._sandbox.send_signal(signal.SIGTERM)
        threading.Thread(target=self._watch_server, daemon=True).start()
        with suppress(subprocess.TimeoutExpired):
            self._sandbox.process.wait(self._spec["terminationGracePeriodSeconds"])
        self._sandbox.send_signal(signal.SIGKILL)
        status = self._sandbox.process.wait()
        if self.record.is_killed:
            return
        self.record.ended_at = time.time()
        if status not in (0, 128 + signal.SIGTERM) and not self.record.failure:
            self.record.failure = f"stopped with status {status}"

    def _watch_server(self):
        probe = Probe(self._spec["containers"][0]["readinessProbe"], self.address)
        while probe.is_answered():
            time.sleep(0.5)
        self.record.silent_at = time.time()


class Kubelet(threading.Thread):
    """Binds each new pod of a namespace to the only node, and runs it."""

    def __init__(self, namespace, name_server, logs):
        super().__init__(daemon=True)
        self._path = f"/namespaces/{namespace}/pods"
        self._name_server, self._logs = name_server, logs
        self._pods = {}

    @property
    def pods(self):
        """All pods so far, including those that have ended."""
        return list(self._pods.values())

    def run(self):
        while True:  # the API server ends a watch after some time
            # This etcd is too old for a watch that starts at the latest version.
            with api().stream("GET", f"{self._path}?watch=1&resourceVersion=0", timeout=None) as watch:
                for line in watch.iter_lines():
                    self._handle(json.loads(line)["object"])

    def _handle(self, pod):
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        if uid not in self._pods:
            binding = {"metadata": {"name": name}, "target": {"name": NODE}}
            api().post(f"{self._path}/{name}/binding", json=binding)
            started = Pod(pod, self._name_server, self._logs)
            started.start()
            self._pods[uid] = started
        if "deletionTimestamp" in pod["metadata"]:
            self._pods[uid].deleted.set()
