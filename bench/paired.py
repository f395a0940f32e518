"""Paired comparison of two versions: decides whether a cost has grown by more than the noise can explain.

Two processes of the same code differ by a few percent for as long as they live, because their memory layouts
and hash seeds differ. More rounds in the same processes do not reveal that offset. So the unit of the
statistic is a *pair*: new processes of both versions, which take many short turns. Each pair yields one ratio
for each figure, and the spread of these ratios is the noise of this run.

The test is the one-sided paired t-test on the logarithms of the costs, with the Bonferroni correction for the
number of figures. It is valid only if the number of pairs is fixed before the first result is known.
"""

import math
from collections.abc import Mapping, Sequence
from functools import cache
from statistics import fmean, geometric_mean, stdev
from typing import Final, NamedTuple

TOLERANCE: Final = 1.1
"""Ratio to the previous version up to which a cost is accepted."""
FALSE_ALARMS: Final = 0.05
"""Highest probability that a run fails if every ratio is exactly `TOLERANCE`."""


class Change(NamedTuple):
    """The cost of this tree, divided by that of the previous version."""

    ratio: float
    noise: float
    """Factor by which the true ratio may be lower or higher, such as 1.06."""

    @property
    def is_regression(self) -> bool:
        return self.ratio / self.noise > TOLERANCE

    @property
    def is_within_tolerance(self) -> bool:
        """Whether a regression is ruled out. Much noise may leave the question undecided."""
        return self.ratio * self.noise <= TOLERANCE


def ratio_of_pair(ratios: Sequence[float]) -> float:
    """Return the ratio of a pair from those of its rounds: the geometric mean of their middle half.

    The other half includes the rounds in which another program has disturbed one of the two versions.
    """
    quarter = len(ratios) // 4
    return geometric_mean(sorted(ratios)[quarter : len(ratios) - quarter])


def changes(ratios: Mapping[str, Sequence[float]]) -> dict[str, Change]:
    """Return the change of each figure from its ratio in each pair. There must be at least two pairs."""
    found = {}
    for figure, of_pairs in ratios.items():
        logarithms = [*map(math.log, of_pairs)]
        standard_error = stdev(logarithms) / math.sqrt(len(logarithms))
        critical = t_quantile(1 - FALSE_ALARMS / len(ratios), len(logarithms) - 1)
        found[figure] = Change(math.exp(fmean(logarithms)), math.exp(critical * standard_error))
    return found


@cache
def t_quantile(probability: float, degrees_of_freedom: int) -> float:
    """Return the quantile of Student's t-distribution for a probability between 0.5 and 1.

    With t = √n · tan(a) for n degrees of freedom, the density of the angle a is proportional to cos(a)^(n-1).
    So the quantile follows from a sum over the angles up to π/2.
    """
    steps = 20_000
    width = math.pi / 2 / steps
    densities = [math.cos((step + 0.5) * width) ** (degrees_of_freedom - 1) for step in range(steps)]
    left = (2 * probability - 1) * sum(densities)
    for step, density in enumerate(densities):
        if left <= density:
            return math.sqrt(degrees_of_freedom) * math.tan((step + left / density) * width)
        left -= density
    raise ValueError(f"the probability must be below 1, not {probability}")
