"""Cumulative distribution functions (CDFs) of time, sampled on a uniform grid."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from gossipgroups.plan.network import Distribution


@dataclass(frozen=True, slots=True)
class Curve:
    """The CDF of the time at which an event occurs.

    `values[i]` is the probability by `i * step` seconds. Values never decrease. Before time 0 the probability
    is 0, and after the last step it stays the same.
    """

    step: float
    values: Sequence[float]

    def later(self, seconds: float) -> Curve:
        """Return the CDF shifted by a constant delay of `seconds`."""
        return self.mixed(((seconds, 1.0),))

    def mixed(self, delays: Distribution) -> Curve:
        """Return the convolution of this curve with a distribution of delays.

        If the probabilities of the delays sum to less than 1, the event may never happen.
        """
        size = len(self.values)
        total = [0.0] * size
        for seconds, probability in delays:
            whole, fraction = divmod(seconds / self.step, 1.0)
            shift = int(whole)
            if shift >= size:
                continue
            near, far = probability * (1 - fraction), probability * fraction
            total[shift] += near * self.values[0]
            for index, (before, value) in enumerate(
                zip(self.values[: size - shift - 1], self.values[1 : size - shift], strict=True), shift + 1
            ):
                total[index] += near * value + far * before
        return Curve(self.step, total)

    def both(self, other: Curve) -> Curve:
        """Return the CDF of the later of two independent events."""
        return Curve(self.step, [a * b for a, b in zip(self.values, other.values, strict=True)])

    def either(self, other: Curve) -> Curve:
        """Return the CDF of the earlier of two independent events."""
        return Curve(
            self.step,
            [1 - (1 - a) * (1 - b) for a, b in zip(self.values, other.values, strict=True)],
        )

    def blend(self, other: Curve, probability: float) -> Curve:
        """Return a mixture that follows this curve with the given probability, and otherwise `other`."""
        pairs = zip(self.values, other.values, strict=True)
        return Curve(self.step, [probability * a + (1 - probability) * b for a, b in pairs])

    def power(self, exponent: float) -> Curve:
        """Return the CDF of the maximum of `exponent` independent samples."""
        return Curve(self.step, [value**exponent for value in self.values])

    def at(self, seconds: float) -> float:
        """Return the probability that the event has happened by this time."""
        return self.values[min(int(seconds / self.step), len(self.values) - 1)]

    def sooner_by(self, seconds: float) -> float:
        """Return P(X + seconds < Y) for independent samples X and Y of this distribution."""
        shifted = self.later(seconds).values
        rises = (a - before for before, a in pairwise(self.values))
        means = ((a + before) / 2 for before, a in pairwise(shifted))
        return sum(rise * mean for rise, mean in zip(rises, means, strict=True))

    def quantile(self, probability: float) -> float:
        """Return the time by which the event has occurred with the given probability."""
        before = 0.0
        for index, value in enumerate(self.values):
            if value >= probability:
                fraction = (probability - before) / (value - before) if value > before else 0.0
                return (index - 1 + fraction) * self.step if index else 0.0
            before = value
        return len(self.values) * self.step

    def distribution(self, count: int = 50) -> Distribution:
        """Approximate the CDF by a discrete distribution of `count` equally likely times."""
        return tuple((self.quantile((index + 0.5) / count), 1 / count) for index in range(count))
