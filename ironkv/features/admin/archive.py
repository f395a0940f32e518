"""The commands of `ironkv archive`: it reads committed entries, and reports how far it has uploaded them."""

from __future__ import annotations

import re
from typing import Final

from ironkv.errors import CommandError
from ironkv.replication.archive_marks import MARKS_MAX, ArchiveMarks
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args

_NAME: Final = re.compile(rb"[!-+\--~]{1,1024}")


class Archives(Feature):
    """IRONKV ENTRIES, IRONKV ARCHIVED and IRONKV FORGET-ARCHIVE, and their fields of INFO."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.marks = ArchiveMarks(server.group)

    @serves("IRONKV|ENTRIES")
    def entries(self, client: Client, args: Args) -> Reply:
        """Return committed entries, about 1 MB at most: IRONKV ENTRIES first.

        The reply is [cluster id, whether a majority has confirmed that this node is up to date, first index
        of its log, applied index, entries as MessagePack]. A shard adds its name, or b"" if it is the first,
        and the id of its map.
        """
        first = _index(args[2])
        group = self.group
        future = ReplyFuture()

        def confirmed(is_current: bool) -> None:
            if not (cluster_id := self._cluster_id()):
                future.resolve(CommandError("TRYAGAIN the cluster has no id yet"))
                return
            entries = self.marks.packed_entries(first)
            bounds = self.marks.first_index, group.machine.applied
            sharding = self.keyspace.sharding
            shard = []
            if sharding is not None:
                shard = [b"" if sharding.is_first else sharding.name.encode(), sharding.map.id]
            future.resolve([b"%016x" % cluster_id, int(is_current), *bounds, entries, *shard])

        group.confirm(confirmed)
        return future

    def _cluster_id(self) -> int:
        """Return a number that no other log has, not even that of a cluster restored from this one."""
        if self.settings.cluster.enabled:
            return self.group.machine.membership[1].cluster_id
        return self.group.persistence.directory.incarnation

    @serves("IRONKV|ARCHIVED")
    def archived(self, client: Client, args: Args) -> Reply:
        """Set the mark of an archive on all reachable nodes: IRONKV ARCHIVED name uploaded needed."""
        name = _name(args[2])
        if not self.marks.has_room_for(name):
            raise CommandError(f"ERR the cluster has {MARKS_MAX} archives: see `ironkv archive forget`")
        self.marks.report(name, _index(args[3]), _index(args[4]))
        return OK

    @serves("IRONKV|FORGET-ARCHIVE")
    def forget(self, client: Client, args: Args) -> Reply:
        """Remove a mark from all reachable nodes: IRONKV FORGET-ARCHIVE name. Return 1 if this one had it."""
        name = _name(args[2])
        was_known = name in self.marks.marks
        self.marks.report(name)
        return int(was_known)

    @reports("persistence")
    def _persistence(self) -> Fields:
        for number, each in enumerate(self.marks.status()):
            progress = f"uploaded_index={each.uploaded},lag_seconds={each.lag_s:.1f}"
            yield f"ironkv_archive{number}", f"name={each.name},{progress},last_gap_time={each.gap_s}"


def _name(text: bytes) -> str:
    if not _NAME.fullmatch(text):
        raise CommandError("ERR the name of an archive must be printable ASCII without spaces or commas")
    return text.decode()


def _index(text: bytes) -> int:
    if (index := integer(text)) < 0:
        raise CommandError("ERR an index must not be negative")
    return index
