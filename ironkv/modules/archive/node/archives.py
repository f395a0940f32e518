"""The commands that a node serves for the *uploader*, the process that copies the Raft log to an archive.

The uploader reads committed entries, and reports how far it has uploaded them. The node stores that position
as the archive's *mark* (marks.py). An *archive* is a continuous backup in an object store, and is named by
its URL.
"""

import re
from typing import Final

import msgspec

from ironkv.config import archive_url
from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.modules.archive.node.evidence import EvidenceKeeper
from ironkv.modules.archive.node.marks import MARKS_MAX, ArchiveMarks
from ironkv.modules.shards.node.unjoined import Unjoined
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.replication.members.lineage import Lineage
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.own_connection import OwnConnection
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.storage.archive_evidence import Evidence
from ironkv.storage.skips import lines_of

_NAME: Final = re.compile(rb"[!-+\--~]{1,1024}")
REASON_MAX: Final = 500
"""Maximum bytes of a reason that the nodes keep."""
EVIDENCE_MAX: Final = 500

FOR_UPLOADER: Final = OwnTrait("for_uploader")
"""Flag of the commands that the node's own uploader process is allowed to run."""


class UploaderGate(Gate):
    """Limits the node's own uploader process to the commands that it needs, none of which changes keys."""

    survives_reset = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return (
            command
            if FOR_UPLOADER in command.own_traits
            else CommandError("NOPERM the archive uploader is not allowed to run this command")
        )


