"""The rows and the columns of the benchmark: its faults and setups, and what a trial counts."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, field
from enum import Enum
from itertools import pairwise
from typing import Final, NamedTuple


class Fault(Enum):
    KILL = "primary killed"
    POWER_OFF = "primary's machine dies"
    FREEZE = "primary frozen"
    KILL_ALL = "all three killed"
    CUT = "primary cut off"


class Setup(NamedTuple):
    """The servers of a trial, and how the writers use them."""

    name: str
    is_ironkv: bool
    timeout_s: float
    """Time after which a writer gives up on a reply, and sends the write again."""
    redis_settings: tuple[str, ...] = ()
    waits_for_replica: bool = False
    down_after_ms: int = 1000
    """Silence after which Sentinel replaces a primary. Redis's default is 30 s."""


REDIS: Final = Setup("Redis", is_ironkv=False, timeout_s=1)
REDIS_WITH_MIN_REPLICAS: Final = REDIS._replace(
    name="Redis, `min-replicas-to-write 1`",
    redis_settings=("min-replicas-to-write 1", "min-replicas-max-lag 2"),
)
REDIS_WITH_WAIT: Final = REDIS._replace(name="Redis, `WAIT 1`", waits_for_replica=True)
IRONKV: Final = Setup("IronKV", is_ironkv=True, timeout_s=15)
IMPATIENT_IRONKV: Final = IRONKV._replace(name="IronKV, timeout of 1 s", timeout_s=REDIS.timeout_s)
SETUPS: Final = (REDIS, REDIS_WITH_MIN_REPLICAS, REDIS_WITH_WAIT, IRONKV, IMPATIENT_IRONKV)


class Write(NamedTuple):
    """An acknowledged write. No other write of the trial has the same value."""

    value: bytes
    acknowledged_s: float
    attempts: int


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one fault at one setup."""

    acknowledged: int
    lost: int
    """Acknowledged writes that are missing at the end."""
    doubled: int
    """Writes that have taken effect more than once."""
    errors: int
    """Writes that got an error or timed out at least once."""
    pause_s: float
    """Longest time between two acknowledgments of one writer."""

    @classmethod
    def of(cls, writers: Sequence[Sequence[Write]], stored: Iterable[bytes]) -> Outcome:
        """Compare the writes of each writer, in their order, with the values that are stored at the end."""
        copies = Counter(stored)
        writes = [write for writer in writers for write in writer]
        return cls(
            acknowledged=len(writes),
            lost=sum(copies[write.value] == 0 for write in writes),
            doubled=sum(copies[write.value] > 1 for write in writes),
            errors=sum(write.attempts > 1 for write in writes),
            pause_s=max(
                later.acknowledged_s - earlier.acknowledged_s
                for writer in writers
                for earlier, later in pairwise(writer)
            ),
        )


Table = tuple[list[str], list[list[str]]]
"""The heads and the rows of a table."""
Describe = Callable[[Iterable[float], int], str]
"""Turns the values of all rounds into text, with so many digits after the point."""


@dataclass(slots=True)
class Results:
    rounds: dict[tuple[Fault, Setup], list[Outcome]] = field(default_factory=dict)

    def table(self, describe: Describe) -> Table:
        """Return a row for each fault and setup."""
        rows = [
            [fault.value if setup is SETUPS[0] else "", setup.name, *self._figures(fault, setup, describe)]
            for fault in Fault
            for setup in SETUPS
        ]
        return ["fault", "setup", "lost", "doubled", "errors", "longest pause"], rows

    def failures(self) -> list[str]:
        """Return a sentence for each trial in which IronKV has lost a write, or has doubled one by itself.

        A write that got an error or timed out was sent again by its writer, and so may take effect twice.
        """
        return [
            f"{fault.value}: {setup.name} lost {each.lost} writes, and doubled {each.doubled}"
            for (fault, setup), outcomes in self.rounds.items()
            for each in outcomes
            if setup.is_ironkv and (each.lost or each.doubled > each.errors)
        ]

    def plain(self) -> dict[str, object]:
        """Return all outcomes in a form for JSON."""
        return {
            f"{fault.value}: {setup.name}": [asdict(each) for each in outcomes]
            for (fault, setup), outcomes in self.rounds.items()
        }

    def _figures(self, fault: Fault, setup: Setup, describe: Describe) -> list[str]:
        outcomes = self.rounds[fault, setup]
        return [
            describe((each.lost for each in outcomes), 0),
            describe((each.doubled for each in outcomes), 0),
            describe((each.errors for each in outcomes), 0),
            f"{describe((each.pause_s for each in outcomes), 1)} s",
        ]
