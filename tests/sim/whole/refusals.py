"""Refusals: the check that a client is told of two lost leaders only where `retry_limit` allows it.

The checks of each client then show that the request has not happened, as after any CLUSTERDOWN.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ironkv.request_rules.retry_limit import NOT_REPEATED
from tests.sim.checks import must
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer


def is_refusal(reply: Any) -> bool:
    """Return whether a reply says that a request is not sent to a third leader."""
    return isinstance(reply, Error) and str(NOT_REPEATED) in str(reply)


def check_refusal(who: str, terms: Iterable[int], current: int, survived: Iterable[int]) -> None:
    """Check that a request may be refused, given the `terms` in which its sender may have sent it."""
    lost = {*terms} - {*survived, current}
    must(len(lost) >= 2, f"{who} is told that two leaders were lost, but only those of {sorted(lost)} were")


def check_refusal_of_node(who: str, computer: Computer, since: int) -> None:
    """Check the same for a request that a node has received in term `since` or later."""
    if (process := computer.process) is not None:
        current = process.driver.core.term
        terms = [term for term in computer.cluster.checks.leaders if since <= term <= current]
        check_refusal(who, terms, current, process.server.survived_terms)
