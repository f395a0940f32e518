"""Keeps one client of the proxy subscribed at exactly the shards of the slot map.

A transaction or a script publishes on the shard where it runs, so a subscriber needs every shard. A new shard
should get the subscriptions before it gets its first slots. If it does not, the client may have missed a
message, and is disconnected.
"""

from ironkv.modules.shards.proxy.mapped_shards import MappedShards
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.pubsub.subscriptions import ClientSubscriptions
from ironkv.proxy.cluster.shard import ProxyShard


class SubscribedShards:
    """The shards at which one client has subscription links."""

    __slots__ = ("_joined", "_resets", "_shards", "_socket", "_subscriptions")

    def __init__(
        self, shards: MappedShards, subscriptions: ClientSubscriptions, socket: ClientSocket
    ) -> None:
        self._shards = shards
        self._subscriptions = subscriptions
        self._socket = socket
        self._joined: dict[ProxyShard, int | None] = {}
        """New shards at which the client may have subscribed too late, each with the poll that will tell."""
        self._resets = subscriptions.resets
        """`ClientSubscriptions.resets` for which `_joined` holds."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether the client may still turn out to have missed a message."""
        return bool(self._joined)

    def follow_map(self) -> bool:
        """Take the next step towards subscriptions at exactly the shards of the map. Return True if done."""
        subscriptions = self._subscriptions
        if self._resets != subscriptions.resets:
            self._resets = subscriptions.resets
            self._joined = {}
        if not subscriptions.is_settled:
            return False
        linked = subscriptions.shards
        for shard in linked:
            if shard not in self._shards.all and not subscriptions.end_at(shard):
                return False
        missing = [shard for shard in self._shards.all if shard not in linked]
        if subscriptions.is_active and missing:
            self._joined.update(dict.fromkeys(missing))
            subscriptions.begin_at(missing)
            return False
        self._check_joined()
        return not self._joined

    def _check_joined(self) -> None:
        """Close the client unless each new shard was still without slots after the client had subscribed."""
        for shard, poll in [*self._joined.items()]:
            if shard not in self._shards.all:
                del self._joined[shard]
            elif shard in self._shards.table.owners:
                self._socket.give_up("the subscriber may have missed messages from a new shard")
                return
            elif poll is None:
                self._joined[shard] = shard.tracker.request_poll()
            elif shard.tracker.confirmed_poll >= poll:
                del self._joined[shard]
