"""Edited settings: the cluster adopts a value of the files once a majority of the voters has it.

Every node votes, even without an edit. The leader needs all votes to tell whether the nodes of an upgraded
cluster differ, and a vote also says how much memory its node has. `edit_rules` has the rules.
"""

import logging
from typing import Any, Final, NamedTuple

from ironkv.config.cluster_values import EVENTS, Values
from ironkv.features.memory.machine_memory import container_size, usable_in_container
from ironkv.features.settings.ballot import VOTE_EVERY_S, Ballot
from ironkv.features.settings.edit_rules import NodeValues, adopt
from ironkv.features.settings.in_effect import SettingsInEffect
from ironkv.raft.voters import majority
from ironkv.replication.peers.channel import PeerMessage
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.commands.scripting.effects import SETTINGS_FILES
from ironkv.state.keyspace.observers import Observer
from ironkv.state.machine.items import Effects
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.system import cgroups

log = logging.getLogger(__name__)

POLL_S: Final = VOTE_EVERY_S / 4

type _Pairs = list[tuple[bytes, bytes]]


class SettingsVote(PeerMessage, tag=124):
    """The sender's `NodeValues`, and its `largest_maxmemory`."""

    of_files: _Pairs
    changed: _Pairs
    restore_id: bytes
    had: tuple[bytes, ...]
    largest_maxmemory: int


class _NodeVote(NamedTuple):
    values: NodeValues
    largest_maxmemory: int


def largest_maxmemory() -> int:
    """Return the bytes of data that the machine, the container and `ulimit -d` let this node hold at most."""
    memory = min(filter(None, (cgroups.machine_bytes(), container_size(), cgroups.ulimit_on_data())))
    return max(min(memory, usable_in_container()) - cgroups.PROCESS_BYTES, cgroups.safe_maxmemory(memory))


def _pairs(values: Values) -> _Pairs:
    return [(key.encode(), value) for key, value in sorted(values.items())]


def _read(vote: SettingsVote) -> _NodeVote:
    of_files, changed = (
        {key.decode(): value for key, value in each} for each in (vote.of_files, vote.changed)
    )
    return _NodeVote(
        NodeValues(of_files, changed, vote.restore_id.decode(), vote.had), vote.largest_maxmemory
    )


class EditedSettings(Feature, Observer):
    """Votes for the values of this node's files, and at the leader logs those of a majority."""

    def __init__(self, server: Server, in_effect: SettingsInEffect) -> None:
        super().__init__(server)
        self._in_effect = in_effect
        self._ballot = Ballot(self.group, SettingsVote, self._own_vote, _read)
        self._waiting: list[Client] = []
        self.keyspace.observers.add(self, tables=[Tables.cluster_settings, Tables.feature_level])
        self._ballot.changed.subscribe(self._poll_soon)
        self.group.events.role_changed.subscribe(self._poll_soon)
        self.group.events.peer_connected.subscribe(lambda peer: self._poll_soon())
        self.group.cron.every(POLL_S, self._poll)

    def table_changed(self, table: Table[Any]) -> None:
        if not self.group.loading:
            self._poll_soon()

    def _poll_soon(self) -> None:
        self.group.scheduler.call_soon(self._poll)

    def _poll(self) -> None:
        self._ballot.note_leader()
        if not self._ballot.expects_adoption:
            self._in_effect.stop_expecting_edit()
        if not self.group.loading and self.keyspace.feature_level >= CLUSTER_SETTINGS:
            self._in_effect.note_adopted()
            self._ballot.vote_if_due()
            self.count_votes()
        waiting = self._waiting
        self._waiting = []
        for client in waiting:
            if client.waits_for is self:
                client.resume()

    def _own_vote(self) -> SettingsVote:
        own = self._in_effect.own
        return SettingsVote(
            _pairs(own.of_files),
            _pairs(own.changed),
            own.restore_id.encode(),
            tuple(own.had),
            largest_maxmemory(),
        )

    def count_votes(self) -> None:
        """Log what follows from the votes, if this node leads."""
        if not self._ballot.may_count or self.keyspace.feature_level < CLUSTER_SETTINGS:
            return
        me = self.settings.node.id
        members = {me, *self.group.driver.core.configuration.everybody}
        nodes = {name: vote.values for name, vote in self._ballot.votes.items() if name in members}
        before = self.keyspace.tables.cluster_settings
        after, edited = adopt(before, {**nodes, me: self._in_effect.own}, self._ballot.voters, members)
        if after == before:
            return
        sharding = self.keyspace.slot_ownership
        replaces_events = EVENTS in edited and (sharding is None or sharding.is_first)
        effect = [SETTINGS_FILES, before.plain(), after.plain(), replaces_events]
        self.server.admission.submit(self._ballot.entry, Effects([effect]), need=Need.NOTHING)
        if edited:
            log.info("adopting the settings that most nodes have in their files: %s", ", ".join(edited))

    # -- CONFIG SET at the leader

    def must_wait(self, client: Client) -> bool:
        """Return whether a CONFIG SET must wait for the votes, and if so, suspend the client.

        Suppose that all nodes have just started with an edit. If CONFIG SET reached the log before the
        adoption of that edit, the older change would win.
        """
        self.count_votes()
        voters = self._ballot.voters
        heard = voters & {self.settings.node.id, *self._ballot.votes}
        if self._ballot.may_count and len(heard) >= majority(len(voters)):
            return False
        client.suspend(self)
        self._waiting.append(client)
        return True

    def smallest_voter(self) -> tuple[int, str]:
        """Return the lowest `largest_maxmemory` among the running voters, with the id of that node."""
        sizes = {name: vote.largest_maxmemory for name, vote in self._ballot.votes.items()}
        others = [(size, name) for name, size in sizes.items() if name in self._ballot.voters]
        return min([(largest_maxmemory(), self.settings.node.id), *others])
