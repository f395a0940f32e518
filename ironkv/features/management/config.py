"""CONFIG: read settings, and change those that can change at run time.

CONFIG SET changes a parameter in one of three ways:

    a setting of the node, such as `loglevel`         at once, on the node that has got the request
    a setting of the cluster, such as `maxmemory`     through the log (`features.settings`)
    `requirepass`, keyspace events, encoding limits   through the log, and with shards that of the first one
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

from ironkv.config import cluster_values
from ironkv.config.cluster_values import MAXCLIENTS, MAXMEMORY, PASSWORD, Values
from ironkv.config.parameters import EventClasses, Parameter
from ironkv.config.settings import OF_CLUSTER
from ironkv.errors import CommandError, IronKVError
from ironkv.features.notifications import event_classes
from ironkv.features.settings.edited_settings import EditedSettings
from ironkv.features.settings.in_effect import SettingsInEffect
from ironkv.interruption import interruptible
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.replies import OK, Reply, size_of
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.admin.config import (
    HASHED_PASSWORD,
    Wanted,
    changes_of,
    divided,
    is_cluster_setting,
    logged_item,
    parameters_named,
    parse_set,
    sets_cluster_setting,
    sets_shared,
)
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.commands.reply_future import ReplyFuture, both_of
from ironkv.state.commands.scripting.effects import SETTINGS_SET
from ironkv.state.commands.table import Args, Command, every, find
from ironkv.state.machine.items import Effects, cost_of_size
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS, INITIAL
from ironkv.system import units
from ironkv.system.open_files import raise_open_files_limit

# Lazy, because tomlkit would add 5 % to the start.
lazy from ironkv.features.management.config_rewrite import rewrite


class _ConfigSet(NamedTuple):
    """A valid CONFIG SET."""

    of_node: dict[str, object]
    """New values of the settings that change on this node alone."""
    of_cluster: Values
    logged: Args
    """Write that sets the parameters of all shards; empty without any."""
    replicated: Wanted
    """The parameters behind `of_cluster` and `logged`."""

    def for_leader(self) -> Args:
        """Return a CONFIG SET of the replicated parameters, without a plaintext password."""
        args = [b"CONFIG", b"SET"]
        for name, parameter, text in self.replicated:
            if isinstance(parameter, Password) and text:
                args += HASHED_PASSWORD.encode(), parameter.hash_of(text)
            else:
                args += name.encode(), text.encode()
        return args


class _SettingsChange(Effects):
    """The item that changes settings of the cluster."""

    __slots__ = ("_request",)

    def __init__(self, request: _ConfigSet) -> None:
        words = (word for key, value in sorted(request.of_cluster.items()) for word in (key.encode(), value))
        super().__init__([[SETTINGS_SET, *words]])
        self._request = request.for_leader()

    @property
    def source(self) -> Args:
        return self._request


class ConfigCommands(Feature):
    """CONFIG and its subcommands."""

    def __init__(
        self, server: Server, accounts: Accounts, in_effect: SettingsInEffect, edits: EditedSettings
    ) -> None:
        super().__init__(server)
        self._accounts = accounts
        self._in_effect = in_effect
        self._edits = edits
        self.submit = ExtensionPoint[Callable[[Client, Args], ReplyFuture]](
            "ConfigCommands.submit", server.writes.submit_everywhere
        )
        """Hook that logs a change of parameters of all shards. With shards, the first shard logs it."""
        server.live_settings.on_change(self._set_log_level, "log.level")
        self.wrap(self._await_log, lambda command: command.name == "CONFIG|SET")

    @property
    def _replicates_settings(self) -> bool:
        """Whether the cluster's settings go through the log. Only an unfinished upgrade prevents that."""
        return self.group.loading or not INITIAL < self.keyspace.feature_level < CLUSTER_SETTINGS

    def needs_leader(self, args: Args) -> bool:
        """Return whether only this Raft group's leader can run a CONFIG SET.

        Any node of a shard can pass the parameters of all shards on to the first shard.
        """
        if self._replicates_settings and sets_cluster_setting(args):
            return True
        return self.keyspace.slot_ownership is None and sets_shared(args)

    def _await_log(self, here: Executor, client: Client, command: Command, args: Args) -> bool:
        """Delay a CONFIG SET of a cluster-wide setting until earlier changes that may affect it are applied.

        The request waits for the client's own earlier writes, for pending changes of ACL users, and for an
        edit of the files. For example, a user whose deletion is logged but not yet applied must not be able
        to set `requirepass`.

        Return False if the request must wait. Otherwise call `here`, the function that normally runs the
        command, and return its result.
        """
        if not (self.group.leading and (sets_shared(args) or self.needs_leader(args))):
            return here(client, command, args)
        if client.pending or self.server.writes.user_changes.must_wait(client):
            return False
        if self._replicates_settings and self._edits.must_wait(client):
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
        request = self._parse(args, is_forwarded=bool(client.origin_node))
        if not request.replicated:
            self._change(request.of_node)
            return OK
        if client.in_exec:
            name, parameter, _ = request.replicated[0]
            what = "encoding limits" if isinstance(parameter, Threshold) else name
            raise CommandError(f"ERR CONFIG SET failed - {what} cannot be set in a transaction")
        if request.logged:
            find(request.logged).verify(request.logged, self.keyspace)
        if self.needs_leader(args) and not self.group.leading:  # before a setting has changed
            raise self.group.redirects.not_leader()
        self._check_memory(int(request.of_cluster.get(MAXMEMORY, 0)))
        self._change(request.of_node)
        reply = self._propose(client, request)
        self._remember_password(request)
        return reply

    def set_own_part(self, args: Args) -> Args:
        """On a follower, apply the local settings of a CONFIG SET, and return a request for the rest.

        The returned request sets the cluster-wide settings, and must be forwarded to the leader. It contains
        no plaintext password, because the connections between nodes may be unencrypted. Raises CommandError
        if a setting is invalid, and then changes nothing.
        """
        request = self._parse(args)
        self._change(request.of_node)
        self._remember_password(request)
        is_only_password = request.logged[:1] == [b"ACL"] and request.logged[-1] != b"nopass"
        return request.logged if is_only_password and not request.of_cluster else request.for_leader()

    def _parse(self, args: Args, *, is_forwarded: bool = False) -> _ConfigSet:
        """Check a CONFIG SET, and sort its parameters by how they change. Raises CommandError."""
        settings, shared = divided(parse_set(args, is_forwarded=is_forwarded))
        changes = changes_of(self.settings, settings)
        logged = logged_item(shared)
        if logged[-1:] == [b"nopass"]:  # the setting applies to a default user without a password
            changes[PASSWORD] = ""
        _check_open_files(changes.get(MAXCLIENTS, 0))
        if not self._replicates_settings:
            return _ConfigSet(changes, {}, logged, shared)
        of_node = {key: value for key, value in changes.items() if key not in OF_CLUSTER}
        of_cluster = cluster_values.encoded(changes)
        # `client-output-buffer-limit replica …` changes nothing.
        named = [each for each in settings if is_cluster_setting(each[1])] if of_cluster else []
        return _ConfigSet(of_node, of_cluster, logged, shared + named)

    def _check_memory(self, maxmemory: int) -> None:
        """Raise CommandError if a running voter has too little memory for this `maxmemory`."""
        if not maxmemory:
            return
        largest, node = self._edits.smallest_voter()
        if maxmemory > largest:
            raise CommandError(
                f"ERR CONFIG SET failed (possibly related to argument 'maxmemory') - {node} has memory for "
                f"at most {units.size(largest)} of data: choose a lower value, or give that node more memory"
            )

    def _change(self, changes: dict[str, object]) -> None:
        """Change settings of this node alone. Raises CommandError, and then changes none."""
        own = {key: value for key, value in changes.items() if key not in OF_CLUSTER or key == PASSWORD}
        try:
            if own:
                self.server.live_settings.change(own)
        except CommandError:
            raise
        except IronKVError as error:  # a check across several settings
            raise CommandError(f"ERR CONFIG SET failed - {error}") from None
        if values := cluster_values.encoded(changes):
            self._in_effect.change_own(values)

    def _propose(self, client: Client, request: _ConfigSet) -> ReplyFuture:
        """Log the replicated parameters, and return the future reply. Raises NotAvailable."""
        if not request.of_cluster:
            return self.submit.current(client, request.logged)
        is_shard = self.keyspace.slot_ownership is not None
        if request.logged and not is_shard:
            # Both items join the same batch. Only the second is the client's, which gets one reply.
            self.group.submit(ReplyReceiver(), [request.logged], cost_of_size(size_of(request.logged)), 0)
        item = _SettingsChange(request)
        owner = self.server.writes.user_changes.receiver(client)
        reply = self.server.barriers.everywhere(owner.future)
        if request.logged and is_shard:
            reply = both_of(reply, self.submit.current(client, request.logged))
        self.group.submit_item(owner, item, cost_of_size(item.size), client.db_index)
        return reply

    def _remember_password(self, request: _ConfigSet) -> None:
        for name, parameter, text in request.replicated:
            if isinstance(parameter, Password) and name != HASHED_PASSWORD:
                self._accounts.remember_password(text)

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
        of_cluster = self._in_effect.keys_to_rewrite()
        of_node = self.server.live_settings.changed - OF_CLUSTER
        rewrite(self.settings.config_file, self.settings, sorted(of_node | of_cluster))
        self._in_effect.note_rewritten(of_cluster)
        self._edits.count_votes()
        return OK


def _check_open_files(maxclients: object) -> None:
    """Raise the limit of open files for `maxclients` clients. Raises CommandError if the system refuses."""
    if isinstance(maxclients, int) and (allowed := raise_open_files_limit(maxclients)) < maxclients:
        raise CommandError(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is "
            f"not able to handle the specified number of clients, try with {allowed}"
        )
