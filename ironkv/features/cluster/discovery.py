"""Lets Sentinel clients find the leader without a password, if `server.sentinel_discovery` is `open`.

Many Redis installations have a password on the data, but none on the Sentinels, so their clients ask for the
master without logging in. An IronKV node is both the data server and the Sentinel. With this setting, a
client that has not logged in may do what it would do at a Sentinel, and nothing else:

- send HELLO, and the commands that are marked `FOR_DISCOVERY`, such as SENTINEL GET-MASTER-ADDR-BY-NAME;
- subscribe to Sentinel's events, such as `+switch-master`.

These subscriptions are kept separate from the real ones in `features.pubsub`. The client library Lettuce
subscribes to `*` at a Sentinel. As a real subscription, that pattern would reveal all of the application's
messages and key names to a client without a password.
"""

import re
from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.announcements import SWITCH_MASTER, Announcements
from ironkv.features.pubsub.subscriptions import RequestLinkState, SubscriptionLinkState
from ironkv.resp.replies import Push, Pushes, encode
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.server.states import Gate, State, Verdict
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.traits import OwnTrait

SUBSCRIPTIONS_MAX: Final = 64
"""Maximum subscriptions of a client that has not logged in. Sentinel has about 40 kinds of events."""
_is_event: Final = re.compile(rb"[-+\[][-+\[\]a-z]{1,48}\*?|\*|switch-master").fullmatch
"""Channels and patterns by which client libraries ask for events, such as `+sdown` and `[-+]odown`.

Any other name gets NOAUTH. A subscriber that lacks its password must not wait in silence for ever.
"""

FOR_DISCOVERY: Final = OwnTrait("for_discovery")
"""Marks a local command that clients send to a Sentinel, and that needs no login if discovery is open."""


class NotLoggedIn(Gate):
    """State of a client that has not logged in, while discovery is open. It comes before the `Guard`."""

    __slots__ = ("_verdict",)

    survives_reset = True

    def __init__(self, verdict: Callable[[Client, Command, Args], Verdict]) -> None:
        self._verdict = verdict

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return self._verdict(client, command, args) if may_discover(client) else command


def may_discover(client: Client) -> bool:
    """Return whether a client may ask for the leader although it has not logged in.

    This is never allowed through `ironkv proxy`, because after a failover the proxy could not restore such a
    client's connection at the new leader.
    """
    is_of_proxy = client.state(RequestLinkState) or client.state(SubscriptionLinkState)
    return client.state(NotLoggedIn) is not None and not is_of_proxy


class EventSubscriptions(State):
    """State of a client that has subscribed to events without logging in."""

    __slots__ = ("_forget", "channels", "patterns")

    listens = True

    def __init__(self, forget: Callable[[Client], object]) -> None:
        self._forget = forget
        self.channels: list[bytes] = []
        self.patterns: list[bytes] = []

    @property
    def count(self) -> int:
        return len(self.channels) + len(self.patterns)

    def on_leave(self, client: Client) -> None:
        self._forget(client)


class OpenDiscovery(Feature):
    """Serves the clients that have not logged in. It does nothing unless the setting is `open`."""

    def __init__(self, server: Server, authorizer: Authorizer, announcements: Announcements) -> None:
        super().__init__(server)
        self._subscribers: dict[Client, EventSubscriptions] = {}
        if self.settings.server.sentinel_discovery == "open":
            authorizer.login_changed.subscribe(self._on_login_changed)
            announcements.master_switched.subscribe(self._on_master_switched)

    def _on_login_changed(self, client: Client) -> None:
        if client.authenticated:
            client.leave(NotLoggedIn)
            client.leave(EventSubscriptions)
        else:
            client.enter(NotLoggedIn(self._verdict))

    def _verdict(self, client: Client, command: Command, args: Args) -> Verdict:
        """Return the executor of a request that needs no login. Any other goes on to the `Guard`."""
        if command.name == "PING" and client.proto == 2 and client in self._subscribers:
            return _answer_subscriber
        if FOR_DISCOVERY in command.own_traits:
            return self.server.loop.executors[command.name]
        has_shard_channels = command.name.startswith(("SSUB", "SUNSUB"))
        if command.changes_subscriptions and not has_shard_channels and all(map(_is_event, args[1:])):
            return self._change_subscriptions
        return command

    def _change_subscriptions(self, client: Client, command: Command, args: Args) -> bool:
        """Run (P)SUBSCRIBE or (P)UNSUBSCRIBE for events. This is an `Executor`."""
        subscriptions = self._subscribers.get(client) or EventSubscriptions(self._subscribers.pop)
        if command.subscribes and subscriptions.count + len(args) - 1 > SUBSCRIPTIONS_MAX:
            error = CommandError("ERR too many subscriptions for a client that has not logged in")
            client.refuse(command, args, error)
            return True
        word = args[0].lower()
        names = subscriptions.patterns if word.startswith(b"p") else subscriptions.channels
        confirmations = Pushes()
        for name in args[1:] or [*names]:
            if command.subscribes and name not in names:
                names.append(name)
            elif not command.subscribes and name in names:
                names.remove(name)
            confirmations.append(Push([word, name, subscriptions.count]))
        if subscriptions.count:
            self._subscribers[client] = client.enter(subscriptions)
        else:
            client.leave(EventSubscriptions)
        client.reply(confirmations or Pushes([Push([word, None, subscriptions.count])]))
        return True

    def _on_master_switched(self, message: bytes, is_tls: bool) -> None:
        for client, subscriptions in self._subscribers.items():
            if client.is_tls != is_tls:
                continue
            if SWITCH_MASTER in subscriptions.channels:
                client.push(encode(Push([b"message", SWITCH_MASTER, message]), client.proto))
            for pattern in subscriptions.patterns:
                if matcher(pattern)(SWITCH_MASTER):
                    client.push(encode(Push([b"pmessage", pattern, SWITCH_MASTER, message]), client.proto))


def _answer_subscriber(client: Client, command: Command, args: Args) -> bool:
    """Answer the PING of a RESP2 subscriber, which expects the form of a message. This is an `Executor`."""
    client.reply([b"pong", args[1] if len(args) > 1 else b""])
    return True
