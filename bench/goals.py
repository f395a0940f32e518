"""Goals: values that we would like to reach. They are reported, and never fail a run."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Goal:
    name: str
    value: float
    unit: str = ""
    is_minimum: bool = False
    """Whether more is better, as for a throughput. Most goals are maxima, as for a time."""

    def is_reached(self, figure: float) -> bool:
        return figure >= self.value if self.is_minimum else figure <= self.value
