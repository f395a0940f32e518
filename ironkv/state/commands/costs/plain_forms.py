"""Plain forms: the options with which a `+plain` write must be tried after all, and the work of the others.

Each function looks only at the request. It must handle any request with the right number of arguments.
"""

from __future__ import annotations

from typing import Final

from ironkv.state.commands.table import Args, cost_of_arguments, tried_when
from ironkv.state.types.stream_blocks import ACKNOWLEDGED, DELETE_REFERENCES

SLOTS_NS: Final = 1_000_000
"""Work for a pass over all slots of a database."""


@tried_when("SET", minimum=5)
def _compares_digest(args: Args) -> bool:
    """Return whether SET hashes the present value."""
    if len(args) == 5 and len(args[3]) != 5:  # most often EX or PX
        return False
    return any(len(word) == 5 and word.upper() in (b"IFDEQ", b"IFDNE") for word in args[3:])


@tried_when("XADD", "XTRIM", minimum=5)
def _asks_groups(args: Args) -> bool:
    """Return whether entries are trimmed with an option for which each group is asked about each of them."""
    for word in args[2:]:
        if word == b"*":  # the id of an XADD, which follows all options
            return False
        if 4 < len(word) < 7 and word.upper() in (ACKNOWLEDGED, DELETE_REFERENCES):
            return True
    return False


# Every node builds the reply to a pop, and holds it until the end of the entry. The 128 elements of a packed
# list then take 9 kB instead of 2 kB. So only a count below 10 is plain.
tried_when("LPOP", "RPOP", "SPOP", "ZPOPMIN", "ZPOPMAX", minimum=3)(lambda args: len(args[2]) > 1)

cost_of_arguments(4_000, "GEOADD")
cost_of_arguments(5_000, "XACK", "XDEL")
cost_of_arguments(3 * SLOTS_NS, "FLUSHDB")
cost_of_arguments(48 * SLOTS_NS, "FLUSHALL")
cost_of_arguments(2 * SLOTS_NS, "SWAPDB")
