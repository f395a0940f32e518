"""Estimates for commands that describe or change one node, and take more than some microseconds.

Any user may send `COMMAND DOCS`, which takes 20 ms. Without an estimate, a short pipeline or transaction of
such requests would hold a leader for minutes. With one, a pipeline pauses for the other clients, and a
transaction is limited like its reads. The numbers are nanoseconds, for a node with few clients.
"""

from __future__ import annotations

from typing import Final

from ironkv.config.parameters import PARAMETERS
from ironkv.state.commands.costs.model import Cost, Estimate, Sizes
from ironkv.state.commands.patterns import compile_ns, match_ns
from ironkv.state.commands.table import LOCAL, TABLE, Args, cost_of, cost_of_arguments, every

REPORT_NS: Final = 200_000
"""Work for a short report, or for a small change of the node."""
ALL_COMMANDS_NS: Final = 20_000_000
CONTAINER_NS: Final = 1_000_000
"""Work for the descriptions of all commands, and for that of one command with its subcommands."""

_PARAMETER_NAMES: Final = [name.encode() for name in PARAMETERS]


def _linear(work_ns: int, argument_ns: int = 0) -> Estimate:
    return lambda sizes, args: Cost(work_ns + argument_ns * len(args))


# The default for administrative commands. The lines below replace it for some of them.
cost_of(*(row.name for row in every() if row.route is LOCAL and "admin" in row.flags))(_linear(REPORT_NS))

cost_of(*(row.name for row in TABLE[b"SENTINEL"].subcommands.values()))(_linear(REPORT_NS))
cost_of("AUTH", "HELLO", "COMMAND|COUNT", "LASTSAVE", "ROLE", "IRONKV|SESSION-OPEN")(_linear(REPORT_NS))
cost_of("CONFIG|RESETSTAT", "MEMORY|STATS", "MEMORY|DOCTOR", "MEMORY|PURGE")(_linear(10 * REPORT_NS))
cost_of("SLOWLOG|GET", "COMMANDLOG|GET", "ACL|LOG")(_linear(10 * REPORT_NS))  # a log of 128 entries
cost_of("CONFIG|SET")(_linear(5 * REPORT_NS, REPORT_NS // 4))
cost_of("LATENCY|HISTOGRAM")(_linear(25 * REPORT_NS, 5_000))
cost_of("IRONKV|WATCHED-SINCE")(_linear(50 * REPORT_NS))  # it decodes up to 1 MB of the log
cost_of("PFSELFTEST")(_linear(1_500_000_000))
cost_of("COMMAND")(_linear(ALL_COMMANDS_NS))


@cost_of("INFO")
def _info(sizes: Sizes, args: Args) -> Cost:
    """Count each section that is named. A group of sections, or no name at all, stands for all of them."""
    is_group = len(args) == 1 or not {b"all", b"default", b"everything"}.isdisjoint(map(bytes.lower, args))
    sections = 4 if is_group else min(4, len(args) - 1)
    return Cost(10 * REPORT_NS * sections)


@cost_of("COMMAND|INFO", "COMMAND|DOCS")
def _descriptions(sizes: Sizes, args: Args) -> Cost:
    return Cost(CONTAINER_NS * (len(args) - 2) or ALL_COMMANDS_NS)


@cost_of("COMMAND|LIST")
def _command_list(sizes: Sizes, args: Args) -> Cost:
    return Cost(CONTAINER_NS + compile_ns(args[-1]))


@cost_of("CONFIG|GET")
def _config_get(sizes: Sizes, args: Args) -> Cost:
    names = _PARAMETER_NAMES
    return Cost(sum(REPORT_NS + match_ns(pattern, len(names), lambda: names) for pattern in args[2:]))


@cost_of("PSUBSCRIBE")
def _psubscribe(sizes: Sizes, args: Args) -> Cost:
    return Cost(sum(map(compile_ns, args[1:])))


cost_of_arguments(8_000, "SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE")
