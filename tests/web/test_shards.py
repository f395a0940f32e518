"""Status, doctor, metrics and console of two real shards. The key `a` is in the second, `b` in the first."""

import json
import re
from collections.abc import Iterator

import pytest

from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.support.alert_rules import DEPLOY, named
from tests.support.web_console import run, url
from tests.web import chromium
from tests.web.conftest import TOKEN, get, post

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def sharded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShardedCluster]:
    settings = {"http": {"enabled": True, "token": TOKEN}}
    with ShardedCluster(2, 1, parent=tmp_path_factory.mktemp("shards"), settings=settings) as running:
        running.shards["shard1"].write("SET", "b", "first")
        running.shards["shard2"].write("SET", "a", "second")
        yield running


def said(capsys: pytest.CaptureFixture[str], node: Node, *words: str) -> tuple[int, str]:
    return main([*words, "-p", str(node.port)]), capsys.readouterr().out


@pytest.mark.slow
def test_any_node_shows_all_shards(sharded: ShardedCluster, capsys: pytest.CaptureFixture[str]) -> None:
    for node in sharded.nodes:
        status, text = said(capsys, node, "status")
        assert status == 0
        assert re.findall(r"^(shard\d) +8,192 +node1 ", text, re.MULTILINE) == ["shard1", "shard2"]
        assert "✓ every shard has a leader, and all 2 nodes are healthy" in text or "\n! " in text
    _, text = said(capsys, sharded.nodes[1], "doctor")
    assert "i shard1 nodes: this is the only node" in text
    assert "✓ shards: each of the 2 shards has a leader" in text


def test_only_shards_have_their_metrics(sharded: ShardedCluster, single: Cluster) -> None:
    text = get(sharded.nodes[1], "/metrics", TOKEN).text
    for line in ('ironkv_shard_up{shard="shard1"} 1.0', 'ironkv_shard_slots{shard="shard2"} 8192.0'):
        assert line in text.splitlines()
    assert named((DEPLOY / "grafana" / "ironkv-shards.json").read_text()) <= named(text)
    assert "ironkv_shard" not in get(single.nodes[0], "/metrics", TOKEN).text
    assert "shards" not in get(single.nodes[0], "/status", TOKEN).json


def test_key_of_another_shard_does_not_break_the_list(sharded: ShardedCluster) -> None:
    assert post(sharded.nodes[0], "/api/types", keys=[b"a", b"b"]).json == [["none", -2], ["string", -1]]


@pytest.mark.slow
def test_console_shows_the_map_and_leads_to_the_owner_of_a_key(sharded: ShardedCluster) -> None:
    first, second = sharded.nodes
    link = "document.querySelector('{} a').href".format
    with chromium.Page() as page:
        page.log_in(url(first, "/keys#key=a"), TOKEN)
        page.find("#value", "slot 15495, which belongs to the shard shard2")
        assert page.look(link("#value")) == url(second, "/keys#key=a")
        page.find("#own-keys", "Only the keys of shard1")
        page.click("#tabs a", "Shell")
        run(page, "GET a", f"(error) MOVED 15495 127.0.0.1:{second.port}This key is in slot 15495")
        page.click("#tabs a", "Cluster")
        page.find("#shard-list", "8192–16383")
        assert page.texts("#slots .reign") == ["shard1", "shard2"]
        assert page.look(link("#shard-list")) == url(second, "/cluster")
        with second.connect() as client:
            client.call("CONFIG", "SET", "maxmemory", "1")
            sharded.move("0-9", "shard2", wait=False)
            page.find("#move-list", "The target is too full")
            assert len(page.texts("#slots .moving")) == 1
            wait_for(lambda: "the target is too full" in get(first, "/api/findings", TOKEN).text, "a finding")
            assert 'ironkv_shard_move_blocked{shard="shard1"} 1.0' in get(first, "/metrics", TOKEN).text
            client.call("CONFIG", "SET", "maxmemory", "0")
        page.find("#shard-list", "0–9, 8192–16383")
        assert not [each for each in page.problems if not each.startswith("Failed to load resource")]
    sharded.move("0-9", "shard1")


def test_other_shards_report_a_dead_first_one(
    sharded: ShardedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = sharded.nodes
    first.kill()
    try:
        down = 'ironkv_shard_up{shard="shard1"} 0.0'
        wait_for(lambda: down in get(second, "/metrics", TOKEN).text, "the silence is noticed", pause=0.2)
        status, text = said(capsys, second, "status", "--json")
        assert status == 1
        assert "shard1 has no leader, so its 8,192 slots are not" in str(json.loads(text)["problems"])
        assert said(capsys, second, "doctor")[0] == 2
    finally:
        first.start()
        sharded.wait_until_settled()
