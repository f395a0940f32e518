"""The archive's `ModulePart`: builds the node's archive features, and starts and stops the uploader."""

from functools import partial
from typing import Any

from ironkv.features.acl.authorization import Guard
from ironkv.modules.archive.node.archives import Archives, UploaderGate
from ironkv.modules.archive.node.founding_check import check_archive
from ironkv.modules.archive.node.uploader_supervisor import UploaderSupervisor
from ironkv.modules.shards.node.part import ShardsPart
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.server.server import Server


class ArchivePart(ModulePart):
    """The commands of uploaders, and the node's own uploader."""

    gates = frozendict({UploaderGate: Guard})  # NOPERM

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.archives = Archives(server, features.lineage, earlier.get(ShardsPart).shards.unjoined)
        self.uploader = UploaderSupervisor(server, self.archives)
        archive = server.settings.archive
        # A new shard shares the archive of its cluster, and serves no keys until it is added. With an
        # external uploader, the node has no credentials.
        if archive.url and archive.uploader != "external" and not server.settings.cluster.sharded:
            features.founding.check_with(partial(check_archive, archive.url))

    def stats(self) -> dict[str, Any]:
        return {"archives": [each._asdict() for each in self.archives.marks.status()]}

    def start(self) -> None:
        self.uploader.start()

    def begin_stop(self) -> None:
        self.uploader.begin_stop()

    async def finish(self) -> None:
        await self.uploader.finish()

    async def close(self) -> None:
        self.uploader.close()
