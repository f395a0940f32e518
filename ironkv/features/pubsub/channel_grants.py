"""Keeps a user from reading the recent messages from before it was allowed to subscribe.

Any user may send the proxy's IRONKV FEED-FROM, and claim any progress. So a user that was created a second
ago could read what a channel carried a minute ago. The node therefore notes the newest kept message at each
*grant*, which is a change that creates or enables a user, or lets the user subscribe to more than before.

Other changes, such as a new password, fewer rights or another user, never disturb a subscriber. That matters
because a change of users may well be the first entry of a new leader, to which all subscribers are moving.
"""

from collections.abc import Callable, Iterator

from ironkv.features.acl.authorization import Authorizer
from ironkv.features.pubsub.recent_messages import RecentMessages
from ironkv.features.pubsub.subscriptions import SubscriptionKind, Subscriptions
from ironkv.state.commands.acl.permissions import Rules, permissions_of
from ironkv.state.commands.table import find
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.tables.users import User


class ChannelGrants(Observer):
    """The last grant of each user, as a serial number of `RecentMessages`."""

    def __init__(
        self, authorizer: Authorizer, recent: RecentMessages, on_grant: Callable[[set[bytes]], object]
    ) -> None:
        """Call `on_grant` with the names of the users to which a change has granted something."""
        self._accounts = authorizer.accounts
        self._recent = recent
        self._on_grant = on_grant
        self._users = {user.name: user for user in self._accounts.everyone()}
        self._granted_at = dict.fromkeys(self._users, 0)
        self._last_grant = 0
        authorizer.users_changed.subscribe(self._on_change)
        authorizer.keyspace.observers.add(self)

    def last_forbidden(self, name: bytes, subscriptions: Subscriptions) -> int:
        """Return the serial number of the newest message that this subscriber must not be sent again."""
        user = self._users.get(name)
        if user is None:
            return self._last_grant
        permissions = permissions_of(user)
        for kind, channels in subscriptions.names.items():
            request = [kind.value + b"subscribe", *channels]
            if channels and permissions.denial(find(request), request) is not None:
                return self._last_grant  # the client has subscribed as another user, which may be any
        return self._granted_at[name]

    def _on_change(self, names: set[bytes]) -> None:
        granted = set()
        for name in names:
            before = self._users.pop(name, None)
            if (after := self._accounts.user(name)) is None:
                self._granted_at.pop(name, None)
                continue
            self._users[name] = after
            if before is None or _is_grant(before, after):
                granted.add(name)
        self._note_grants(granted)

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause in (Cause.SNAPSHOT, Cause.REFETCH):  # a user may have been created anew
            self._note_grants({*self._users})

    def _note_grants(self, names: set[bytes]) -> None:
        if names:
            self._last_grant = self._recent.newest
            self._granted_at |= dict.fromkeys(names, self._last_grant)
            self._on_grant(names)


def _is_grant(before: User, after: User) -> bool:
    had = {*_channel_rights(before)}
    return any(right not in had and (right[0], None) not in had for right in _channel_rights(after))


def _channel_rights(user: User) -> Iterator[tuple[SubscriptionKind, bytes | None]]:
    """Yield each kind of subscription that a user may make, with each of its patterns, or None for all."""
    for selector in (user.root, *user.selectors) if user.enabled else ():
        rules = Rules(selector)
        for kind in SubscriptionKind:
            request = [kind.value + b"subscribe", b""]
            if rules.allows(find(request), request):
                yield from ((kind, each) for each in ([None] if selector.all_channels else selector.channels))
