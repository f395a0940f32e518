"""The migration's `ModulePart`: builds the node's migration features, and reports their progress."""

from typing import Any

from ironkv.features.pause import AllPaused
from ironkv.features.sessions.divided_group import DividedGroup
from ironkv.modules.migration.node.importer import RedisImporter
from ironkv.modules.migration.node.read_gate import MigrationReadGate
from ironkv.modules.migration.node.relay_leases import RelayLeases
from ironkv.modules.migration.node.sentinel_connections import FromSentinel, SentinelConnections
from ironkv.modules.migration.state.migration import MIGRATION
from ironkv.modules.migration.state.switch import SCAN_MARK
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.server.server import Server


class MigrationPart(ModulePart):
    """The link to the source, and the connections of its Sentinels."""

    gates = frozendict(
        {
            FromSentinel: DividedGroup,  # answers INFO, and refuses all that changes something
            MigrationReadGate: AllPaused,  # LOADING, MASTERDOWN
        }
    )

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.relay_leases = RelayLeases(server)
        self.migration = RedisImporter(
            server, features.scripts, features.pubsub, self.relay_leases, features.lineage
        )
        self.sentinel_connections = SentinelConnections(server)
        features.flush_log.add_migration_mark(SCAN_MARK)

    def stats(self) -> dict[str, Any]:
        return {"migration": self._progress()}

    def _progress(self) -> dict[str, Any] | None:
        """Return the state of a migration from Redis, and its progress on the leader; None without one."""
        state = MIGRATION.of(self.migration.keyspace)
        if state is None:
            return None
        phase = state.phase.name.lower()
        importer = self.migration
        progress = importer.progress()
        agreement = importer.sentinel_agreement()
        return {
            "source": state.address, "phase": phase, "keys": state.keys, "error": state.error,
            "source_lost": importer.is_source_lost(), "without_source_s": importer.without_source_s(),
            "master_name": state.sentinels.master_name if state.sentinels else "",
            "sentinels": len(state.sentinels.endpoints()) if state.sentinels else 0,
            "sentinels_agreeing": agreement.agreeing if agreement else None,
            "sentinel_trouble": agreement.trouble if agreement else "",
            **(progress._asdict() if progress else {}),
        }  # fmt: skip

    async def close(self) -> None:
        self.migration.close()
