"""Address check: keeps a node that runs on a copied disk from disturbing the original cluster.

The file `address` in the data directory holds the host and the cluster port of the node's last start. If a
node starts at a different address, it was either moved, or it runs on a copy of the disk, as in a staging
system. A copy has the same node id and cluster id as the original, so other nodes cannot tell the two apart.
If the copy connected to the addresses in its data, the original cluster would accept it as a member, and the
copy would redirect its staging clients to production.

Only the operator knows whether the node was moved. So the node waits, and connects to nobody. The operator
confirms a move with `ironkv members add`. The members then connect to the new address, which ends the wait.
The members are never told a copy's address, so a copy keeps waiting (design/raft-and-disks.md). If all
members have moved, the operator confirms that with `ironkv relocate` instead
(`replication.members.relocation`).
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from ironkv.raft.configuration import Address
from ironkv.replication.group import Group
from ironkv.replication.members.relocation import HOW_TO_RELOCATE
from ironkv.storage.directory import replacing
from ironkv.system.systemd import sd_notify

log = logging.getLogger(__name__)

FILE: Final = "address"
POLL_S: Final = 0.05


class AddressCheck:
    """Compares this node's address with that of its last start. Most methods need the recovered state."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._file = group.persistence.directory.path / FILE
        self._address = _text(group.address_book.own)
        try:
            self._previous = self._file.read_text(errors="replace").strip()
        except FileNotFoundError:  # the directory is new
            self._previous = ""

    @property
    def is_in_place(self) -> bool:
        """Whether this node has last run at its present address. This is known before the recovery."""
        return self._previous == self._address and not self._group.relocation.is_active

    @property
    def may_be_copy(self) -> bool:
        """Whether this node must wait, because it may be running on a copy of another node's disk.

        That is the case if the node's address has changed since its last start, and the Raft log does not
        list the node at the new address. The data directory must also hold addresses of other nodes, because
        a copy without them could not connect to the original cluster.
        """
        if self._previous in ("", self._address) or self._group.relocation.is_active:
            return False
        group = self._group
        logged = self._logged()
        own = logged.get(group.settings.node.id)
        if own is not None and _text(own) == self._address:
            return False
        # The setting counts too, because the entry that has made the shard may not be applied yet.
        is_shard = group.keyspace.slot_ownership is not None or group.settings.cluster.sharded
        # Any other node dials only the addresses in its settings, which the operator has chosen.
        return bool(logged) or is_shard

    def _logged(self) -> dict[str, Address]:
        persistence = self._group.persistence
        _, members = persistence.members[-1]
        return dict(members.addresses or persistence.directory.first.addresses)

    @property
    def is_called(self) -> bool:
        """Whether a member has connected to the new address, which shows that this node was moved.

        There is a stricter rule if this node's settings list new addresses for a majority of the voters, so
        that the whole cluster seems to have moved. Only a connection from a leader counts then. A connection
        from a candidate that is still looking for votes does not.
        """
        group = self._group
        _, members = group.persistence.members[-1]
        configured = group.address_book.configured
        moved = {node for node, where in self._logged().items() if configured.get(node, where) != where}
        if 2 * len(moved & members.voters) > len(members.voters):
            # The first relocated node calls as a candidate, and this node would answer at its old address.
            return group.peer_events.leader_has_called
        # An empty node calls too, if its settings name this one. But it names no cluster.
        return group.peer_events.cluster_exists

    async def wait(self, is_stopping: Callable[[], bool]) -> bool:
        """Wait until the node may connect to its peers and serve clients. Return False if it stops first."""
        if self.may_be_copy:
            self._warn()
            while not self.is_called:
                if is_stopping():
                    return False
                await asyncio.sleep(POLL_S)
            self._group.waits_for_operator = ""
        else:
            self._check_client_port()
        self.record()
        return True

    def _check_client_port(self) -> None:
        """Log a warning if only the client port has changed.

        Replication still works in that case, so the operator would not notice that clients are sent to the
        old port.
        """
        node = self._group.settings.node.id
        own = self._group.address_book.own
        logged = self._logged().get(node, own)
        if logged != own and _text(logged) == self._address and not self._group.relocation.is_active:
            log.warning(
                "the cluster directs this node's clients to port %d, but the node's settings have port %d. "
                "To correct that, run `ironkv members add %s %s %d %d`",
                logged.port, own.port, node, own.host, own.port, own.cluster_port,
            )  # fmt: skip

    def _warn(self) -> None:
        sd_notify("STATUS=Address changed: waiting for a member to connect, or for `ironkv relocate`")
        node = self._group.settings.node.id
        own = self._group.address_book.own
        self._group.waits_for_operator = (
            f"{node} last ran at {self._previous}, and waits until a member connects to it at its new "
            f"address {self._address}. {HOW_TO_RELOCATE}. If the cluster still has a leader, run `ironkv "
            f"members add {node} {own.host} {own.port} {own.cluster_port} --host LEADER` instead. If this "
            "node runs on a copy of the data directory, do neither, because that would disrupt the original "
            "cluster (docs/members.md#copy-a-cluster)"
        )
        if self._group.keyspace.slot_ownership is not None:
            self._group.waits_for_operator += ". If other shards have moved too, read that guide first"
        log.warning("%s", self._group.waits_for_operator)

    def record(self) -> None:
        """Store this node's address for the next start.

        A failure is only logged, so that a node can still start on a full disk.
        """
        if self._previous == self._address:
            return
        try:
            with replacing(self._file) as out:
                out.write(self._address.encode() + b"\n")
        except OSError as error:
            log.warning("%s cannot be written: %s", self._file, error)


def _text(address: Address) -> str:
    return f"{address.host}:{address.cluster_port}"
