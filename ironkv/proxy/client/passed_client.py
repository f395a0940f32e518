"""The format in which a proxy passes a client to the proxy that replaces it (`proxy.handover`).

The two proxies may be of consecutive minor versions, in either order. The format is MessagePack, with all
fields by name, including those of nested structs such as `ConnectionState`. A reader ignores unknown fields,
and takes the default for missing ones. So a new field needs only a default, if it is harmless that an older
proxy drops it. Any other change needs a new `FORMAT`, while the previous one is still read and written.
"""

from typing import Final

from msgspec import Struct

from ironkv.message_pack import unpacker_of
from ironkv.proxy.client.attempts import RequestAttempts
from ironkv.proxy.client.connection_state import ConnectionState
from ironkv.proxy.client.pubsub.subscription_link import PassedFeed
from ironkv.state.commands.table import Args

FORMAT: Final = 1


class PassedClient(Struct):
    """All that a proxy knows about a client that has no request in flight and no unsent reply."""

    token: bytes
    """Secret from which the nodes derive the client's id."""
    id: int
    state: ConnectionState
    bound: bytes | None
    """`ProxyShard.key` of the shard that has the watch or the open transaction; None without these."""
    is_target: bool
    feeds: dict[bytes, PassedFeed]
    """The subscriptions at each shard, by `ProxyShard.key`."""
    requests: list[Args]
    """Parsed requests, none of which has taken effect."""
    shard: bytes
    """`ProxyShard.key` of the shard that has last had a request, and to whose terms `attempts` refer."""
    attempts: RequestAttempts | None
    blocked_at: float | None
    """Time at which the first request began to block. All processes of a machine have the same clock."""
    is_amid_pipeline: bool
    unparsed: bytes
    """Input behind these requests that the old proxy has read from the socket."""


decode_client: Final = unpacker_of(PassedClient)
"""Raises ValueError or Mismatch."""
