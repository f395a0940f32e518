"""A write that fails only in the new version: the advice keeps what the old leader has applied."""

from typing import Any

import pytest

from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.commands.lists import lists
from ironkv.state.keyspace.database import Database
from tests.guides.sections import sections_of
from tests.support import versions
from tests.support.differing_replicas import founded
from tests.support.exceptions import Planted
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.extended


def test_majority_of_one_version_exits_and_names_the_other_version(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """node2 and node3 have equal data. If they confirmed it to each other, the job would be lost."""
    cluster = founded(make_cluster)
    leader = cluster.nodes["node1"]
    for name in ("node2", "node3"):
        cluster.nodes[name].group.links.identity.feature_levels["node1"] = versions.NEW
    new_list = lists.new_list

    def fail_on_followers(db: Database, *arguments: Any) -> Any:
        if db.keyspace is not leader.keyspace:
            raise Planted
        return new_list(db, *arguments)

    monkeypatch.setattr(lists, "new_list", fail_on_followers)
    assert leader.client().ask("RPUSH jobs job") == [1]
    with pytest.raises(FatalError) as raised:
        cluster.advance(500)
    advice = str(raised.value)
    assert "Install the version of node1 on this node" in advice
    assert "Do not install this node's version on node1" in advice
    assert "skip" not in advice
    assert advice.endswith("docs/repair.md#a-write-fails-during-an-upgrade")
    assert "A write fails during an upgrade" in sections_of("repair.md")


@pytest.mark.parametrize("fault", [FatalError("a bug"), KeyError(1)], ids=repr)
def test_entry_that_cannot_be_applied_names_the_previous_version_before_a_skip(
    make_cluster: Maker, fault: Exception
) -> None:
    persistence = founded(make_cluster).leader().persistence
    advice = str(persistence.cannot_apply(Entry(9, 1, EntryKind.BATCH, b""), fault))
    assert "the previous or a newer version" in advice.partition("skip")[0]
