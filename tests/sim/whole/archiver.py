"""Archiver: reads the log from any node and reports its progress, as `ironkv archive` does.

Whatever a node returns must be the committed log. A node that calls itself current must have applied all that
any node had applied before the request, because the uploader takes less for a cluster that was set back.
"""

from typing import TYPE_CHECKING

from ironkv.modules.archive.store.objects import unpack_entries
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Request
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


class Archiver(Caller):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "archiver")
        self._chance = cluster.knobs.chance("archiver")
        self._pause_ms = self._chance.choice((30, 200, 1000))
        self._position = 0
        self._committed = 0
        """Length of the committed log at the last request."""
        self._cluster_id = b""

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self._chance
        if self.stopped:
            return
        if not self.waiting:
            if self.computer is None or chance.random() < 0.2:
                self.hang_up()
                self.connect(chance.choice([*cluster.computers.values()]))
            if self.computer is not None:
                self._committed = len(cluster.checks.log)
                mark = b"%d" % self._position
                report = [b"IRONKV", b"ARCHIVED", b"s3://b", mark, mark]
                self.send([Request([report, [b"IRONKV", b"ENTRIES", b"%d" % (self._position + 1)]], None)])
        cluster.world.after(chance.expovariate(1 / self._pause_ms), self.go_on)

    def take(self, request: Request) -> None:
        if isinstance(reply := request.replies[1], Error):
            must("internal error" not in str(reply), f"the archiver is told {reply}")
            return
        cluster_id, is_current, first_index, applied, packed = reply
        self._cluster_id = self._cluster_id or cluster_id
        must(cluster_id == self._cluster_id, "the archiver sees the id of the cluster change")
        must(not is_current or applied >= self._committed, f"a current node has applied only {applied}")
        entries = unpack_entries(packed)
        position = self._position
        committed = self.cluster.checks.entries[position : position + len(entries)]
        must(entries == committed, f"the archiver gets other entries after {position} than were committed")
        process = self.computer.process if self.computer is not None else None
        is_damaged = process is not None and process.group.persistence.journal.is_damaged
        if entries or not is_damaged:  # a node cannot send an entry that has rotted on its disk
            must(bool(entries) == (first_index <= position + 1 <= applied), "the archiver gets no entries")
        self._position = applied if first_index > position + 1 else position + len(entries)
