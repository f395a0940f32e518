"""Settings in effect: gives this node the values of the cluster's settings.

The first of these that has a value counts: the node's override (`--override`), the cluster
(`Tables.cluster_settings`), the node's own files, and the default. The result is written into the node's
`Settings`, so no other component needs to know where a value comes from.

A node that is loading uses its own files, because the entries that it replays may be out of date.
"""

import logging
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ironkv.config import cluster_values
from ironkv.config.cluster_values import EVENTS, MAXCLIENTS, MAXMEMORY, PASSWORD, Values
from ironkv.features.settings.edit_rules import (
    NodeValues,
    adopt,
    anticipate_restore,
    digests_had,
    digests_of_files,
    has_own_password,
)
from ironkv.features.settings.last_adopted import LastAdopted
from ironkv.replication.events import Event
from ironkv.replication.members.lineage import Lineage
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.state.keyspace.observers import Observer
from ironkv.state.tables.cluster_settings import DIFFERENT, ClusterSettings, SettingSource
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS, INITIAL
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER
from ironkv.system.open_files import raise_open_files_limit

log = logging.getLogger(__name__)


class SettingsInEffect(Feature, Observer):
    """Keeps this node's `Settings` equal to the cluster's, and knows what the node has of its own."""

    def __init__(self, server: Server, lineage: Lineage) -> None:
        super().__init__(server)
        self._lineage = lineage
        self._last_adopted = LastAdopted(self.group.persistence.directory.path / cluster_values.ADOPTED_FILE)
        self._own = NodeValues(cluster_values.encoded(self.settings.given))
        self.overrides = cluster_values.overrides(self.settings)
        self._values: dict[str, bytes | None] = dict(self._own.of_files)
        """Values in effect. A missing one has its default."""
        self._expects_edit = True
        self.passwords: tuple[bytes, ...] | None = None
        """Hashes of `requirepass` in effect; None while that is this node's own setting."""
        self.passwords_changed: Event[[]] = Event()
        self.keyspace.observers.add(self, tables=[Tables.cluster_settings])
        self.group.events.serving_changed.subscribe(self._on_serving_changed)
        if self.overrides:
            log.warning(
                "node.override is set, so this node ignores the cluster's value of %s",
                ", ".join(self.overrides),
            )
            self.refresh()

    # -- what this node has of its own

    @property
    def own(self) -> NodeValues:
        had = self._last_adopted.digests
        if not self.settings.cluster.enabled:  # it has had all its values, even if the record is lost
            had = [*had, *digests_of_files(self.keyspace.tables.cluster_settings)]
        return replace(self._own, restore_id=self._lineage.restore_id, had=tuple(had))

    def change_own(self, values: Values) -> None:
        """Change values on this node alone, as CONFIG SET does until an upgrade is finished."""
        self._own = replace(self._own, changed=self._own.changed | values)
        self.refresh()

    def note_adopted(self) -> None:
        """Record which of the cluster's values of the files this node has."""
        # Until this node has caught up, its state may be older than the record.
        if not (self.group.loading or self.server.catch_up.is_behind):
            self._last_adopted.record(digests_had(self.keyspace.tables.cluster_settings, self.own))

    def stop_expecting_edit(self) -> None:
        """Follow the cluster's password, even if this node has started with a new one."""
        if self._expects_edit:
            self._expects_edit = False
            self.refresh()

    def keys_to_rewrite(self) -> set[str]:
        """Return the settings of the cluster that CONFIG REWRITE writes into this node's file.

        In a cluster, those are only the node's own changes. A replicated value would count as an edit at some
        later start, when a majority has it, and would then undo the commands in between.
        """
        shared = self._of_cluster().shared
        keys = {
            key for key in self._own.changed if key not in shared or shared[key].source is SettingSource.NODES
        }
        if not self.settings.cluster.enabled:
            keys |= {key for key, each in shared.items() if each.source is SettingSource.COMMAND} - {PASSWORD}
        if self._has_password_of_user:  # an earlier CONFIG SET of an empty password no longer counts
            keys.discard(PASSWORD)
        return keys - self.overrides.keys()

    @property
    def _has_password_of_user(self) -> bool:
        """Whether the default user has a password of its own, which hides `requirepass`."""
        return not self.keyspace.tables.users.get(DEFAULT_NAME, DEFAULT_USER).nopass

    def note_rewritten(self, keys: set[str]) -> None:
        """Take the values that CONFIG REWRITE has written as those of the files, unless a flag hides them."""
        sources = self.settings.sources
        seen = [key for key in keys if not sources.get(key, "").startswith(("--", "IRONKV_"))]
        written = cluster_values.encoded({key: self.settings.value(key) for key in seen})
        self._own = replace(self._own, of_files=self._own.of_files | written)

    # -- following the cluster

    def table_changed(self, table: Table[Any]) -> None:
        if not self.group.loading:
            # The components react at once, which they must not do in the middle of an entry.
            self.group.events.applied.subscribe(self._on_applied)
            self.group.scheduler.call_soon(self.refresh)  # a snapshot comes without that event

    def _on_applied(self, size: int) -> None:
        self.group.scheduler.contain(self.refresh)

    def _on_serving_changed(self) -> None:
        if not self.group.loading:
            self.group.events.serving_changed.unsubscribe(self._on_serving_changed)
            self.refresh()

    def _of_cluster(self) -> ClusterSettings:
        """Return the cluster's settings, with this node's files applied if their adoption is expected.

        That is so after a restore, and for a single voter, whose edit must hold from the first request on.
        """
        if self.group.loading:
            return ClusterSettings()
        stored = self.keyspace.tables.cluster_settings
        if INITIAL < self.keyspace.feature_level < CLUSTER_SETTINGS:  # nothing is adopted during an upgrade
            return stored
        me = self.settings.node.id
        is_alone = not self.settings.cluster.enabled or self.group.driver.core.configuration.everybody == {me}
        if is_alone:
            return adopt(stored, {me: self.own}, {me}, {me}).settings
        if self._lineage.restore_id not in ("", stored.restore_id):
            return anticipate_restore(stored, me, self.own)
        return stored

    def _wanted(self) -> dict[str, bytes | None]:
        cluster = self._of_cluster()
        own = self._own.of_files | self._own.changed
        shared = {
            key: each.value for key, each in cluster.shared.items() if each.source is not SettingSource.NODES
        }
        # A new password holds on this node while the votes come in, as after a restart of all nodes. It holds
        # for good if the cluster has none, so that a node that was given a password is never open.
        has_new_password = own.get(PASSWORD) and has_own_password(cluster, self.own)
        if has_new_password and (self._expects_edit or not shared.get(PASSWORD)):
            shared.pop(PASSWORD, None)
        return {**own, **shared, **self.overrides}

    @property
    def has_shared_password(self) -> bool:
        """Whether the cluster has a `requirepass`, so that all nodes require the same one."""
        shared = self._of_cluster().shared.get(PASSWORD)
        return shared is not None and bool(shared.value)

    def refresh(self) -> None:
        """Put the values into effect that have changed since the last call."""
        self.group.events.applied.unsubscribe(self._on_applied)
        wanted = self._wanted()
        changed = {
            key: wanted.get(key)
            for key in {*wanted, *self._values}
            if wanted.get(key) != self._values.get(key)
        }
        self._values = wanted
        if PASSWORD in changed:
            self.passwords = tuple((changed.pop(PASSWORD) or b"").split())
            self.passwords_changed()
        if changed:
            self._apply(changed)

    def _apply(self, values: Mapping[str, bytes | None]) -> None:
        changes = {key: cluster_values.decoded(key, value) for key, value in sorted(values.items())}
        log.info("settings in effect: %s", ", ".join(f"{key} = {value!r}" for key, value in changes.items()))
        if MAXMEMORY in values:
            self.settings.note_source_of_maxmemory(is_default=values[MAXMEMORY] is None)
        if isinstance(clients := changes.get(MAXCLIENTS), int):
            changes[MAXCLIENTS] = allowed = raise_open_files_limit(clients)
            if allowed < clients:
                log.warning(
                    "maxclients is reduced from %d to %d on this node: raise `ulimit -n`", clients, allowed
                )
        self.server.live_settings.change(changes)

    # -- for `ironkv config get` and `ironkv doctor`

    @reports("health")
    def _health(self) -> Fields:
        cluster = self._of_cluster()
        sources = dict.fromkeys(self._own.of_files, "node") | dict.fromkeys(self._own.changed, "node_command")
        names = {SettingSource.FILES: "files", SettingSource.COMMAND: "command"}
        for key, each in cluster.shared.items():
            if each.source is not SettingSource.NODES:
                sources[key] = "" if each.value is None else names[each.source]
        if self.keyspace.tables.keyspace_events is not None:
            sources[EVENTS] = "command"
        if self._has_password_of_user:
            sources[PASSWORD] = "user"
        elif not self._values.get(PASSWORD):
            sources[PASSWORD] = ""
        sources |= dict.fromkeys(self.overrides, "override")
        for source in sorted({*sources.values()} - {""}):
            yield (
                f"settings_from_{source}",
                " ".join(sorted(key for key in sources if sources[key] == source)),
            )
        without_effect = [
            key
            for key, each in sorted(cluster.shared.items())
            if each.source is not SettingSource.NODES
            and each.of_files != DIFFERENT
            and self._own.of_files.get(key) not in (each.of_files, each.value)
        ]
        if without_effect and not cluster.is_upgraded:
            yield "settings_not_adopted", " ".join(without_effect)
