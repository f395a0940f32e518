"""CONFIG: read settings, and change those that can change at run time."""

import logging
from collections.abc import Callable

from ironkv.config.parameters import EventClasses, Parameter
from ironkv.errors import CommandError, IronKVError
from ironkv.features.notifications import event_classes
from ironkv.interruption import interruptible
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.admin.config import (
    Wanted,
    changes_of,
    divided,
    logged_item,
    parameters_named,
    parse_set,
    sets_shared,
)
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, every, find
from ironkv.system.open_files import raise_open_files_limit

# Lazy, because tomlkit would add 5 % to the start.
lazy from ironkv.features.management.config_rewrite import rewrite


class ConfigCommands(Feature):
    """CONFIG and its subcommands."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts
        self.submit = ExtensionPoint[Callable[[Client, Args], ReplyFuture]](
            "ConfigCommands.submit", server.writes.submit_everywhere
        )
        """Hook that logs a change of cluster-wide settings. With shards, the first shard logs it."""
        server.live_settings.on_change(self._set_log_level, "log.level")
        self.wrap(self._await_log, lambda command: command.name == "CONFIG|SET")

    def _await_log(self, here: Executor, client: Client, command: Command, args: Args) -> bool:
        """Delay a CONFIG SET of a cluster-wide setting until earlier writes that may affect it are applied.

        The request waits for the client's own earlier writes, and for pending changes of ACL users. For
        example, a user whose deletion is logged but not yet applied must not be able to set `requirepass`.

        Return False if the request must wait. Otherwise call `here`, the function that normally runs the
        command, and return its result.
        """
        if not (self.group.leading and sets_shared(args)):
            return here(client, command, args)
        if client.pending or self.server.writes.user_changes.must_wait(client):
            return False
        return here(client, command, args)

    def _set_log_level(self) -> None:
        logging.getLogger().setLevel(self.settings.log.level.upper())

    @serves("CONFIG|GET")
    @interruptible
    def config_get(self, client: Client, args: Args) -> Reply:
        """Return settings by name or pattern: CONFIG GET parameter [parameter ...]."""
        behind_proxy = {}
        if client.is_proxied:  # a proxy presents a standalone server, even in `redirect` mode
            behind_proxy = {"cluster-enabled": "no", "databases": "1" if client.in_cluster_mode else "16"}
        found: dict[bytes, bytes] = {}
        for pattern in args[2:]:
            for name, parameter in parameters_named(pattern):
                shown = behind_proxy.get(name.lower()) or self._shown(parameter)
                found[name.encode()] = shown.encode("utf-8", "surrogateescape")
        return found

    def without_secrets(self) -> dict[str, str]:
        """Return all parameters as CONFIG GET shows them, but with `***` for a password that is set."""
        values = {}
        for name, parameter in PARAMETERS.items():
            value = self._shown(parameter)
            values[name] = "***" if value and isinstance(parameter, Password) else value
        return values

    def _shown(self, parameter: Parameter) -> str:
        if isinstance(parameter, Threshold):
            return parameter.shown_in(self.keyspace)
        if isinstance(parameter, Password):
            return parameter.shown_to(self._accounts)
        if isinstance(parameter, EventClasses):
            return parameter.shown(event_classes(self.server))
        return parameter.read(self.settings)

    @serves("CONFIG|SET")
    def config_set(self, client: Client, args: Args) -> Reply:
        """Change all the given settings or none: CONFIG SET parameter value [parameter value ...]."""
        own, shared = divided(parse_set(args))
        changes = changes_of(self.settings, own)
        logged = logged_item(shared)
        if not logged:
            self._change(changes)
            return OK
        if client.in_exec:
            what = "encoding limits" if logged[1] == b"THRESHOLDS" else shared[0][0]
            raise CommandError(f"ERR CONFIG SET failed - {what} cannot be set in a transaction")
        find(logged).verify(logged, self.keyspace)
        if self.keyspace.slot_ownership is None and not self.group.leading:  # before a setting has changed
            raise self.group.redirects.not_leader()
        self._change(changes)
        return self._propose(client, shared, logged)

    def set_own_part(self, args: Args) -> Args:
        """On a follower, apply the local settings of a CONFIG SET, and return a request for the rest.

        The returned request sets the cluster-wide settings, and must be forwarded to the leader. It contains
        no plaintext password, because the connections between nodes may be unencrypted. Raises CommandError
        if a setting is invalid, and then changes nothing.
        """
        own, shared = divided(parse_set(args))
        changes = changes_of(self.settings, own)
        logged = logged_item(shared)
        self._change(changes)
        _, parameter, text = shared[0]
        if isinstance(parameter, Password) and text:
            self._accounts.remember_password(text)
            return logged
        return [*args[:2], *(word.encode() for name, _, value in shared for word in (name, value))]

    def _change(self, changes: dict[str, object]) -> None:
        """Change settings of this node. Raises CommandError, and then changes none."""
        if not changes:
            return
        _check_open_files(changes.get("limits.maxclients", 0))
        try:
            self.server.live_settings.change(changes)
        except CommandError:
            raise
        except IronKVError as error:  # a check across several settings
            raise CommandError(f"ERR CONFIG SET failed - {error}") from None

    def _propose(self, client: Client, shared: Wanted, item: Args) -> Reply:
        """Log an item that changes settings of the whole cluster. Raises NotAvailable."""
        reply = self.submit.current(client, item)
        for _, parameter, text in shared:
            if isinstance(parameter, Password):
                self._accounts.remember_password(text)
                if not text and self.settings.server.requirepass:
                    self.server.live_settings.change({"server.requirepass": ""})
        return reply

    @serves("CONFIG|RESETSTAT")
    def config_resetstat(self, client: Client, args: Args) -> Reply:
        """Reset the statistics of this node."""
        self.keyspace.counters.reset()
        self.group.stats.reset()
        self.server.statistics.reset()
        for command in every():
            command.usage.clear()
        self.server.statistics_reset()
        return OK

    @serves("CONFIG|REWRITE")
    def config_rewrite(self, client: Client, args: Args) -> Reply:
        """Write the settings that CONFIG SET changed to the configuration file.

        The rest of the file stays as it is.
        """
        if not self.settings.config_file:
            raise CommandError("ERR The server is running without a config file")
        rewrite(self.settings.config_file, self.settings, sorted(self.server.live_settings.changed))
        return OK


def _check_open_files(maxclients: object) -> None:
    """Raise the limit of open files for `maxclients` clients. Raises CommandError if the system refuses."""
    if isinstance(maxclients, int) and (allowed := raise_open_files_limit(maxclients)) < maxclients:
        raise CommandError(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is "
            f"not able to handle the specified number of clients, try with {allowed}"
        )
