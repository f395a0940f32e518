"""CONFIG: read settings, and change those that can change at run time."""

from __future__ import annotations

import logging
from collections.abc import Callable

from ironkv.config.parameters import Parameter
from ironkv.errors import CommandError, IronKVError
from ironkv.interruption import interruptible
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.admin.config import Wanted, changes_of, logged_item, parameters_named, parse_set
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, every
from ironkv.system.open_files import raise_open_files_limit


class ConfigCommands(Feature):
    """CONFIG and its subcommands."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts
        self.submit = ExtensionPoint[Callable[[Client, Args], ReplyFuture]](
            "ConfigCommands.submit", server.writes.submit_everywhere
        )
        """Logs a change of the settings that all nodes share. A shard has the first shard do that."""
        server.live_settings.on_change(self._set_log_level, "log.level")

    def _set_log_level(self) -> None:
        logging.getLogger().setLevel(self.settings.log.level.upper())

    @serves("CONFIG|GET")
    @interruptible
    def config_get(self, client: Client, args: Args) -> Reply:
        """Return settings by name or pattern: CONFIG GET parameter [parameter ...]."""
        found: dict[bytes, bytes] = {}
        for pattern in args[2:]:
            for name, parameter in parameters_named(pattern):
                found[name.encode()] = self._shown(parameter).encode("utf-8", "surrogateescape")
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
        return parameter.read(self.settings)

    @serves("CONFIG|SET")
    def config_set(self, client: Client, args: Args) -> Reply:
        """Change all the given settings or none: CONFIG SET parameter value [parameter value ...]."""
        wanted = parse_set(args)
        changes = changes_of(self.settings, wanted)
        logged = logged_item(wanted)
        if logged and client.in_exec:
            what = "requirepass" if logged[0] == b"ACL" else "encoding limits"
            raise CommandError(f"ERR CONFIG SET failed - {what} cannot be set in a transaction")
        if logged and not changes:
            return self._propose(client, wanted, logged)
        _check_open_files(changes.get("limits.maxclients", 0))
        try:
            self.server.live_settings.change(changes)
        except CommandError:
            raise
        except IronKVError as error:  # a check across several settings
            raise CommandError(f"ERR CONFIG SET failed - {error}") from None
        return self._propose(client, wanted, logged) if logged else OK

    def _propose(self, client: Client, wanted: Wanted, item: Args) -> Reply:
        """Log an item that changes settings of the whole cluster. Raises NotAvailable."""
        reply = self.submit.current(client, item)
        for _, parameter, text in wanted:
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
        from ironkv.features.admin.config_rewrite import rewrite  # tomlkit would add 5 % to the start

        rewrite(self.settings.config_file, self.settings, sorted(self.server.live_settings.changed))
        return OK


def _check_open_files(maxclients: object) -> None:
    """Raise the limit of open files for `maxclients` clients. Raises CommandError if the system refuses."""
    if isinstance(maxclients, int) and (allowed := raise_open_files_limit(maxclients)) < maxclients:
        raise CommandError(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is "
            f"not able to handle the specified number of clients, try with {allowed}"
        )
