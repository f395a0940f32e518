"""Authorization: logs clients in, and checks their requests against the ACL rules of their users.

A *guard* is the check that runs before each request of a client. Only a client that has not logged in, or
whose user is restricted, has a guard, so other clients pay nothing for ACLs. The guard uses the users that
this node has applied when the request is about to run.

Permissions can change after that check. So a transaction is checked again at EXEC, a blocked command when it
wakes up, and a script's commands when the script calls them (`rights_of`). Access to the keys of a search
index is checked when the command runs.

Users are replicated through the Raft log, so a lagging node may not know a new password or permission yet.
Before it denies a login or certain other requests, such a node makes the request wait, catches up with the
leader, and checks the request again (`stale_denials`).
"""

import hmac
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from ironkv.config.cluster_values import PASSWORD
from ironkv.errors import CommandError, ReplyError
from ironkv.features.acl.acl_file import read_users
from ironkv.features.acl.stale_denials import StaleDenials
from ironkv.features.acl.stale_logins import StaleLogins
from ironkv.features.management.host_info import fingerprint
from ironkv.features.pubsub.subscriptions import SubscriptionKind, Subscriptions
from ironkv.features.settings.in_effect import SettingsInEffect
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.replication.events import Event
from ironkv.request_rules.refusals import depends_on_reason
from ironkv.resp.quoting import decode_text
from ironkv.server.client import Client
from ironkv.server.client_line import line_of
from ironkv.server.console_client import ConsoleClient
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, reports
from ironkv.server.own_connection import OwnConnection
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, State
from ironkv.state.commands.acl.permissions import Denial, Permissions, Reason, permissions_of
from ironkv.state.commands.acl.users import Accounts, admits
from ironkv.state.commands.admin.config import is_logged_item
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import Observer
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.tables.users import DEFAULT_NAME, User
from ironkv.system import clock

log = logging.getLogger(__name__)

NOAUTH: Final = "NOAUTH Authentication required."
_CONFIG_SET: Final = [b"CONFIG", b"SET", b"parameter", b"value"]
_CHANGED_MEANWHILE: Final = (
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This "
    "command is no longer allowed for the following reason: "
)
_NO_INDEX_ACCESS: Final = "NOPERM User does not have the required permissions to query the index"
_WHY: Final = {
    Reason.COMMAND: "no permission to execute the command or subcommand",
    Reason.KEY: "no permission to touch the specified keys",
    Reason.CHANNEL: "no permission to access one of the channels used as arguments to the command",
}


class PermissionDenied(CommandError):
    """Refusal of a request, with the details for ACL LOG."""

    def __init__(self, error: CommandError, denial: Denial) -> None:
        super().__init__(str(error))
        self.denial = denial


class Guard(Gate):
    """Checks each request of one client against `permissions`, which are None before a login."""

    __slots__ = ("permissions",)

    survives_reset = True

    def __init__(self, permissions: Permissions | None) -> None:
        self.permissions = permissions

    def admit(self, client: Client, command: Command, args: Args) -> Command | CommandError:
        permissions = self.permissions
        if permissions is None:
            return command if "no_auth" in command.flags else CommandError(NOAUTH)
        first = args[1] if len(args) > 1 else b""
        if first.startswith(permissions.plain.get(command.name, ())):  # as `allows_plainly`, without a call
            return command
        if (
            permissions.allows_plainly(command, args)
            or (refusal := permissions.refusal(command, args)) is None
        ):
            return command
        if client.origin_node and (refusal := refusal_from_node(permissions, command, args)) is None:
            return command
        error, denial = refusal
        return error if denial is None else PermissionDenied(error, denial)


def refusal_from_node(
    permissions: Permissions, command: Command, args: Args
) -> tuple[CommandError, Denial | None] | None:
    """Check a request that another node has forwarded. Return the error and its details, or None.

    A follower forwards some CONFIG SET commands in a rewritten form: CONFIG SET requirepass, for example,
    arrives as ACL SETUSER. For such a request, the permission to run CONFIG SET is enough.
    """
    refusal = permissions.refusal(command, args)
    if refusal is not None and is_logged_item(args):
        return permissions.refusal(find(_CONFIG_SET), _CONFIG_SET)
    return refusal


class _GavePassword(State):
    """State of a client that has authenticated while the node was loading."""


class _FailureLogged(State):
    """Marks a client whose failed login is already in ACL LOG, and will be checked again with current users.

    The mark keeps the second check from logging the same failure twice.
    """


