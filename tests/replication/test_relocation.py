"""All addresses change. Here a frame arrives only if its sender dials the receiver's present address."""

from dataclasses import replace

import pytest

from ironkv.cli.failure import Refused
from ironkv.cli.offline.relocate import declare
from ironkv.config.settings import Settings
from ironkv.node.address_check import AddressCheck
from ironkv.raft.configuration import Address, Configuration
from ironkv.replication.members.address_book import AddressBook
from tests.support.virtual_cluster import Maker

OLD = "10.0.0.1"


class Moving:
    """A cluster with addresses in its log, whose nodes are all on the machine `host`."""

    def __init__(self, make_cluster: Maker) -> None:
        self.host = OLD
        self.misdialled: set[str] = set()
        self.members: dict[str, Configuration] = {}
        """Configuration of each node when it stopped."""
        self.cluster = cluster = make_cluster(snapshot={"trailing_log_entries": 0, "trailing_log_bytes": 0})
        self._settings = cluster._settings
        self._post = cluster.post
        cluster._settings = self.settings  # type: ignore[method-assign]
        cluster.post = self.post  # type: ignore[method-assign]
        for node in cluster.boot().nodes.values():
            AddressCheck(node.group).record()
        cluster.elect("node1")
        self.order(f"RAFT ADD extra {OLD} 1 2", "RAFT REMOVE extra", "SET k v")

    def settings(self, name: str) -> Settings:
        settings = self._settings(name)
        for member in settings.cluster.nodes:
            member.host = self.host
        return settings

    def post(self, sender: str, to: str, frame: bytes) -> None:
        node = self.cluster.nodes.get(sender)
        dialled = None if node is None else node.address_book.peers.get(to)
        if dialled is None or dialled[0] == self.host:
            self._post(sender, to, frame)
        else:
            self.misdialled.add(sender)

    def order(self, *commands: str) -> None:
        for command in commands:
            client = self.cluster.leader().client().send(command)
            self.cluster.advance(500)
            assert client.take() == [b"OK"]

    def save(self) -> None:
        """Let all running nodes take a snapshot and trim their journals."""
        for node in self.cluster.nodes.values():
            node.client().send("SAVE")
        self.cluster.advance(3000)
        for node in self.cluster.nodes.values():
            node.trim()

    def stop(self, *names: str) -> None:
        for name in names or [*self.cluster.nodes]:
            self.members[name] = self.cluster.nodes[name].core.configuration
            self.cluster.crash(name)

    def move(self, host: str) -> None:
        self.stop()
        self.host = host
        for name, members in self.members.items():
            declare(self.settings(name), members)

    def assert_complete(self) -> None:
        self.cluster.advance(3000)
        assert not self.misdialled
        for name, node in self.cluster.nodes.items():
            assert {where.host for _, where in node.core.configuration.addresses} == {self.host}
            assert not (self.cluster.path / name / "relocation").exists()
            assert not node.core.recovering
            assert node.keyspace.database(0).find(b"k") == b"v"


@pytest.fixture
def moving(make_cluster: Maker) -> Moving:
    return Moving(make_cluster)


def test_leader_logs_the_new_addresses_and_changes_nothing_else(moving: Moving) -> None:
    moving.move("new")
    assert not AddressCheck(moving.cluster.boot("node1").nodes["node1"].group).may_be_copy
    moving.cluster.advance(2000).crash("node1")  # the declaration outlasts a restart without a leader
    moving.cluster.boot()
    moving.assert_complete()
    before = moving.members["node1"]
    assert replace(moving.cluster.leader().core.configuration, addresses=before.addresses) == before
    moving.stop()
    moving.cluster.boot()
    moving.assert_complete()


def test_declaration_does_not_hold_for_a_copy(moving: Moving) -> None:
    moving.move("new")
    moving.host = "staging"
    assert AddressCheck(moving.cluster.boot("node1").nodes["node1"].group).may_be_copy


def test_node_without_the_declaration_waits_for_a_leader(moving: Moving) -> None:
    moving.move("new")
    (moving.cluster.path / "node3" / "relocation").unlink()
    group = moving.cluster.boot("node3").nodes["node3"].group
    assert "ironkv relocate" in str(group.redirects.no_quorum())
    group.peer_events.cluster_exists = True
    assert not AddressCheck(group).is_called
    group.peer_events.leader_has_called = True
    assert AddressCheck(group).is_called


def test_settings_must_name_every_member(moving: Moving) -> None:
    moving.order(f"RAFT ADD far {OLD} 1 2 STANDBY")
    with pytest.raises(Refused, match="is missing far"):
        moving.move("new")
    assert not [*moving.cluster.path.glob("*/relocation")]


def test_node_that_has_missed_a_move_does_not_take_its_old_log_for_the_move_back(moving: Moving) -> None:
    moving.save()
    moving.move("new")
    moving.cluster.boot("node1", "node2")
    moving.assert_complete()
    moving.save()
    moving.move(OLD)
    late = moving.cluster.boot("node3").advance(1000).nodes["node3"]
    assert late.group.relocation.is_active
    moving.cluster.boot("node1", "node2")
    moving.assert_complete()


def test_late_node_keeps_an_address_that_has_changed_again(moving: Moving) -> None:
    moving.move("new")
    moving.cluster.boot("node1", "node2").advance(3000)
    moving.order("RAFT ADD node2 new 5 6")
    moving.cluster.boot("node3")
    moving.assert_complete()
    moving.order("RAFT TRANSFER node3")
    assert moving.cluster.advance(1000).leader().address_book.peers["node2"] == ("new", 6)


def test_empty_node_catches_up_from_a_snapshot_with_old_addresses(moving: Moving) -> None:
    moving.save()
    moving.move("new")
    moving.cluster.boot()
    moving.assert_complete()
    name = moving.cluster.followers()[0].id
    moving.stop(name)
    (moving.cluster.path / name).rename(moving.cluster.path / "lost")
    moving.cluster.boot(name)
    moving.assert_complete()


def test_former_founder_is_not_dialled_at_its_old_address(moving: Moving) -> None:
    moving.move("new")
    group = moving.cluster.boot("node1").nodes["node1"].group
    old = replace(moving.members["node1"], incarnations=(("founder", 1),))
    old = old.located({"founder": Address(OLD, 1, 2)})
    book = AddressBook(group.settings)
    book.learn(old)
    book.set_members(old, old)
    assert book.founders
    book.set_members(old, old, group.relocation.source)
    assert not book.founders
    book.set_members(group.relocation._relocated(old), old)
    assert not book.founders
