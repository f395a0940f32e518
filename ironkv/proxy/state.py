"""Connection state: what a client has set up at the leader, and the requests that set it up again.

The state follows the leader's replies, never the requests alone. So the proxy checks nothing itself.
"""

from __future__ import annotations

from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.replies import ERROR, OK, QUEUED
from ironkv.proxy.requests import INVALID, command_of
from ironkv.resp.parser import ARGUMENT_BYTES
from ironkv.resp.spans import items_of
from ironkv.state.commands.table import Args, Command

_HARMLESS_IN_MULTI: Final = (b"-ERR MULTI calls can not be nested", b"-ERR WATCH inside MULTI")
"""The only errors that do not fail a transaction."""
WATCHED_KEY_BYTES: Final = 1024
"""Bytes of a watched key above which a watch fails at the next leader."""
FORMER_USERS_MAX: Final = 4
"""Number of a connection's earlier users whose passwords are kept, as IRONKV RESTORE accepts."""


class Transaction:
    """Requests between MULTI and EXEC."""

    __slots__ = ("changes_connection", "is_flawed", "memory", "requests")

    def __init__(self) -> None:
        self.requests: list[Args] = []
        self.memory = 0
        self.is_flawed = self.changes_connection = False


class Tracking:
    """Options of CLIENT TRACKING ON."""

    __slots__ = ("options", "prefixes", "redirect")

    def __init__(self, args: Args, before: Tracking | None) -> None:
        self.redirect = 0
        self.options: list[bytes] = []
        self.prefixes: dict[bytes, None] = before.prefixes if before else {}
        words = iter(args[3:])
        for word in map(bytes.upper, words):
            if word == b"PREFIX":
                self.prefixes[next(words)] = None
            elif word == b"REDIRECT":
                self.redirect = int(next(words))
            else:
                self.options.append(word)

    def request(self) -> Args:
        request = [b"CLIENT", b"TRACKING", b"ON", *self.options]
        request += [b"REDIRECT", b"%d" % self.redirect] if self.redirect else []
        request += [word for prefix in self.prefixes for word in (b"PREFIX", prefix)]
        return request


class Watch:
    """Watched keys, and where the leader last knew them to be unchanged (`features.attachment`)."""

    __slots__ = ("keys", "position")

    def __init__(self, args: Args, reply: bytes, before: Watch | None) -> None:
        self.keys: dict[bytes, None] = before.keys if before else {}
        self.position: list[bytes] = reply.split()[1:] if before is None or before.position else []
        """Arguments of IRONKV WATCHED-SINCE; empty if the watch must fail at the next leader."""
        self.keys.update(dict.fromkeys(args[1:]))
        if not self.position or max(map(len, args)) > WATCHED_KEY_BYTES:
            self.keys = {}
            self.position = []


