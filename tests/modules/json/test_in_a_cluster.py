"""JSON commands on nodes: admission, scripts, transactions, permissions and events."""

import builtins
import errno
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import FatalError
from ironkv.modules.json.state import effort
from ironkv.modules.migration.cli.append_only import AppendOnlyReading
from ironkv.state.commands.table import CATEGORY_LEVELS
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables import feature_level
from ironkv.state.types.value_types import VALUE_TYPES
from tests.state.commands.local import Local
from tests.support.virtual_cluster import Cluster, VirtualNode

DEEP = "[" * 60 + "]" * 60
DOUBLING = "$" + "[0,0]" * 60
"""A path that has 2 ** 59 candidates in `DEEP`, and no match."""
HOSTILE_PATHS = [DOUBLING, "$..*..*..*..*..*..*..x", "$..[?(@..[?(@..[?(@..[?(@..x)])])])]"]
REFUSED = "-ERR this JSON request needs too much"


@pytest.fixture(autouse=True)
def _little_effort(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "WORK_FLOOR_NS", 5_000_000)


@pytest.mark.sweep
@pytest.mark.parametrize("limit_ms", [0, 3_000])
@pytest.mark.parametrize("path", HOSTILE_PATHS)
def test_a_hostile_path_is_refused_on_every_way(leader: VirtualNode, path: str, limit_ms: int) -> None:
    client = leader.client()
    client.ask(f"CONFIG SET limits.max_write_work_ms {limit_ms} limits.max_read_work_ms {limit_ms}")
    # In the pipeline and in the transaction, the document does not exist yet when the request is admitted.
    assert client.ask(f"JSON.SET k $ {DEEP}", f"JSON.DEL k {path}")[1].startswith(REFUSED)
    assert client.ask("MULTI", f"JSON.SET new $ {DEEP}", f"JSON.DEL new {path}", "EXEC")[3].startswith("-")
    assert client.ask(f"JSON.CLEAR k {path}")[0].startswith(REFUSED)
    assert client.ask(f"JSON.GET k {path}")[0].startswith((REFUSED, "-ERR read aborted"))
    assert client.ask(f"EVAL return(redis.call(unpack(ARGV))) 0 JSON.DEL k {path}")[0].startswith(REFUSED)
    assert client.ask("JSON.GET k", "EXISTS new") == [DEEP.encode(), 0]


def test_a_new_leader_tries_a_path_on_the_documents_that_it_has_not_applied_yet(cluster: Cluster) -> None:
    old = cluster.leader()
    cluster.cut |= {(each.id, old.id) for each in cluster.followers()}  # so it commits nothing
    old.client().ask(f"JSON.SET k $ {'[' * 16}{']' * 16}")
    cluster.crash(old.id)
    clients = []
    deliver = cluster.deliver

    def deliver_and_send(sender: str, to: str) -> bool:
        has_delivered = deliver(sender, to, 1)
        node = cluster.nodes.get(to)
        if node is not None and node.group.leading and not clients:
            assert not len(node.keyspace.database(0))
            clients.append(node.client().send(f"JSON.DEL k ${'[0,0]' * 16}"))
        return has_delivered

    with mock.patch.object(cluster, "deliver", deliver_and_send):
        cluster.elect()
    assert str(clients[0].take()[0]).startswith(REFUSED)


@pytest.mark.slow
def test_a_value_for_many_matches_needs_room_for_all(leader: VirtualNode) -> None:
    leader.client().ask("CONFIG SET limits.max_json_document_bytes 512mb")
    client = leader.client()
    used = int(client.ask("INFO memory")[0].partition(b"used_memory:")[2].split()[0])
    client.ask(f"JSON.SET k $ [{'0,' * 999}0]", f"CONFIG SET maxmemory {used + 100_000_000}")
    value = b'"%b"' % (b"x" * 400_000)
    assert client.call(b"JSON.SET", b"k", b"$[*]", value).startswith("-OOM")
    assert client.call(b"JSON.SET", b"k", b"$[0:2]", value) == b"OK"


def test_a_layout_cannot_make_a_huge_reply(node: VirtualNode) -> None:
    client = node.client()
    client.ask(f"JSON.SET k $ {DEEP}")
    assert "too much memory" in client.call(b"JSON.GET", b"k", b"INDENT", b" " * 1_000_000)


