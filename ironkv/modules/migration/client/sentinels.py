"""Asks Redis Sentinel which server is the primary, and resolves conflicting answers.

Sentinels learn of a failover at different times, and one that is partitioned keeps naming the old primary.
Each failover has a higher *configuration epoch* than the previous one. So the answer, or *view*, with the
highest epoch is the right one, even if only one Sentinel has it. The Sentinels use the same rule among
themselves.

https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/#configuration-epochs
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, mapped
from ironkv.modules.migration.state.migration import format_address, parse_address

ANSWER_S: Final = 2.0
"""Seconds for which a Sentinel may take to accept a connection, or to answer."""


class SentinelView(NamedTuple):
    """What one Sentinel believes about a master."""

    host: str
    port: int
    epoch: int
    """Configuration epoch of the failover that has made this server the primary; 0 before the first."""
    is_down: bool = False
    """Whether the primary does not answer this Sentinel."""
    is_failing_over: bool = False
    """Whether this Sentinel is carrying out a failover, or asks the others for their votes."""

    @property
    def address(self) -> str:
        return format_address(self.host, self.port)


def ask_for_primary(sentinel: Client, master_name: str) -> SentinelView:
    """Return the view of a Sentinel. Raises OSError, ErrorReply, InvalidReply."""
    # The Sentinel that carries out a failover raises the epoch as soon as the replica is promoted. But
    # SENTINEL MASTER shows the old address until all other replicas are reconfigured, which may take minutes.
    # So the address comes from the second command, which is never older than the epoch.
    described, address = sentinel.pipeline(
        [["SENTINEL", "MASTER", master_name], ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", master_name]]
    )
    for reply in (described, address):
        if isinstance(reply, ErrorReply):
            raise reply
    fields = mapped(described)
    epoch = str(fields.get("config-epoch"))
    match address:
        case [bytes(host), bytes(port)] if epoch.isdecimal() and len(epoch) <= 18:
            try:
                primary = parse_address(f"{host.decode()}:{port.decode()}")
            except ValueError as error:
                raise InvalidReply(f"the Sentinel names no valid primary: {error}") from None
            flags = str(fields.get("flags")).split(",")
            return SentinelView(*primary, int(epoch), "s_down" in flags, "failover_in_progress" in flags)
    raise InvalidReply("the server does not reply like a Sentinel")


def newest(views: Sequence[SentinelView]) -> SentinelView:
    """Return the view with the highest epoch, and among several of these the most common. Needs one view."""
    addresses = [view.address for view in views]
    return max(views, key=lambda view: (view.epoch, addresses.count(view.address)))


def majority_of(count: int) -> int:
    """Return how many of `count` Sentinels are a majority."""
    return count // 2 + 1
