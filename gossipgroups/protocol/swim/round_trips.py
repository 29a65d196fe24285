"""Adaptive ack timeout based on measured RTTs (Jacobson, SIGCOMM 1988, appendix A).

The timeout is the smoothed RTT over all peers plus a multiple of its mean deviation, clamped to the
configured bounds. It rises quickly and decays slowly because a single peer may be much more distant than the
rest. Late acks within one period are sampled too, so that the estimate can follow a network that slows down.

The bounds are `Config.probe_timeout_min` and `Config.probe_timeout`, which is also the initial value. Only
direct acks are sampled. The first sample becomes the mean, and half of it the deviation.
"""

from gossipgroups.config import Config

MEAN_GAIN = 1 / 16
RISING_GAIN, FALLING_GAIN = 1 / 8, 1 / 64
"""Smoothing gains for a rising and a falling deviation. Jacobson uses 1/4 for both, and 1/8 for the mean."""
DEVIATIONS = 6.0
"""How many mean deviations are added to the mean. Jacobson's implementation uses 4."""


class RoundTrips:
    """RTT estimator for one node's probes, in seconds."""

    def __init__(self, config: Config) -> None:
        self._shortest, self._longest = config.probe_timeout_min, config.probe_timeout
        self.mean: float | None = None
        self._deviation = 0.0
        self.bound: float = 0.0
        """What a round trip rarely exceeds. Unlike `timeout`, it has no minimum."""
        self.timeout: float = self._longest
        """How long to wait for an ack."""

    def note(self, seconds: float) -> None:
        """Add an RTT sample."""
        if self.mean is None:
            self.mean, self._deviation = seconds, seconds / 2
        else:
            error = seconds - self.mean
            self.mean += MEAN_GAIN * error
            excess = abs(error) - self._deviation
            self._deviation += (RISING_GAIN if excess > 0 else FALLING_GAIN) * excess
        self.bound = min(self.mean + DEVIATIONS * self._deviation, self._longest)
        self.timeout = min(max(self.bound, self._shortest), self._longest)