class Authorizer(Feature, Observer):
    """Logs clients in, and keeps each client's guard up to date when users change."""

    def __init__(self, server: Server, restore_id: str, in_effect: SettingsInEffect) -> None:
        super().__init__(server)
        self.accounts = Accounts(
            self.keyspace, lambda: self.settings.server.passwords, read_users(self.settings), restore_id
        )
        self._in_effect = in_effect
        self.accounts.required = in_effect.passwords
        self.accounts.is_overriding = PASSWORD in in_effect.overrides
        in_effect.passwords_changed.subscribe(self._follow_requirepass)
        self.stale_logins = StaleLogins(server, self.accounts)
        self.keyspace.observers.add(self, tables=[Tables.users, Tables.settings_users])
        self._is_loading = self.group.loading
        self.expected_users = ExtensionPoint[Callable[[], Mapping[bytes, User] | None]](
            "Authorizer.expected_users", lambda: None
        )
        """Returns the users after an edit that the cluster may adopt any moment, or None."""
        self.stale_denials = StaleDenials(server, lambda: self.expected_users.current() is not None)
        self.users_changed: Event[[set[bytes]]] = Event()
        """The users of these names are new, different or deleted."""
        self.login_changed: Event[[Client]] = Event()
        """A client has got its first user or another one, or is no longer logged in."""
        self.login_failed: Event[[Client, bytes]] = Event()
        """A client has given a wrong password for the user of this name."""
        self.user_replaced: Event[[Client]] = Event()
        """The user of a forwarded client had been deleted, and a new user of that name now exists."""
        self.denied: Event[[Client, Command]] = Event()
        """An ACL rule has denied a request: when it arrived, at EXEC, or while it was blocked."""
        server.clients.connected.subscribe(self._reset_user)
        server.clients.was_reset.subscribe(self._reset_user)
        server.clients.refused.subscribe(self._on_refusal)
        server.loop.refuse.provide(self._refuse)
        server.reads.check_index_access.provide(self.check_index_access)
        self.group.events.serving_changed.subscribe(self._on_serving_changed)
        server.live_settings.apply_and_watch(self._configure, "limits.acllog_max_len", "server.requirepass")

    def _follow_requirepass(self) -> None:
        self.accounts.required = self._in_effect.passwords
        if not self._is_loading:  # otherwise `_on_serving_changed` comes next
            self._check_all_clients()
            self.stale_logins.close_edited_out()

    def _configure(self) -> None:
        self.accounts.log.maximum = self.settings.limits.acllog_max_len
        self._check_all_clients()

    @reports("stats")
    def _denials(self) -> Fields:
        denied = self.accounts.log.denied
        yield "acl_access_denied_auth", denied[Reason.AUTH]
        yield "acl_access_denied_cmd", denied[Reason.COMMAND]
        yield "acl_access_denied_key", denied[Reason.KEY]
        yield "acl_access_denied_channel", denied[Reason.CHANNEL]

    @reports("host")
    def _password_marks(self) -> Fields:
        """Yield INFO fields with fingerprints of the passwords in the settings, for comparing nodes.

        The settings are `requirepass` and `previous_requirepass`. There are no such fields while the node is
        loading, or once the cluster has a password for all nodes.

        A plain hash would let any user with INFO guess a weak password offline. So the fingerprint is an HMAC
        with the cluster secret, which no client knows. Without a secret, the value is just `set`. An empty
        setting gives `none`.
        """
        if self.group.loading or self.accounts.is_setting_overridden or self._in_effect.has_shared_password:
            return
        secret = self.group.links.identity.saved_secret
        section = self.settings.server
        for name, text in (
            ("password", section.requirepass),
            ("previous_password", section.previous_requirepass),
        ):
            mark = "set" if text else "none"
            if text and secret:
                mark = fingerprint(hmac.digest(secret, text.encode("utf-8", "surrogateescape"), "sha256"))
            yield f"host_{name}", mark

    # -- users

    def _reset_user(self, client: Client) -> None:
        """Log a new or reset client in as the default user, if that user needs no password."""
        self._become(client, DEFAULT_NAME, self.accepts(DEFAULT_NAME, None))

    def accepts(self, name: bytes, password: bytes | None) -> bool:
        """Return whether a login is valid, and no edit that this node has just started with removes it."""
        if not admits(self.accounts.user(name), password):
            return False
        expected = self.expected_users.current()
        return expected is None or admits(self.accounts.user_among(expected, name), password)

    def login_waits_for_catch_up(self, client: Client, name: bytes, password: bytes) -> bool:
        """Return whether a failed login must wait until this node has caught up, and then be checked again.

        The failure goes into ACL LOG before the wait. A correct password gets its reply immediately, so the
        delay alone tells an attacker that a guess was wrong. If the failure were logged after the wait, the
        attacker could disconnect during the wait, and guess passwords without leaving a trace.
        """
        if self.accepts(name, password) or not self.stale_denials.waits_for_catch_up(client):
            return False
        self._log_failed_login(client, name)
        client.enter(_FailureLogged())
        return True

    def authenticate(self, client: Client, name: bytes, password: bytes) -> bool:
        """Switch to this user if the password is correct, and return whether it is. A failure is logged."""
        accepted = self.accepts(name, password)
        if self.group.loading:  # the users replayed so far may be out of date
            accepted = accepted and name == DEFAULT_NAME and self.accounts.is_setting(password)
            if accepted:
                client.enter(_GavePassword())
        if accepted:
            self._become(client, name, True, password)
        else:
            self._log_failed_login(client, name)
        client.leave(_FailureLogged)
        return accepted

    def _log_failed_login(self, client: Client, name: bytes) -> None:
        if client.state(_FailureLogged) is None:
            self.log_denial(client, Denial(name, Reason.AUTH, b"AUTH"))
            self.login_failed(client, name)

    def _become(
        self, client: Client, name: bytes, authenticated: bool, password: bytes | None = None
    ) -> None:
        client.user = name
        client.authenticated = client.parser.trusted = authenticated
        self.refresh_guard(client)
        if authenticated:
            self.stale_logins.on_login(client, password)
        if self.login_changed.callbacks:
            self.login_changed(client)

    def refresh_guard(self, client: Client) -> None:
        """Give a client the guard that follows from its user's current permissions."""
        user = self.accounts.user(client.user) if client.authenticated else None
        if _is_unrestricted(client, user):
            client.leave(Guard)
            return
        guard = client.state(Guard)
        permissions = None if user is None else permissions_of(user)
        if guard is None or guard.permissions is not permissions:
            client.enter(Guard(permissions))

    def table_changed(self, table: Table[Any]) -> None:
        """Update or disconnect the affected clients after a log entry or a snapshot has changed the users.

        Besides the clients of the changed users, this checks all clients that receive pushed messages, such
        as subscribers. They may have subscribed while they were logged in as another user.
        """
        if table is Tables.settings_users and not self.accounts.is_outdated:
            return  # after a snapshot, a second comparison would hide the result of the first
        changed = self.stale_logins.on_change()
        self.users_changed(changed)
        self._check_clients(
            [
                client
                for client in self.server.clients.all
                if client.user in changed or client.listens or client.state(TrackedClient) is not None
            ]
        )

    def forget_restore(self) -> None:
        """Stop applying this node's settings to the users, even if these equal a backup's."""
        was_applied = self.accounts.is_restore_pending
        self.accounts.forget_restore()
        if was_applied:
            self._check_all_clients()

    def _check_all_clients(self) -> None:
        self.users_changed(self.stale_logins.on_change())
        self._check_clients([*self.server.clients.all])

    def _check_clients(self, clients: list[Client]) -> None:
        """Give clients the present permissions of their users, or close them."""
        self.stale_logins.close_stale([client for client in clients if client.is_listed])
        for client in clients:
            if client not in self.server.clients.all:  # it was closed above
                continue
            user = self.accounts.user(client.user)
            if client.is_listed and (user is None or not _may_listen(client, user)):
                self._disconnect(client)
            elif client.origin_node and user is not None and _lacks_user(client):
                self.user_replaced(client)
            else:  # a forwarded client is disconnected by its own node, not here
                self.refresh_guard(client)

    def _on_serving_changed(self) -> None:
        """Check the logins of all clients again when the node has finished loading.

        Only now does the node know whether the default user needs a password, and whether the password in the
        settings still applies.
        """
        was_loading = self._is_loading
        self._is_loading = self.group.loading
        if was_loading and not self.group.loading:
            for client in [*self.server.clients.by_id.values()]:
                if client.leave(_GavePassword) is None or not self.accounts.setting_counts:
                    self._reset_user(client)
            self._check_all_clients()

    def _disconnect(self, client: Client) -> None:
        """Log a client out and close its connection, but first send the replies that are still due.

        The client may be waiting for the reply to the ACL DELUSER with which it has deleted its own user.
        """
        log.info(
            "closing client %s: user %s was deleted, or no longer has access to a subscribed channel",
            client.address,
            decode_text(client.user),
        )
        self._become(client, DEFAULT_NAME, False)
        future = client.future
        if client.pending or (future is not None and not future.waits):
            client.close_after_replies()
        else:
            client.kill()

    def _refuse(self, error: ReplyError, client: Client, command: Command, args: Args) -> bool:
        """Reply to a rejected request with its error. Return False if the request must wait instead.

        A denied request waits if this node's users may be out of date, and the client's later requests depend
        on the request. For example, after a wrongly denied SELECT, the next SET would go to the wrong
        database.
        """
        if type(error) is PermissionDenied and depends_on_reason(command):
            if self.stale_denials.waits_for_catch_up(client):
                return False
            error = self.stale_denials.error_for(client, error)
        client.refuse(command, args, error)
        return True

    # -- requests that have passed the guard before

    def refusal(self, client: Client, command: Command, args: Args) -> CommandError | None:
        """Check a command again that has waited, such as BLPOP. Return the error, or None if allowed.

        A denial is added to ACL LOG.
        """
        guard = client.state(Guard)
        verdict = command if guard is None else guard.admit(client, command, args)
        if isinstance(verdict, Command):
            return None
        self._on_refusal(client, command, args, verdict)
        return verdict

    def refusal_at_exec(self, client: Client, command: Command, args: Args) -> CommandError | None:
        """Return why a queued command is no longer allowed at EXEC, or None. A denial is logged."""
        error = self.refusal(client, command, args)
        if type(error) is PermissionDenied:
            return CommandError(_CHANGED_MEANWHILE + _WHY[error.denial.reason])
        return error

    def check_index_access(self, client: Client, command: Command, db: Database, args: Args) -> None:
        """Raise CommandError unless the client may access the keys of the search index that a command uses.

        The guard cannot check this, because the index may not exist yet when the guard runs. For example, a
        user who may only read some keys could send FT.CREATE for them and FT.DROPINDEX DD in one pipeline.
        The guard would find no index to protect, and the keys would be deleted.

        A denial is added to ACL LOG. Any thread may call this method.
        """
        permissions = self.rights_of(client)
        if permissions is None:
            return
        denial = permissions.index_denial(command, args, db.keyspace.tables)
        if denial is not None:
            error = PermissionDenied(CommandError(_NO_INDEX_ACCESS), denial)
            self.group.scheduler.run_on_loop(partial(self._on_refusal, client, command, args, error))
            raise error

    def rights_of(self, client: Client) -> Permissions | None:
        """Return the current permissions for a client's scripts; None if everything is allowed."""
        user = self.accounts.user(client.user) if client.authenticated else None
        return None if _is_unrestricted(client, user) else permissions_of(user or User(client.user))

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        if type(error) is PermissionDenied:
            self.log_denial(client, error.denial)
            if command is not None:
                self.denied(client, command)

    def log_denial(self, client: Client, denial: Denial, *, in_script: bool = False) -> None:
        """Enter a denial into ACL LOG, and count it for INFO."""
        in_multi = client.in_exec or any("x" in state.flags for state in client.states)
        line = line_of(client, self.group.cron.now_s)
        now_ms = int(clock.wall_ms())
        context = b"multi" if in_multi else b"toplevel"
        if in_script:
            context = b"lua"
        self.accounts.log.add(denial.reason, context, denial.object, denial.user, line, now_ms)


def _is_unrestricted(client: Client, user: User | None) -> bool:
    """Return whether a client needs no guard, because its user may do everything or it is an internal client.

    There are two kinds of internal client. The web console is protected by its HTTP token instead. The
    connection of a helper process (`OwnConnection`) has its own check of which commands it may send.
    """
    return isinstance(client, ConsoleClient | OwnConnection) or (user is not None and user.unrestricted)


def _lacks_user(client: Client) -> bool:
    """Return whether the user of a client did not exist when the client got its guard."""
    guard = client.state(Guard)
    return guard is not None and guard.permissions is None


def _may_listen(client: Client, user: User) -> bool:
    subscriptions = client.state(Subscriptions)
    return subscriptions is None or all(
        permissions_of(user).may_subscribe([channel], patterns=kind is SubscriptionKind.PATTERN)
        for kind, channels in subscriptions.names.items()
        for channel in channels
    )