def test_scripts_get_the_replies_of_their_protocol(cluster: Cluster) -> None:
    client = cluster.leader().client()
    client.ask('JSON.SET k $ {"n":1}')

    def run(script: str) -> object:
        return client.call(b"EVAL", script.encode(), b"0")

    assert run("return redis.call('JSON.NUMINCRBY', 'k', '$.n', 1)") == b"[2]"
    assert run("redis.setresp(3) return redis.call('JSON.NUMINCRBY', 'k', '$.n', 1)") == [3]
    assert run("redis.setresp(3) return redis.call('JSON.TYPE', 'k', '$.n')") == [[b"integer"]]
    assert "Path does not exist" in str(run("redis.call('JSON.NUMINCRBY', 'k', '.x', 1) return 1"))
    assert client.ask("MULTI", "JSON.DEL k $.n", "JSON.GET k", "EXEC")[-1] == [1, None]
    cluster.advance(200)
    assert len({digest_of_keyspace(each.keyspace) for each in cluster.nodes.values()}) == 1


def test_mget_needs_the_permission_for_each_key(node: VirtualNode) -> None:
    client = node.client()
    client.ask("JSON.MSET a $ 1 b $ 2", "ACL SETUSER reader on nopass ~a +@json -@write", "AUTH reader x")
    assert client.ask("JSON.MGET a $") == [[b"[1]"]]
    assert all(reply.startswith("-NOPERM") for reply in client.ask("JSON.MGET a b $", "JSON.DEL a", "GET a"))


def test_each_write_reports_its_event(node: VirtualNode) -> None:
    listener = node.client()
    listener.ask("CONFIG SET notify-keyspace-events Kd", "SUBSCRIBE __keyspace@0__:k")
    lines = [
        'SET k $ {"n":1,"s":"","b":true,"a":[]}', "MSET k $.n 2", "MERGE k $.n 3", "NUMINCRBY k $.n 1",
        "NUMMULTBY k $.n 2", "NUMPOWBY k $.n 2", 'STRAPPEND k $.s "x"', "TOGGLE k $.b", "ARRAPPEND k $.a 1 2",
        "ARRINSERT k $.a 0 1", "ARRPOP k $.a", "ARRTRIM k $.a 0 0", "CLEAR k $.a", "DEL k $.a",
    ]  # fmt: skip
    without_change = ["SET k $ 1 NX", "DEL k $.x", "TOGGLE k $.n"]
    node.client().ask(*(f"JSON.{line}" for line in [*lines, *without_change, "FORGET k"]))
    events = [message[2].decode() for message in listener.take()]
    assert events == [*(f"json.{line.split()[0].lower()}" for line in lines), "json.del"]
    assert set(events) == set(VALUE_TYPES[b"ReJSON-RL"].events.split())


@pytest.mark.parametrize("rule", ["+@json", "-JSON.get", "+json.debug|memory", "(+@json)"])
def test_a_rule_cannot_name_a_category_above_the_feature_level(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    local = Local(1_000)
    assert local.do(f"ACL SETUSER new {rule}") is not None
    assert b"new" in local.keyspace.tables.users
    monkeypatch.setitem(CATEGORY_LEVELS, "json", feature_level.LEVEL + 1)
    assert str(local.do(f"ACL SETUSER old {rule}")).endswith("Unknown command or category name in ACL")


def test_an_append_only_file_may_have_json_commands(tmp_path: Path) -> None:
    lines = ["SELECT 0", 'json.set k $ {"a":[1]}', "JSON.ARRAPPEND k .a 2", "JSON.NUMINCRBY k $.a[*] 1"]
    path = tmp_path / "appendonly.aof"
    path.write_bytes(b"".join(encode(line.split()) for line in lines))
    (key,) = AppendOnlyReading(path, None, lambda *_: None)
    assert key.value.text() == b'{"a":[2,3]}'


FILTERED_WRITE = [b"JSON.DEL", b"k", b'$[?(@=~"a")]']


@pytest.mark.parametrize("error", [ImportError(), OSError(errno.EMFILE, "Too many open files")])
@pytest.mark.parametrize(
    "item", [FILTERED_WRITE, [b"EXEC", 0, [FILTERED_WRITE]], [b"EFFECTS", [FILTERED_WRITE]]]
)
def test_a_replica_that_cannot_load_re2_stops_instead_of_skipping_the_write(
    item: list[Any], error: Exception
) -> None:
    real_import = builtins.__import__

    def import_all_but_re2(name: str, *others: Any) -> Any:
        if name == "re2":
            raise error
        return real_import(name, *others)

    machine = StateMachine()
    machine.run(1, 1, [[b"JSON.SET", b"k", b"$", b'["a","b"]']])
    with (
        mock.patch("builtins.__import__", import_all_but_re2),
        pytest.raises(FatalError, match="ImportError"),
    ):
        machine.run(2, 2, [item])
