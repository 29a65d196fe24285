"""A container's HTTP probes, with the kubelet's timing and thresholds."""

import random
import time

import httpx

_client = httpx.Client(limits=httpx.Limits(max_keepalive_connections=0))


class Probe:
    """One probe. `result` is `None` until it has succeeded or reached its failure threshold."""

    def __init__(self, spec, address):
        self._spec = spec
        self._failures = 0
        self.result = None if spec else True
        if spec:
            self._url = f"http://{address}:{spec['httpGet']['port']}{spec['httpGet']['path']}"
            delay = spec.get("initialDelaySeconds", 0) + random.uniform(0, spec["periodSeconds"])
            self._due = time.monotonic() + delay

    def run_if_due(self):
        if not self._spec or time.monotonic() < self._due:
            return
        self._due = time.monotonic() + self._spec["periodSeconds"]
        try:
            _client.get(self._url, timeout=self._spec["timeoutSeconds"]).raise_for_status()
        except httpx.HTTPError:
            self._failures += 1
            if self._failures >= self._spec["failureThreshold"]:
                self.result = False
        else:
            self._failures, self.result = 0, True

    def is_answered(self):
        """Return whether the server still takes requests, whatever their status."""
        try:
            _client.get(self._url, timeout=self._spec["timeoutSeconds"])
        except httpx.RemoteProtocolError, httpx.ReadError:
            pass  # one of uvicorn's processes can accept a connection as it stops, while the others serve on
        except httpx.HTTPError:
            return False
        return True


class Probes:
    """The three probes of a container. A missing one counts as successful."""

    def __init__(self, container, address):
        self._startup, self._readiness, self._liveness = (
            Probe(container.get(f"{kind}Probe"), address) for kind in ("startup", "readiness", "liveness")
        )

    def run_if_due(self):
        if not self._startup.result:
            self._startup.run_if_due()
        if self._startup.result:
            self._readiness.run_if_due()
            self._liveness.run_if_due()

    @property
    def is_ready(self):
        return bool(self._startup.result and self._readiness.result)

    @property
    def has_failed(self):
        """Whether the kubelet would restart the container."""
        return False in (self._startup.result, self._liveness.result)