class Archives(Feature):
    """IRONKV ENTRIES, IRONKV ARCHIVED and IRONKV FORGET-ARCHIVE, and their fields of INFO."""

    def __init__(self, server: Server, lineage: Lineage, unjoined: Unjoined) -> None:
        super().__init__(server)
        self._lineage = lineage
        self._unjoined = unjoined
        url = self.settings.archive.url
        self._url = archive_url.normalized(url) if url else ""
        self.marks = ArchiveMarks(server.group, self.configured_name)
        self._evidence = EvidenceKeeper(server.group, lineage)
        self._skips = server.group.skips

    @property
    def further_shard(self) -> str:
        """Name of this node's shard; empty for the first one, and without shards."""
        sharding = SHARDING.of(self.keyspace)
        return "" if sharding is None or sharding.is_first else sharding.name

    def configured_name(self) -> str:
        """Return the URL of this node's archive according to the setting `archive.url`, or "" for none.

        In a sharded cluster, the first shard uses `archive.url` itself, and each other shard uses a
        subfolder. The result is "" for an empty cluster that is waiting to be added as a shard, because that
        cluster has no subfolder yet, and would upload to the first shard's folder.
        """
        if not self._url or self._unjoined.refuses:
            return ""
        if shard := self.further_shard:
            return archive_url.folder_of(self._url, shard, self._lineage.cluster_id)
        return self._url

    @serves("IRONKV|ENTRIES")
    def entries(self, client: Client, args: Args) -> Reply:
        """IRONKV ENTRIES first: return up to about 1 MB of committed log entries, from index `first` on.

        The reply is [cluster ID, 1 if a ReadIndex round has confirmed that this node is up to date or else 0,
        first index in the node's log, applied index, the entries as MessagePack]. A shard appends two more
        elements: its name, which is empty for the first shard, and the ID of the shard map.
        """
        first = _index(args[2])
        group = self.group
        future = ReplyFuture()

        def confirmed(is_current: bool) -> None:
            if not (cluster_id := self._lineage.cluster_id):
                future.resolve(CommandError("TRYAGAIN the cluster has no id yet: retry in a moment"))
                return
            entries = self.marks.packed_entries(first)
            bounds = self.marks.first_index, group.machine.applied
            sharding = SHARDING.of(self.keyspace)
            shard = []
            if sharding is not None:
                shard = [self.further_shard.encode(), sharding.map.id]
            future.resolve([cluster_id.encode(), int(is_current), *bounds, entries, *shard])

        group.confirm(confirmed)
        return future

    @serves("IRONKV|ARCHIVED")
    def archived(self, client: Client, args: Args) -> Reply:
        """Record or return the state of the archive `name`. Changes are sent to all reachable nodes.

        IRONKV ARCHIVED name [uploaded needed | FAILED reason | LOST reason | MAINTENANCE reason |
        EVIDENCE [json] | SKIPS]

            IRONKV ARCHIVED name                   return [last uploaded index or 0, ancestry as JSON]
            IRONKV ARCHIVED name uploaded needed   set the last uploaded index, and the oldest index to keep
            IRONKV ARCHIVED name FAILED reason     record why uploads fail
            IRONKV ARCHIVED name LOST reason       record that objects have disappeared from the archive
            IRONKV ARCHIVED name MAINTENANCE why   record on this node why a periodic task fails; "" if none
            IRONKV ARCHIVED name EVIDENCE [json]   set the evidence, or return it (nil if none)
            IRONKV ARCHIVED name SKIPS             return one line for each use of `ironkv skip` on this node

        The *ancestry* has the cluster's ID, and the clusters from which it was restored. The *evidence* is a
        record of what this cluster has uploaded. A clone of the cluster's disks has the same ID, so the
        uploader needs this record to check whose log an archive holds. `ironkv skip` is the tool that removes
        a write from the log.
        """
        name = _name(args[2])
        marks = self.marks
        if len(args) == 3:
            return [marks.marks[name].uploaded if name in marks.marks else 0, self._lineage.packed()]
        what = args[3].upper()
        if len(args) == 4 and what == b"EVIDENCE":
            evidence = self._evidence.get(name)
            return None if evidence is None else msgspec.json.encode(evidence)
        if len(args) == 4 and what == b"SKIPS":
            return lines_of(sorted(self._skips.own))
        if len(args) != 5:
            raise CommandSyntaxError
        if what == b"FAILED" and isinstance(client, OwnConnection):
            marks.note_own_failure(_reason(args[4]))
        elif what == b"EVIDENCE":
            self._evidence.note(name, _evidence(args[4]))
        elif what == b"MAINTENANCE":
            marks.note_maintenance(name, _reason(args[4]) if args[4] else "")
        elif not marks.has_room_for(name):
            raise CommandError(
                f"ERR the cluster already tracks the maximum of {MARKS_MAX} archives: remove one with "
                "`ironkv archive forget`"
            )
        elif what in (b"FAILED", b"LOST"):
            marks.report_trouble(name, _reason(args[4]), is_loss=what == b"LOST")
        else:
            marks.report(name, _index(args[3]), _index(args[4]))
        return OK

    @serves("IRONKV|FORGET-ARCHIVE")
    def forget(self, client: Client, args: Args) -> Reply:
        """IRONKV FORGET-ARCHIVE name: make all reachable nodes stop tracking an archive.

        The reply is 1 if this node had a mark for the archive, and 0 otherwise.
        """
        name = _name(args[2])
        was_known = name in self.marks.marks
        self.marks.report(name)
        return int(was_known)

    @reports("persistence")
    def _persistence(self) -> Fields:
        for number, each in enumerate(self.marks.status()):
            progress = f"uploaded_index={each.uploaded},lag_seconds={each.lag_s:.1f}"
            times = f"last_gap_time={each.gap_s},last_loss_time={each.loss_s}"
            configured = f"configured={int(each.is_configured)}"
            yield f"ironkv_archive{number}", f"name={each.name},{progress},{times},{configured}"
            if each.problem:
                yield f"ironkv_archive{number}_problem", each.problem
            if each.maintenance:
                yield f"ironkv_archive{number}_maintenance", each.maintenance


def _name(text: bytes) -> str:
    if not _NAME.fullmatch(text):
        raise CommandError("ERR the name of an archive must be printable ASCII without spaces or commas")
    return text.decode()


def _reason(text: bytes) -> str:
    """Return a text as one line of printable characters, which cannot forge a field of INFO."""
    shown = text[:REASON_MAX].decode("utf-8", "replace")
    return "".join(each if each.isprintable() else " " for each in shown).strip() or "unknown reason"


def _evidence(text: bytes) -> Evidence:
    if len(text) > EVIDENCE_MAX:
        raise CommandError(f"ERR the EVIDENCE argument must not exceed {EVIDENCE_MAX} bytes")
    try:
        return msgspec.json.decode(text, type=Evidence)
    except msgspec.MsgspecError, UnicodeDecodeError:
        raise CommandError("ERR the EVIDENCE argument must be JSON in the uploader's format") from None


def _index(text: bytes) -> int:
    if (index := integer(text)) < 0:
        raise CommandError("ERR an index must not be negative")
    return index
