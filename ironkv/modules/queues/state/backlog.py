"""The memory of a queue's backlog, and the sizes from which a node that is nearly full refuses new jobs."""

from typing import Final

from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.view import OnOtherShard, Place, View

LONG_SHARE: Final = 0.01
"""Fraction of a node's capacity from which a queue is long. Refusing jobs for a shorter one gains nothing."""
BACKLOGS_SHARE: Final = 0.1
"""Fraction that all backlogs must take together. Below it, something else has filled the node."""


def backlog_of(view: View, place: Place) -> int:
    """Return the estimated bytes of a queue's waiting and delayed jobs; 0 if it has no known library."""
    library = LIBRARIES.get(place.kind)
    try:
        return 0 if library is None or library.backlog is None else library.backlog(view, place)
    except OnOtherShard:
        return 0


def is_long(size: int, capacity: int) -> bool:
    return size >= capacity * LONG_SHARE


def has_backlog(total: int, capacity: int) -> bool:
    return total >= capacity * BACKLOGS_SHARE
