"""A migration stops before a write of the source makes a hash table double that does not fit."""

import pytest

from ironkv.features.memory.free_memory import FreeMemory
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node import importer
from ironkv.modules.migration.node.source import SourceLink
from ironkv.state.commands.costs import model
from tests.support.migration_links import REPLID, TOKEN, link_of, post, status
from tests.support.virtual_cluster import Maker


@pytest.mark.extended
def test_an_addition_needs_room_for_the_next_table(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    monkeypatch.setattr(model, "TABLE_ELEMENTS_MIN", 1_000)
    monkeypatch.setattr(model, "PLACE_BYTES", 1 << 16)  # the next table takes 256 MB
    monkeypatch.setattr(FreeMemory, "for_table", lambda self: 100 << 20)
    cluster = make_cluster(1)
    cluster.boot().elect()
    cluster.advance(1_000).leader().client().ask("IRONKV FOLLOW a 1")
    cluster.advance(2_000)
    post(cluster, EffectKind.BEGIN, TOKEN)
    link_of(cluster).token = TOKEN
    post(cluster, EffectKind.FOLLOW, 0, REPLID, 0, [], 0)
    post(cluster, EffectKind.COMMANDS, 0, 1, 0, [[b"SADD", b"big", *(b"m%d" % n for n in range(1_002))]])
    post(cluster, EffectKind.COMMANDS, 1, 2, 0, [[b"SREM", b"big", b"m0"], [b"SADD", b"small", b"new"]])
    assert status(cluster.leader())["migration_state"] == "following"
    post(cluster, EffectKind.COMMANDS, 2, 3, 0, [[b"SADD", b"big", b"new"]])
    assert status(cluster.leader())["migration_state"] == "stopped"
    assert status(cluster.leader())["migration_error"] == importer.NO_MEMORY