class ConnectionState:
    """State of one client's connection."""

    __slots__ = (
        "_credentials",
        "_former_users",
        "_has_set_up",
        "_name",
        "_settings",
        "is_logged_in",
        "is_monitor",
        "is_open",
        "proto",
        "reply_mode",
        "tracking",
        "transaction",
        "watch",
    )  # fmt: skip

    def __init__(self) -> None:
        self.is_open = False
        """Whether the default user needs no password."""
        self._reset()

    def _reset(self) -> None:
        self.is_logged_in = self.is_open
        self.proto = 2
        self.reply_mode = b"ON"
        """Mode of CLIENT REPLY. The node always replies, and the proxy drops the unwanted replies."""
        self.is_monitor = False
        self.watch: Watch | None = None
        self.tracking: Tracking | None = None
        self.transaction: Transaction | None = None
        self._credentials: Args = []
        self._has_set_up = False
        """Whether the present user has changed the state."""
        self._former_users: dict[bytes, bytes] = {}
        """Earlier users that have changed the state, with their passwords. Their rights may be needed."""
        self._name = b""
        self._settings: dict[bytes, Args] = {}
        """The last request that has changed each of the other settings."""

    # -- following the replies

    def observe(self, command: Command | None, args: Args, reply: bytes) -> None:
        """Note the effect of a request. `command` is None for an invalid one."""
        transaction = self.transaction
        if transaction is None:
            if command is not None and reply[0] != ERROR:
                self._apply(command, args, reply)
        elif args[0].upper() == b"EXEC":
            self.transaction = self.watch = None
            if transaction.changes_connection and reply[0] == ord("*"):
                for each, item in zip(transaction.requests, items_of(reply), strict=False):
                    self.observe(command_of(each), each, item)
        elif reply == QUEUED:
            transaction.requests.append(args)
            transaction.memory += ARGUMENT_BYTES * len(args) + sum(map(len, args))
            transaction.changes_connection |= command is not None and command.changes_connection
        elif reply[0] == ERROR:
            transaction.is_flawed |= not reply.startswith(_HARMLESS_IN_MULTI)
        elif command is not None:
            self._apply(command, args, reply)

    def _apply(self, command: Command, args: Args, reply: bytes) -> None:
        if "no_auth" not in command.flags:  # what every user may send needs no former user
            self._has_set_up |= command.changes_connection or command.name == "WATCH"
        match command.name:
            case "MULTI":
                self.transaction = Transaction()
            case "DISCARD" | "UNWATCH":
                self.transaction = self.watch = None
            case "WATCH":
                self.watch = Watch(args, reply, self.watch)
            case "RESET":
                self._reset()
            case "AUTH":
                self._log_in(args[1] if len(args) == 3 else b"default", args[-1])
            case "HELLO":
                self._hello(args)
            case "CLIENT|SETNAME":
                self._name = args[2]
            case "MONITOR":
                self.is_monitor = True
            case "CLIENT|TRACKING":
                self.tracking = Tracking(args, self.tracking) if args[2].upper() == b"ON" else None
            case "CLIENT|REPLY":
                mode = args[2].upper()
                if mode != b"SKIP" or self.reply_mode != b"OFF":
                    self.reply_mode = b"SKIP NEXT" if mode == b"SKIP" else mode
            case "READONLY" | "READWRITE":
                self._settings[b"READONLY"] = args
            case _ if command.changes_connection:
                if self.watch is not None and command.name == "SELECT":  # its keys are in another database
                    self.watch.position = []
                self._settings[b" ".join(args[:-1]).upper()] = args

    def _log_in(self, user: bytes, password: bytes) -> None:
        # Without credentials, the client was the default user, which then accepted any password.
        former_user, former_password = self._credentials or (b"default", b"")
        if former_user != user:
            if self._has_set_up:
                self._former_users[former_user] = former_password
            self._has_set_up = self._former_users.pop(user, None) is not None
            if len(self._former_users) > FORMER_USERS_MAX:
                del self._former_users[next(iter(self._former_users))]
        self._credentials = [user, password]
        self.is_logged_in = True

    def note_subscription(self) -> None:
        self._has_set_up = True

    def log_out(self) -> None:
        """Note that the node demands a login, although this client was logged in without a password."""
        self.is_logged_in = False

    def _hello(self, args: Args) -> None:
        self.proto = int(args[1]) if len(args) > 1 else self.proto
        words = iter(args[2:])
        for word in words:
            if word.upper() == b"AUTH":
                self._log_in(next(words), next(words))
            else:
                self._name = next(words)

    def wants_reply(self) -> bool:
        """Return whether the client gets the reply that was just observed."""
        mode = self.reply_mode
        if mode.startswith(b"SKIP"):
            self.reply_mode = b"SKIP" if mode == b"SKIP NEXT" else b"ON"
        return mode == b"ON"

    # -- restoring it

    @property
    def user(self) -> bytes:
        return self._credentials[0] if self._credentials else b"default"

    def login(self) -> list[Args]:
        """Return the request that makes a new connection this client's user, if one is needed."""
        return [[b"AUTH", *self._credentials]] if self._credentials else []

    def logins(self) -> list[Args]:
        """Return the login, and behind it the former users."""
        former = [[b"AUTH", user, password] for user, password in self._former_users.items()]
        return [*self.login(), *former]

    @property
    def has_lost_watch(self) -> bool:
        """Whether the client has a watch that must fail on the next link."""
        return self.watch is not None and not self.watch.position

    def requests(self, subscriptions: list[Args]) -> list[Args]:
        """Return the requests that set the state up again, behind the logins."""
        requests: list[Args] = []
        if self.proto == 3 or self._name:  # every user may send HELLO, but not CLIENT SETNAME
            requests.append([b"HELLO", b"%d" % self.proto, b"SETNAME", self._name])
        requests += self._settings.values()
        if self.watch is not None and self.watch.position:
            requests.append([b"WATCH", *self.watch.keys])
            requests.append([b"IRONKV", b"WATCHED-SINCE", *self.watch.position])
        if self.tracking is not None:
            requests.append(self.tracking.request())
        if self.is_monitor:
            requests.append([b"MONITOR"])
        requests += subscriptions  # late, because a subscriber may send little else in RESP2
        if self.tracking is not None and b"OPTIN" in self.tracking.options:
            # The client may have sent this last. Tracking one read too many does no harm.
            requests.append([b"CLIENT", b"CACHING", b"YES"])
        if self.transaction is not None:
            requests.append([b"MULTI"])
            requests += [INVALID] if self.transaction.is_flawed else self.transaction.requests
        return requests

    # -- without a node

    def reply_for(self, command: Command | None, error: bytes) -> bytes | None:
        """Return the reply to a request for which the proxy has only this error.

        The result is None if the connection must end, because later requests may rely on this one's effect,
        as on a SELECT. The commands of a transaction must not run one by one, so MULTI succeeds.
        """
        transaction = self.transaction
        match None if command is None else command.name:
            case "MULTI" | "WATCH" | "UNWATCH" if transaction is None:
                return OK
            case "DISCARD" if transaction is not None:
                return OK
            case "EXEC" if transaction is not None:
                if transaction.changes_connection:
                    return None
                return error if error == replies.UNKNOWN else replies.aborted(error)
        if transaction is not None and command is not None and not command.not_queued:
            transaction.is_flawed = True
            return QUEUED
        return None if command is not None and command.changes_connection else error
